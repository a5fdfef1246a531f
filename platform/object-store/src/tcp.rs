//! TCP streams with keepalive, for long-lived connections to other systems.

use std::io;
use std::time::Duration;

use klamm_support::outbound::OutboundDialer;
use klamm_support::{Dial, DialFuture, Stream};
use rustix::net::sockopt;
use tokio::net::TcpStream;

/// A peer that has vanished is noticed within a minute: the first probe, and three intervals. The probes also keep
/// firewalls from forgetting a quiet connection.
const PROBE_AFTER: Duration = Duration::from_secs(30);
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
const PROBES: u32 = 3;

/// Linux sends no probes while data is unacknowledged, and would retransmit that for a quarter of an hour (tcp(7)).
#[cfg(target_os = "linux")]
const UNACKNOWLEDGED_MAX_MS: u32 = 45_000;

/// Opens streams without encryption.
#[derive(Debug)]
pub struct TcpDialer;

impl TcpDialer {
    /// Connects to `HOST:PORT`, through the proxy that the environment names.
    ///
    /// # Errors
    /// If the connection fails.
    pub async fn open(host_port: &str) -> io::Result<TcpStream> {
        let stream = OutboundDialer::connect(host_port).await?;
        sockopt::set_socket_keepalive(&stream, true)?;
        sockopt::set_tcp_keepidle(&stream, PROBE_AFTER)?;
        sockopt::set_tcp_keepintvl(&stream, PROBE_INTERVAL)?;
        sockopt::set_tcp_keepcnt(&stream, PROBES)?;
        #[cfg(target_os = "linux")]
        sockopt::set_tcp_user_timeout(&stream, UNACKNOWLEDGED_MAX_MS)?;
        Ok(stream)
    }
}

impl Dial for TcpDialer {
    fn dial<'a>(&'a self, host_port: &'a str) -> DialFuture<'a> {
        Box::pin(async move { Ok(Box::new(TcpDialer::open(host_port).await?) as Box<dyn Stream>) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_quiet_stream_is_probed() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = TcpDialer::open(&listener.local_addr().unwrap().to_string())
            .await
            .unwrap();
        assert!(sockopt::socket_keepalive(&stream).unwrap());
        assert_eq!(sockopt::tcp_keepidle(&stream).unwrap(), PROBE_AFTER);
        #[cfg(target_os = "linux")]
        assert_eq!(sockopt::tcp_user_timeout(&stream).unwrap(), UNACKNOWLEDGED_MAX_MS);
    }
}
