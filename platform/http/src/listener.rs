//! [`Listener`]: `http://host:port`, and binding it.

use std::fmt;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use tokio::net::{TcpListener, TcpSocket, lookup_host};

/// How many connections may wait to be accepted.
const BACKLOG: u32 = 128;

/// An address to listen on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    /// Whether it uses TLS.
    pub tls: bool,
    /// A host name or address; empty for all addresses of the machine.
    pub host: String,
    /// 0 for any free port.
    pub port: u16,
}

impl fmt::Display for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.tls { "https" } else { "http" };
        let (open, close) = if self.host.contains(':') {
            ("[", "]")
        } else {
            ("", "")
        };
        write!(f, "{scheme}://{open}{}{close}:{}", self.host, self.port)
    }
}

/// Parses `http://host:port` and `https://host:port`, separated by commas; an empty text has no listener.
///
/// # Errors
/// A message about the first invalid one.
pub fn parse_listeners(text: &str) -> Result<Vec<Listener>, String> {
    let listeners = text.split(',').map(str::trim).filter(|text| !text.is_empty());
    listeners.map(parse).collect()
}

fn parse(text: &str) -> Result<Listener, String> {
    let wrong = || {
        format!(
            "{text} is not of the form http://host:port or https://host:port, as in http://localhost:8081"
        )
    };
    let (scheme, address) = text.split_once("://").ok_or_else(wrong)?;
    let tls = match scheme.to_ascii_lowercase().as_str() {
        "http" => false,
        "https" => true,
        _ => return Err(wrong()),
    };
    let (host, port) = address.trim_end_matches('/').rsplit_once(':').ok_or_else(wrong)?;
    let bare = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
        .unwrap_or(host);
    if bare.contains(['/', '[', ']']) || (bare.contains(':') && bare.len() == host.len()) {
        return Err(wrong());
    }
    Ok(Listener {
        tls,
        host: bare.to_owned(),
        port: port.parse().map_err(|_| wrong())?,
    })
}

impl Listener {
    /// Binds the listener: `localhost` on all of its addresses, as clients try them in different orders.
    ///
    /// # Errors
    /// The first address that cannot be bound; an unsupported IPv6 is not an error.
    pub(crate) async fn bind(&self) -> io::Result<Vec<TcpListener>> {
        if matches!(self.host.as_str(), "" | "0.0.0.0" | "::") {
            let everywhere = listen(SocketAddr::from((Ipv6Addr::UNSPECIFIED, self.port)));
            return match everywhere {
                Err(error) if has_no_ipv6(&error) => Ok(vec![listen(SocketAddr::from((
                    Ipv4Addr::UNSPECIFIED,
                    self.port,
                )))?]),
                result => Ok(vec![result?]),
            };
        }
        let mut addresses: Vec<SocketAddr> = if self.host.eq_ignore_ascii_case("localhost") {
            vec![
                SocketAddr::from((Ipv4Addr::LOCALHOST, self.port)),
                SocketAddr::from((Ipv6Addr::LOCALHOST, self.port)),
            ]
        } else {
            lookup_host((self.host.as_str(), self.port)).await?.collect()
        };
        addresses.sort_by_key(SocketAddr::is_ipv6);
        addresses.dedup();
        let mut bound: Vec<TcpListener> = Vec::new();
        for mut address in addresses {
            if let Some(first) = bound.first().filter(|_| address.port() == 0) {
                address.set_port(first.local_addr()?.port());
            }
            match listen(address) {
                Ok(listener) => bound.push(listener),
                Err(error) if has_no_ipv6(&error) && !bound.is_empty() => {}
                Err(error) => return Err(error),
            }
        }
        if bound.is_empty() {
            return Err(io::Error::from(io::ErrorKind::NotFound));
        }
        Ok(bound)
    }
}

fn has_no_ipv6(error: &io::Error) -> bool {
    !matches!(
        error.kind(),
        io::ErrorKind::AddrInUse | io::ErrorKind::PermissionDenied
    )
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv6() {
        TcpSocket::new_v6()?
    } else {
        TcpSocket::new_v4()?
    };
    // Makes the port usable again at once after a restart.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_are_written_as_urls() {
        let shown = |text: &str| {
            let listeners = parse_listeners(text).unwrap();
            let shown: Vec<String> = listeners.iter().map(ToString::to_string).collect();
            shown.join(",")
        };
        assert_eq!(shown(""), "");
        assert_eq!(
            shown("http://localhost:8081, HTTPS://[::1]:0/,http://:80"),
            "http://localhost:8081,https://[::1]:0,http://:80"
        );
        for wrong in [
            "localhost:8081",
            "PLAINTEXT://a:1",
            "http://a",
            "http://a:99999",
            "http://a/b:1",
            "http://::1:5",
        ] {
            let problem = parse_listeners(wrong).unwrap_err();
            assert!(problem.starts_with(wrong), "{problem}");
        }
    }
}
