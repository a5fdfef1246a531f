//! The schema registry's state with a running broker.

use std::sync::Arc;

use klamm_client::Options;
use klamm_registry::{SchemaCandidate, Schemas};
use klamm_support::{Dial, DialFuture, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;

use crate::running::Broker;

/// How a [`Gate`] treats responses.
#[derive(Clone, Copy, Debug, PartialEq)]
enum GateMode {
    Pass,
    /// They pass until the next Produce was sent.
    PassUntilProduce,
    Wait,
}

/// A connection to the broker that always passes requests, but passes responses only if the test allows it.
#[derive(Debug)]
struct Gate(watch::Sender<GateMode>);

impl Dial for Gate {
    fn dial<'a>(&'a self, address: &'a str) -> DialFuture<'a> {
        Box::pin(async move {
            let (mut mode, mut requests) = TcpStream::connect(address).await?.into_split();
            let (client, ours) = tokio::io::duplex(1 << 20);
            let (mut from_client, mut to_client) = tokio::io::split(ours);
            let (gate, mut passing) = (self.0.clone(), self.0.subscribe());
            tokio::spawn(async move {
                while let Ok(length) = from_client.read_i32().await {
                    let mut frame = vec![0; usize::try_from(length).unwrap()];
                    from_client.read_exact(&mut frame).await.unwrap();
                    // Produce has the API key 0.
                    gate.send_if_modified(|mode| {
                        let holds = *mode == GateMode::PassUntilProduce && frame[..2] == [0, 0];
                        if holds {
                            *mode = GateMode::Wait;
                        }
                        holds
                    });
                    requests.write_i32(length).await.unwrap();
                    requests.write_all(&frame).await.unwrap();
                }
            });
            tokio::spawn(async move {
                let mut bytes = [0; 4096];
                while let Ok(count @ 1..) = mode.read(&mut bytes).await {
                    let passes = passing.wait_for(|mode| *mode != GateMode::Wait).await.is_ok();
                    if !passes || to_client.write_all(&bytes[..count]).await.is_err() {
                        return;
                    }
                }
            });
            Ok(Box::new(client) as Box<dyn Stream>)
        })
    }
}

fn candidate(name: &str) -> SchemaCandidate {
    SchemaCandidate {
        schema: Some(format!(r#"{{"type":"record","name":"{name}","fields":[]}}"#)),
        ..SchemaCandidate::default()
    }
}

#[tokio::test]
async fn a_registration_is_kept_also_when_the_request_before_it_was_given_up_while_it_was_written() {
    let broker = Broker::start(&[]);
    let gate = watch::Sender::new(GateMode::Pass);
    let options = |dial| Options {
        bootstrap: broker.address.to_string(),
        dial,
        ..Options::default()
    };
    let schemas = Schemas::of(options(Arc::new(Gate(gate.clone()))));
    schemas.register("first", candidate("First")).await.unwrap();

    gate.send_replace(GateMode::PassUntilProduce);
    let given_up = schemas.clone();
    let given_up = tokio::spawn(async move { given_up.register("second", candidate("Second")).await });
    let mut mode = gate.subscribe();
    mode.wait_for(|mode| *mode == GateMode::Wait).await.unwrap();
    given_up.abort();
    assert!(given_up.await.unwrap_err().is_cancelled());
    gate.send_replace(GateMode::Pass);

    schemas.register("third", candidate("Third")).await.unwrap();
    let elsewhere = Schemas::of(options(Arc::new(klamm_support::Tcp)));
    let third = elsewhere.version("third", -1).await.unwrap();
    assert!(third.content.schema.contains("Third"));
}
