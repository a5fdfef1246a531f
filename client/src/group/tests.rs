//! Heartbeats against two minimal brokers.

use std::sync::atomic::{AtomicBool, Ordering};

use klamm_protocol::messages::api_versions::{ApiVersion, ApiVersionsRequest, ApiVersionsResponse};
use klamm_protocol::messages::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use klamm_protocol::messages::heartbeat::HeartbeatResponse;
use klamm_protocol::messages::metadata::{MetadataRequest, MetadataResponse, MetadataResponseBroker};
use klamm_protocol::{Message, frame};
use klamm_support::{Dial, DialFuture, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};

use super::*;
use crate::{Call, Options};

/// Brokers 1 and 2, whose ports are their ids. Broker 2 is the coordinator, and broker 1 can freeze.
#[derive(Clone, Debug, Default)]
struct Brokers {
    is_first_frozen: Arc<AtomicBool>,
}

impl Dial for Brokers {
    fn dial<'a>(&'a self, address: &'a str) -> DialFuture<'a> {
        let (ours, theirs) = tokio::io::duplex(4096);
        tokio::spawn(self.clone().serve(theirs, address == "broker:1"));
        Box::pin(async { Ok(Box::new(ours) as Box<dyn Stream>) })
    }
}

impl Brokers {
    async fn serve(self, mut stream: DuplexStream, is_first: bool) {
        while let Ok(length) = stream.read_u32().await {
            let mut request = vec![0; length as usize];
            stream.read_exact(&mut request).await.unwrap();
            if !(is_first && self.is_first_frozen.load(Ordering::Relaxed)) {
                stream.write_all(&respond(&request)).await.unwrap();
            }
        }
    }
}

fn respond(request: &[u8]) -> Vec<u8> {
    fn encode(mut header: &[u8], body: &impl Message) -> Vec<u8> {
        use bytes::Buf;
        let response = frame::encode_response(header.get_i16(), header.get_i16(), header.get_i32(), body);
        response.unwrap().concat()
    }
    match i16::from_be_bytes([request[0], request[1]]) {
        ApiVersionsRequest::KEY => {
            let keys = [
                MetadataRequest::KEY,
                FindCoordinatorRequest::KEY,
                HeartbeatRequest::KEY,
            ];
            let api_keys = keys.map(|api_key| ApiVersion {
                api_key,
                min_version: 0,
                max_version: 4,
            });
            let response = ApiVersionsResponse {
                api_keys: api_keys.into(),
                ..Default::default()
            };
            encode(request, &response)
        }
        MetadataRequest::KEY => {
            let brokers = [1, 2].map(|node_id| MetadataResponseBroker {
                node_id,
                host: "broker".into(),
                port: node_id,
                rack: None,
            });
            let response = MetadataResponse {
                brokers: brokers.into(),
                ..Default::default()
            };
            encode(request, &response)
        }
        FindCoordinatorRequest::KEY => {
            let response = FindCoordinatorResponse {
                node_id: 2,
                ..Default::default()
            };
            encode(request, &response)
        }
        _ => encode(request, &HeartbeatResponse::default()),
    }
}

#[tokio::test]
async fn a_heartbeat_finds_the_successor_of_a_frozen_coordinator_before_the_request_timeout() {
    for is_pooled in [false, true] {
        let (brokers, hour) = (Brokers::default(), Duration::from_secs(3600));
        let options = Options {
            bootstrap: "broker:1".to_owned(),
            dial: Arc::new(brokers.clone()),
            request_timeout: hour,
            ..Options::default()
        };
        let cluster = match is_pooled {
            true => Cluster::connect_through(&ConnectionPool::new(options)).await,
            false => Cluster::connect(options).await,
        };
        let (cluster, request) = (cluster.unwrap(), HeartbeatRequest::default());
        let mut coordinator = Some(1);
        heartbeat(&cluster, &request, hour, &mut coordinator)
            .await
            .unwrap();
        brokers.is_first_frozen.store(true, Ordering::Relaxed);

        let session = Duration::from_millis(50);
        let beats = async {
            while heartbeat(&cluster, &request, session, &mut coordinator)
                .await
                .is_none()
            {}
        };
        tokio::time::timeout(Duration::from_secs(60), beats)
            .await
            .unwrap();
        assert_eq!(coordinator, Some(2));
    }
}
