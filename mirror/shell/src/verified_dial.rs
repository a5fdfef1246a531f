//! [`VerifiedDial`]: opens a stream to a broker of the primary only if that broker passes the link's checks.
//!
//! A client treats a rejected broker like one that is down, and tries the next. Whatever runs at an address after a restart
//! needs a new stream, so it is checked too.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use klamm_client::Call;
use klamm_client::connection::{ConnectionStateMachine, HandshakeStep, decode};
use klamm_mirror_decisions::{ExpectedSource, SourceError};
use klamm_protocol::Str;
use klamm_protocol::messages::metadata::MetadataRequest;
use klamm_protocol::standby::CLIENT_ID;
use klamm_support::sync::lock;
use klamm_support::{Dial, DialFuture, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The responses name no topic, so they are small.
const RESPONSE_BYTES_MAX: u32 = 1 << 20;

/// How often a broker is asked again for a mark that may still be on its way, and the pause before that.
const MARK_RETRIES: usize = 5;
const MARK_PAUSE: Duration = Duration::from_millis(100);

/// What brokers have to show; `None` until the link has read its journal.
pub(crate) type SharedExpectation = Arc<Mutex<Option<ExpectedSource>>>;

#[derive(Debug)]
pub(crate) struct VerifiedDial {
    pub inner: Arc<dyn Dial>,
    pub expected: SharedExpectation,
}

impl Dial for VerifiedDial {
    fn dial<'a>(&'a self, address: &'a str) -> DialFuture<'a> {
        let expected = lock(&self.expected).clone();
        Box::pin(async move {
            let expected = expected.ok_or_else(|| io::Error::other("the link has not read its state yet"))?;
            let mut probe = BrokerProbe {
                stream: self.inner.dial(address).await?,
                machine: ConnectionStateMachine::new(Str::from_static(CLIENT_ID)),
            };
            probe.negotiate_versions().await?;
            probe.verify_broker(&expected).await?;
            Ok(probe.stream)
        })
    }
}

/// Sends one request at a time on a stream that no connection owns yet.
struct BrokerProbe {
    stream: Box<dyn Stream>,
    machine: ConnectionStateMachine<()>,
}

impl BrokerProbe {
    async fn negotiate_versions(&mut self) -> io::Result<()> {
        let mut step = HandshakeStep::Request(self.machine.greet().map_err(io::Error::other)?);
        while let HandshakeStep::Request(request) = step {
            let response = self.exchange_frames(&request).await?;
            step = self.machine.greeted(response).map_err(io::Error::other)?;
        }
        Ok(())
    }

    async fn verify_broker(&mut self, expected: &ExpectedSource) -> io::Result<()> {
        let request = MetadataRequest {
            topics: Some(Vec::new()),
            ..MetadataRequest::default()
        };
        let cluster_id = self.send_request(&request).await?.cluster_id;
        expected
            .check_cluster(cluster_id.as_deref())
            .map_err(io::Error::other)?;
        let Some(request) = expected.history_request() else {
            return Ok(());
        };
        let mut retries = 0..MARK_RETRIES;
        loop {
            match expected.check_history(self.send_request(&request).await?) {
                Err(SourceError::OlderHistory) => {
                    // Only the link can tell whether the other brokers lack it too, and advise a failover.
                    retries
                        .next()
                        .ok_or_else(|| io::Error::other("the broker lacks the link's last mark"))?;
                    tokio::time::sleep(MARK_PAUSE).await;
                }
                result => return result.map_err(io::Error::other),
            }
        }
    }

    async fn send_request<C: Call>(&mut self, request: &C) -> io::Result<C::Response> {
        let (version, parts) = self.machine.request(request, ()).map_err(io::Error::other)?;
        let response = self.exchange_frames(&parts).await?;
        self.machine.on_response(&response).map_err(io::Error::other)?;
        decode::<C>(response, version).map_err(io::Error::other)
    }

    async fn exchange_frames(&mut self, request: &[Bytes]) -> io::Result<Bytes> {
        self.stream.write_all(&request.concat()).await?;
        self.stream.flush().await?;
        let length = self.stream.read_u32().await?;
        if length > RESPONSE_BYTES_MAX {
            return Err(io::Error::other(format!(
                "a response of {length} bytes is announced: not a Kafka broker?"
            )));
        }
        let mut response = vec![0; length as usize];
        self.stream.read_exact(&mut response).await?;
        Ok(response.into())
    }
}
