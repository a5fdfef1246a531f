use klamm_protocol::frame::encode_response;
use klamm_protocol::ids::BrokerId;
use klamm_protocol::messages::api_versions::{ApiVersion, ApiVersionsResponse};
use klamm_protocol::messages::fetch::{FetchRequest, FetchResponse};
use klamm_protocol::messages::list_offsets::ListOffsetsRequest;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

use super::*;
use crate::peers::{Channel, Peer, PeerRequest, PeerResponse};

/// No test waits for it: [`end_step`] ends its steps.
const WITHIN: Duration = Duration::from_secs(3600);
const FETCH_VERSION: i16 = 12;

/// The other node, which serves only Fetch. Its stream takes a few bytes at a time.
struct Node(DuplexStream);

impl Node {
    async fn greeted() -> (Node, PeerConnection) {
        let (ours, theirs) = duplex(16);
        let mut node = Node(theirs);
        let versions = ApiVersionsResponse {
            api_keys: vec![ApiVersion {
                api_key: 1,
                min_version: FETCH_VERSION,
                max_version: FETCH_VERSION,
            }],
            ..Default::default()
        };
        let (connection, ()) = tokio::join!(PeerConnection::greet(Box::new(ours), None), async {
            let response = encode_response(18, 4, node.receive().await, &versions).unwrap();
            node.0.write_all(&response.concat()).await.unwrap();
        });
        (node, connection.unwrap())
    }

    /// Returns the correlation id of the next request.
    async fn receive(&mut self) -> i32 {
        let mut request = vec![0; self.0.read_u32().await.unwrap() as usize];
        self.0.read_exact(&mut request).await.unwrap();
        (&request[4..]).get_i32()
    }

    /// Responds with the correlation id as the session id.
    async fn respond(&mut self, correlation_id: i32) {
        let body = FetchResponse {
            session_id: correlation_id,
            ..Default::default()
        };
        let response = encode_response(1, FETCH_VERSION, correlation_id, &body).unwrap();
        self.0.write_all(&response.concat()).await.unwrap();
    }

    /// Serves one request, and then stays silent.
    async fn serve_one(mut self) {
        let correlation_id = self.receive().await;
        self.respond(correlation_id).await;
        let _ = tokio::io::copy(&mut self.0, &mut tokio::io::sink()).await;
    }
}

fn fetch(channel: Channel, id: u64) -> PeerCall {
    PeerCall {
        to: Peer {
            id: BrokerId(2),
            host: "node".into(),
            port: 1,
        },
        channel,
        pooled_connection: None,
        id,
        timeout_ms: 0,
        request: PeerRequest::Fetch(FetchRequest::default()),
    }
}

/// Lets the timer fire. Returns whether the oldest request has timed out.
async fn end_step(connection: &mut PeerConnection) -> bool {
    connection.timer.set(sleep(Duration::ZERO));
    connection.timer.as_mut().await;
    match poll_fn(|cx| Poll::Ready(connection.poll_reply(cx))).await {
        Poll::Pending => false,
        Poll::Ready(Err(ConnectionError::Silent { what: "Fetch", .. })) => true,
        Poll::Ready(other) => panic!("{other:?}"),
    }
}

async fn steps_to_silence(connection: &mut PeerConnection) -> u32 {
    for steps in 1..100 {
        if end_step(connection).await {
            return steps;
        }
    }
    panic!("the request never times out")
}

fn minutes_left_of_step(connection: &PeerConnection) -> u64 {
    (connection.timer.deadline() - Instant::now())
        .as_secs()
        .div_ceil(60)
}

#[tokio::test]
async fn responses_that_came_before_the_end_count_and_the_other_requests_fail_in_order() {
    let (mut node, mut connection) = Node::greeted().await;
    (10..14).for_each(|id| connection.send(fetch(Channel::Replica, id), WITHIN));
    tokio::spawn(async move {
        let sent = [node.receive().await, node.receive().await, node.receive().await];
        for correlation_id in &sent[..2] {
            node.respond(*correlation_id).await;
        }
    });
    for (id, session_id) in [(10, 1), (11, 2)] {
        let reply = connection.next_reply().await.unwrap();
        assert_eq!(reply.id, id);
        assert!(matches!(reply.response, Ok(PeerResponse::Fetch(body)) if body.session_id == session_id));
    }
    let error = connection.next_reply().await.unwrap_err();
    let failed = connection.fail(error);
    assert_eq!(Vec::from_iter(failed.iter().map(|reply| reply.id)), [12, 13]);
    assert!(failed.iter().all(|reply| reply.response.is_err()));
}

#[tokio::test]
async fn records_may_take_any_time_while_bytes_arrive() {
    let (mut node, mut connection) = Node::greeted().await;
    connection.send(fetch(Channel::Replica, 1), WITHIN);
    node.0.write_u32(1_000).await.unwrap();
    for _ in 0..3 {
        node.0.write_u8(0).await.unwrap();
        for _ in 0..SILENCE_STEPS {
            assert!(!end_step(&mut connection).await);
            assert_eq!(minutes_left_of_step(&connection), 15);
        }
    }
    assert!(end_step(&mut connection).await);
}

#[tokio::test]
async fn a_step_that_began_before_a_request_does_not_count() {
    for (has_timer_stopped, steps) in [(true, SILENCE_STEPS), (false, SILENCE_STEPS + 1)] {
        let (node, mut connection) = Node::greeted().await;
        tokio::spawn(node.serve_one());
        connection.send(fetch(Channel::Replica, 1), WITHIN);
        assert!(connection.next_reply().await.is_ok());
        if has_timer_stopped {
            assert!(!end_step(&mut connection).await);
        }
        connection.send(fetch(Channel::Replica, 2), WITHIN);
        assert_eq!(steps_to_silence(&mut connection).await, steps);
    }
}

#[tokio::test]
async fn any_other_response_has_to_be_whole_in_time() {
    let (mut node, mut connection) = Node::greeted().await;
    connection.send(fetch(Channel::Coordinator, 1), WITHIN);
    assert_eq!(minutes_left_of_step(&connection), 60);
    node.0.write_u32(1_000).await.unwrap();
    assert!(end_step(&mut connection).await);
}

#[tokio::test]
async fn a_request_that_the_node_does_not_serve_fails_in_its_turn() {
    let (node, mut connection) = Node::greeted().await;
    tokio::spawn(node.serve_one());
    let request = PeerRequest::ListOffsets(ListOffsetsRequest::default());
    connection.send(fetch(Channel::Replica, 1), WITHIN);
    connection.send(
        PeerCall {
            request,
            ..fetch(Channel::Replica, 2)
        },
        WITHIN,
    );
    assert_eq!(connection.next_reply().await.unwrap().id, 1);
    assert!(matches!(
        connection.next_reply().await,
        Err(ConnectionError::NotServed { .. })
    ));
}

#[tokio::test]
async fn an_idle_connection_lasts_until_the_node_closes_it() {
    let (node, mut connection) = Node::greeted().await;
    assert!(!end_step(&mut connection).await);
    assert!(!connection.is_broken());
    drop(node);
    assert!(connection.is_broken());
}
