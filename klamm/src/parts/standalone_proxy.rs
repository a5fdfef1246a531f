//! `klamm proxy`: the REST proxy alone, with any Kafka.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use klamm_broker::config::table::broker_setting;
use klamm_cli::Failure;
use klamm_client::Options;
use klamm_http::{ActingUser, Settings, parse_listeners};
use klamm_proxy::{Access, Config, Dialect, Peers, ProtobufJson};
use klamm_registry::Schemas;

use super::proxy::{CLIENT_ID, LISTENERS};
use super::standalone::{self, StandaloneArgs};

/// Arguments of `klamm proxy`.
#[derive(Debug, clap::Args)]
pub(crate) struct ProxyArgs {
    #[command(flatten)]
    standalone: StandaloneArgs,

    /// Serve the Strimzi Bridge API instead of Confluent's, on port 8080 by default.
    #[arg(long)]
    strimzi: bool,

    /// The other proxies behind the same load balancer, comma-separated. A DNS name stands for all its addresses.
    #[arg(long, value_name = "URL")]
    peers: Option<String>,

    /// The allowed CORS origins, comma-separated, such as https://shop.example; * for all.
    #[arg(long, value_name = "ORIGIN", value_delimiter = ',')]
    cors_origins: Vec<String>,

    /// The idle timeout of a consumer instance.
    #[arg(long, value_name = "MS", default_value_t = 300_000)]
    instance_timeout_ms: u32,

    /// How consumed Protobuf is mapped to JSON: by the schema's fields, or by Protobuf's standard mapping.
    #[arg(long, value_name = "FORM", default_value = "fields", value_parser = ["fields", "standard"])]
    protobuf_json: String,

    /// A default for consumer instances, as in auto.offset.reset=earliest. May be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = consumer_default)]
    consumer: Vec<(String, String)>,
}

fn consumer_default(text: &str) -> Result<(String, String), String> {
    const NAMES: [&str; 4] = [
        "format",
        "auto.offset.reset",
        "enable.auto.commit",
        "isolation.level",
    ];
    match text.split_once('=') {
        Some((name, value)) if NAMES.contains(&name) => Ok((name.to_owned(), value.to_owned())),
        _ => Err(format!(
            "NAME=VALUE is expected, with one of {}",
            NAMES.join(", ")
        )),
    }
}

/// Serves a proxy until a signal stops it.
///
/// # Errors
/// Why it cannot start.
pub(crate) async fn run(arguments: ProxyArgs) -> Result<(), Failure> {
    let peers = parse_listeners(arguments.peers.as_deref().unwrap_or_default());
    let listed = peers.map_err(|problem| Failure::Message(format!("--peers: {problem}")))?;
    let (dialect, default_listeners) = match arguments.strimzi {
        true => (Dialect::Strimzi, Some("http://localhost:8080")),
        false => (
            Dialect::Confluent,
            broker_setting(LISTENERS).and_then(|setting| setting.default),
        ),
    };
    let protobuf_json = match arguments.protobuf_json.as_str() {
        "standard" => ProtobufJson::Standard,
        _ => ProtobufJson::Fields,
    };
    let part = move |options: Options, settings: &Settings, _| {
        let config = Config {
            dialect,
            schemas: Schemas::of(options.clone()),
            access: Access {
                brokers: None,
                anonymous: Some(Arc::new(move |_: IpAddr| options.clone())),
            },
            peers: Peers {
                listed,
                of_brokers: None,
                trusted: settings.tls.as_ref().map(|tls| tls.keystore.clone()),
            },
            creates_topics: true,
            instance_timeout: Duration::from_millis(arguments.instance_timeout_ms.into()),
            consumer_defaults: arguments.consumer,
        };
        klamm_proxy::part(config, protobuf_json, None)
    };
    let standalone = standalone::StandalonePart {
        client_id: CLIENT_ID,
        setting: LISTENERS,
        default_listeners,
        acting: ActingUser::Caller,
        origins: arguments.cors_origins,
        part: Box::new(part),
    };
    standalone::serve(standalone, arguments.standalone).await
}
