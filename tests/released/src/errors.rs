//! Every error by its variant. Frozen: see the crate.

use std::time::Duration;

use klamm_client::Error;
use klamm_client::connection::ConnectionError;
use klamm_connect::ConnectError;
use klamm_protocol::ErrorCode;

pub fn of_connect(error: ConnectError) -> String {
    let _: (&(dyn std::error::Error + Send + Sync), bool) = (&error, error.is_passing());
    match error {
        ConnectError::Config(text)
        | ConnectError::Unavailable(text)
        | ConnectError::Refused(text)
        | ConnectError::Record(text) => text,
        ConnectError::Kafka(error) => of_client(error),
    }
}

pub fn of_client(error: Error) -> String {
    let _: (Option<ErrorCode>, bool) = (error.code(), error.retriable());
    match error {
        Error::Address(address) => address,
        Error::Unreachable {
            addresses: address,
            reason,
        }
        | Error::Connection { address, reason } => address + &of_connection(reason),
        Error::Refused { what, code, message } => {
            format!("{:?}", Error::check(|| message.unwrap_or(what), code, None))
        }
        Error::NoTopic { topic } => topic.to_string(),
        Error::NoPartition {
            topic,
            partition,
            count,
        } => format!("{topic}-{partition} of {count}"),
        Error::NoLeader { topic, partition } => format!("{topic}-{partition}"),
        Error::NoBroker { id } => id.to_string(),
        Error::TimedOut { after, last } => format!("{} {}", Duration::as_secs(&after), of_client(*last)),
        Error::RecordTooLarge {
            size_bytes,
            limit_bytes,
        } => format!("{size_bytes} > {limit_bytes}"),
        Error::Records {
            topic,
            partition,
            offset,
            reason,
        } => format!("{topic}-{partition} at {offset}: {reason}"),
        Error::Aborted | Error::Closed => ConnectError::from(error).to_string(),
    }
}

pub fn of_connection(error: ConnectionError) -> String {
    match error {
        ConnectionError::Connect(reason) | ConnectionError::Socket(reason) => reason.kind().to_string(),
        ConnectionError::Closed | ConnectionError::Http => error.retriable().to_string(),
        ConnectionError::Silent { what, within } => format!("{what} {within:?}"),
        ConnectionError::NotServed { api, ours, theirs } => format!("{api} {ours} {theirs}"),
        ConnectionError::Greeting { code } => code.to_string(),
        ConnectionError::Correlation { expected, got } => format!("{got} for {expected}"),
        ConnectionError::Unasked { got: number } | ConnectionError::Length { length_bytes: number } => {
            number.to_string()
        }
        ConnectionError::Decode(reason) => reason.to_string(),
        ConnectionError::Encode(reason) => reason.to_string(),
    }
}
