//! How the connections of a real server end when it stops.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use klamm_protocol::frame::encode_request;
use klamm_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use klamm_protocol::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use klamm_storage::sys::memory::MemoryFs;

use super::{BoundListeners, Server};
use crate::ControlPlane;
use crate::base::limits::FRAME_PROGRESS;
use crate::config::{Assignment, Origin, load};

fn start_single_node() -> Server {
    let settings = [("log.dirs", "/data"), ("listeners", "PLAINTEXT://127.0.0.1:0")];
    let settings = settings.map(|(name, value)| Assignment {
        name: name.to_owned(),
        value: value.to_owned(),
        origin: Origin::CommandLine,
    });
    let config = Arc::new(load(&settings, None).unwrap().config);
    let fs = MemoryFs::new().shared();
    let state_machines = ControlPlane::open(&fs, (*config).clone(), 1, 0).unwrap();
    let bound = BoundListeners::bind(&config).unwrap();
    Server::start(bound, state_machines, fs, config, Box::new(|_| {})).unwrap()
}

/// A Metadata request that creates a topic, and a Fetch that waits for its first record.
fn create_and_fetch() -> Vec<u8> {
    let create = MetadataRequest {
        topics: Some(vec![MetadataRequestTopic {
            name: Some("t".into()),
            ..Default::default()
        }]),
        ..Default::default()
    };
    let fetch = FetchRequest {
        max_wait_ms: i32::MAX,
        min_bytes: 1,
        topics: vec![FetchTopic {
            topic: "t".into(),
            partitions: vec![FetchPartition::default()],
            ..Default::default()
        }],
        ..Default::default()
    };
    let frames = [
        encode_request(3, 4, 1, None, &create),
        encode_request(1, 11, 2, None, &fetch),
    ];
    frames.map(|parts| parts.unwrap().concat()).concat()
}

fn connect(server: &Server) -> TcpStream {
    let (_, address) = server.client_listeners().next().unwrap();
    TcpStream::connect(address).unwrap()
}

/// A stop ends the waits of Fetches, but consumers send their next ones while the logs are being closed.
#[test]
fn a_request_that_still_waits_does_not_keep_its_connection_open() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _inside = runtime.enter();
    let server = start_single_node();
    runtime.block_on(server.driver.registered());
    let mut stream = connect(&server);
    // After `FRAME_PROGRESS`, the connection's own timeout would close it.
    stream.set_read_timeout(Some(FRAME_PROGRESS / 2)).unwrap();
    stream.write_all(&create_and_fetch()).unwrap();
    // The Fetch has begun by the time that the response before it leaves.
    let mut length = [0; 4];
    stream.read_exact(&mut length).unwrap();
    let mut metadata = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut metadata).unwrap();

    server.driver.mailboxes.close_all();
    assert_eq!(stream.read(&mut [0]).unwrap(), 0);
}

#[test]
fn the_only_broker_responds_to_no_new_request_while_it_stops() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _inside = runtime.enter();
    let server = start_single_node();
    runtime.block_on(server.driver.registered());

    server.stop_reading_if_alone();
    let mut stream = connect(&server);
    while server.connections() == 0 {
        std::thread::yield_now();
    }
    stream.write_all(&create_and_fetch()).unwrap();
    stream.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    assert_eq!(stream.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);

    runtime.block_on(server.stop()).unwrap();
    stream.set_read_timeout(Some(FRAME_PROGRESS / 2)).unwrap();
    // A socket that closes with unread bytes sends a reset.
    assert_eq!(
        stream.read(&mut [0]).unwrap_err().kind(),
        ErrorKind::ConnectionReset
    );
}
