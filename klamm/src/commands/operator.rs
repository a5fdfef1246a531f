//! `klamm operator`: manages clusters on Kubernetes, from a pod there or with a kubeconfig.

use std::path::PathBuf;

use klamm_cli::{Failure, StopSignals};
use klamm_operator::Options;

use crate::process::logging::{LogFormat, start_logging};

/// Arguments of the operator.
#[derive(Debug, clap::Args)]
pub(crate) struct Operator {
    /// The broker image. Changing it starts a rolling restart.
    #[arg(long, value_name = "IMAGE", env = "KLAMM_IMAGE", default_value = concat!("klamm:", env!("CARGO_PKG_VERSION")))]
    image: String,

    /// The namespace to watch; all by default.
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,

    /// Only do rolling restarts of this StatefulSet's brokers, each while all others are in sync. The Helm chart runs this.
    #[arg(long, value_name = "STATEFULSET")]
    only_restart: Option<String>,

    /// Only wait until this file has content. The pod of a rack-aware broker runs this first.
    #[arg(long, value_name = "FILE", conflicts_with = "only_restart")]
    only_await: Option<PathBuf>,

    /// The format of log lines.
    #[arg(long, value_name = "FORMAT", value_enum, default_value_t = LogFormat::Text)]
    log_format: LogFormat,
}

/// Runs until a signal stops it.
///
/// # Errors
/// The reason why it cannot start.
pub(crate) async fn run(arguments: Operator) -> Result<(), Failure> {
    drop(start_logging(arguments.log_format).map_err(Failure::Message)?);
    let mut signals = StopSignals::listen()?;
    if let Some(file) = &arguments.only_await {
        return tokio::select! {
            () = klamm_operator::await_file(file) => Ok(()),
            // Exiting with success would let the broker start without its rack.
            () = signals.next() => Err(Failure::Message(format!("{} is still empty", file.display()))),
        };
    }
    let options = Options {
        image: arguments.image,
        namespace: arguments.namespace,
    };
    let work = async {
        match &arguments.only_restart {
            Some(name) => klamm_operator::keep_restarting(name, options.namespace.as_deref()).await,
            None => klamm_operator::run(options).await,
        }
    };
    tokio::select! {
        ended = work => ended.map_err(Failure::Message),
        () = signals.next() => Ok(()),
    }
}
