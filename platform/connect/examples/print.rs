//! An example of a sink: prints a line for each record, at least once.
//!
//! ```sh
//! cargo build -p klamm -p klamm-connect --example print && target/debug/examples/print
//! curl -X PUT localhost:8084/connectors/print/config -H 'Content-Type: application/json' \
//!   -d '{"connector.class": "Print", "topics": "ticks", "prefix": "tick"}'
//! ```

use std::io::{self, Write};

use klamm_connect::connector::{Batch, Sink};
use klamm_connect::data::{Record, Value};
use klamm_connect::plugins::Plugins;
use klamm_connect::settings::{Setting, Settings, Type};
use klamm_connect::{ConnectError, Options, serve};
use klamm_http::{HttpServer, parse_listeners};

/// One task.
struct Print {
    prefix: String,
}

impl Print {
    fn write(&self, records: &[Record]) -> io::Result<()> {
        let mut out = io::stdout().lock();
        for record in records {
            write!(out, "{} {} {}: ", self.prefix, record.topic, record.offset)?;
            match &record.value.value {
                Value::String(text) => writeln!(out, "{text}")?,
                Value::Int(number) => writeln!(out, "{number}")?,
                other => writeln!(out, "{other:?}")?,
            }
        }
        out.flush()
    }
}

impl Sink for Print {
    const CLASS: &'static str = "Print";
    const SETTINGS: &'static [Setting] = &[Setting::new(
        "prefix",
        Type::Text,
        ">",
        "What each line begins with.",
    )];

    async fn start(settings: &Settings) -> Result<Print, ConnectError> {
        Ok(Print {
            prefix: settings.text("prefix").to_owned(),
        })
    }

    // The worker commits the records' offsets once this has succeeded, and repeats them after `Unavailable`.
    async fn put(&mut self, records: &[Record], _: Option<&Batch>) -> Result<(), ConnectError> {
        self.write(records)
            .map_err(|error| ConnectError::Unavailable(error.to_string()))
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let plugins = Plugins::built_in().sink::<Print>();
    let part = serve(
        klamm_client::Options::default(),
        Options::from_environment(),
        plugins,
    );
    let settings = klamm_http::Settings {
        listeners: parse_listeners("http://127.0.0.1:8084")?,
        ..Default::default()
    };
    let http_server = HttpServer::open(settings, part).await?;
    tokio::signal::ctrl_c().await?;
    http_server.stop().await;
    Ok(())
}
