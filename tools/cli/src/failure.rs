//! [`Failure`]: why a command failed, and what may help.

use std::io;

use klamm_client::connection::ConnectionError;
use klamm_client::{Error, LoginRefused};
use klamm_monitoring::Advice;

/// Why a command failed.
#[derive(Debug)]
pub enum Failure {
    /// The cluster refused the request, or cannot be reached.
    Cluster(Error),
    /// An error of standard input or output.
    Stream(io::Error),
    /// Any other error, as a complete message.
    Message(String),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::Cluster(error)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::Stream(error)
    }
}

impl Failure {
    /// The explanation for a 401 from an HTTP port.
    pub(crate) const HTTP_LOGIN: &str =
        "it requires authentication: --user NAME:PASSWORD, of a Kafka user or of one in klamm.http.users";

    /// Advice for when the certificate of an HTTP port is not accepted; `None` for other errors of a request.
    pub fn certificate_advice(error: &str) -> Option<&'static str> {
        if error.contains("UnknownIssuer") || error.contains("BadSignature") {
            return Some("set SSL_CERT_FILE to the CA of its certificate, as in SSL_CERT_FILE=tls/ca.pem");
        }
        error
            .contains("invalid peer certificate")
            .then_some("Its certificate has to be valid now, and for the host in this address")
    }

    /// Whether the reader of standard output has closed it.
    pub(crate) fn is_closed_pipe(&self) -> bool {
        matches!(self, Failure::Stream(error) if error.kind() == io::ErrorKind::BrokenPipe)
    }

    /// Whether a broker has responded, and refused the login.
    pub(crate) fn is_refused_login(&self) -> bool {
        matches!(self, Failure::Cluster(Error::Unreachable { reason: ConnectionError::Connect(error), .. })
            if LoginRefused::is_cause_of(error))
    }

    /// The error and, if there is any, advice on a second line.
    pub fn in_words(&self) -> String {
        match self {
            // The broker has responded, so the usual message about unreachable brokers would mislead.
            Failure::Cluster(Error::Unreachable {
                addresses,
                reason: ConnectionError::Connect(error),
            }) if self.is_refused_login() => {
                format!("{addresses}: {error}\ncheck the username and password in the --command-config file")
            }
            // The length is the beginning of a TLS alert: its type 21, and the version 3.
            Failure::Cluster(Error::Unreachable {
                addresses,
                reason: ConnectionError::Length { length_bytes },
            }) if length_bytes >> 16 == 0x1503 => format!(
                "{addresses} requires TLS\npass --command-config a file with security.protocol=SSL or SASL_SSL"
            ),
            Failure::Cluster(error) => match advice(error) {
                Some(advice) => format!("{error}\n{advice}"),
                None => error.to_string(),
            },
            Failure::Stream(error) => format!("cannot read or write: {error}"),
            Failure::Message(sentence) => klamm_security::redact::message(sentence).into_owned(),
        }
    }
}

/// Advice about reaching the cluster names options of the commands. All other advice is shared with the console.
fn advice(error: &Error) -> Option<String> {
    let reason = match error {
        Error::Unreachable { reason, .. } => reason,
        Error::TimedOut { last, .. } => return advice(last),
        error => return Advice::of(error).map(Advice::with_commands),
    };
    let advice = match reason {
        ConnectionError::Connect(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            "start a broker with `klamm`, or specify one: --bootstrap HOST:PORT"
        }
        ConnectionError::Http => {
            "use a port from the broker's `listeners`, 9092 by default: --bootstrap HOST:PORT"
        }
        // A port with TLS responds like this to clients without it.
        ConnectionError::Length { .. } => {
            "it may require TLS: pass --command-config a file with security.protocol=SSL or SASL_SSL"
        }
        _ => return None,
    };
    Some(advice.to_owned())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn an_alert_shows_that_a_port_speaks_tls() {
        let failure = Failure::Cluster(Error::Unreachable {
            addresses: "a:1".to_owned(),
            reason: ConnectionError::Length {
                length_bytes: 0x1503_0300,
            },
        });
        assert!(failure.in_words().starts_with("a:1 requires TLS\n"));
    }

    #[test]
    fn a_refused_login_is_not_called_a_missing_broker() {
        let refusal = LoginRefused::error("wrong");
        let failure = Failure::Cluster(Error::Unreachable {
            addresses: "a:1".to_owned(),
            reason: ConnectionError::Connect(Arc::new(refusal)),
        });
        let message = failure.in_words();
        assert!(
            message.starts_with("a:1: the broker refuses the login"),
            "{message}"
        );
    }
}
