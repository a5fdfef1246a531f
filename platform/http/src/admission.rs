//! Who gets in at a port without a login.
//!
//! Such a request is `User:ANONYMOUS`. A port admits it only at an address where a Kafka listener would, so no port gives
//! a client more than Kafka's protocol does.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use crate::{BrokerAuth, RemoteLogins, SessionAuth};

/// The users and origins that a port knows besides those of its [`Settings`](crate::Settings). The default admits
/// every client.
#[derive(Clone, Default)]
pub struct Admission {
    /// The users and ACLs of the broker in this process. Their requests have an [`Account`](crate::Account).
    pub brokers: Option<Arc<dyn BrokerAuth>>,
    /// In place of those, the users of brokers in other processes. Every client then has to log in.
    pub remote: Option<Arc<RemoteLogins>>,
    /// Where a client needs no login.
    pub open: OpenAddresses,
    /// How to admit clients elsewhere, if the settings of a broker do not apply.
    pub remedy: Option<&'static str>,
    /// Whether the service also gets the requests of a [`Stranger`], and decides about them itself.
    pub serves_strangers: bool,
    /// The origins of the web pages that may send requests (CORS), as in `https://shop.example`; `*` allows all.
    pub origins: Vec<String>,
    /// The service's sessions of browsers.
    pub sessions: Option<Arc<dyn SessionAuth>>,
}

impl fmt::Debug for Admission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Admission({:?})", self.open)
    }
}

/// A request extension for a client without a login, at an address where no Kafka listener would admit it.
#[derive(Clone, Copy, Debug)]
pub struct Stranger;

/// The addresses of the Kafka listeners that ask for no login. The default is every address.
#[derive(Clone, Debug)]
pub struct OpenAddresses(pub Vec<IpAddr>);

impl Default for OpenAddresses {
    fn default() -> OpenAddresses {
        OpenAddresses(vec![Ipv6Addr::UNSPECIFIED.into()])
    }
}

impl OpenAddresses {
    /// Whether a listener accepts clients at all addresses of the machine.
    pub fn are_all(&self) -> bool {
        self.0.iter().any(IpAddr::is_unspecified)
    }

    /// Whether one of the listeners would admit a client that has connected to the address `at`. A client that
    /// `is_local` reaches every listener.
    pub(crate) fn admit(&self, at: IpAddr, is_local: bool) -> bool {
        self.0.iter().any(|open| match open.to_canonical() {
            _ if is_local => true,
            // The client is a proxy on this machine, which stands for clients elsewhere.
            open if open.is_loopback() => false,
            IpAddr::V4(open) if open.is_unspecified() => at.is_ipv4(),
            open => open.is_unspecified() || open == at,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_admits_a_client_only_where_a_listener_would() {
        for (listeners, at, is_local, expected) in [
            ("", "127.0.0.1", true, false),
            ("127.0.0.1", "::1", true, true),
            ("127.0.0.1", "127.0.0.1", false, false),
            ("127.0.0.1", "192.0.2.1", false, false),
            ("192.0.2.1", "127.0.0.1", true, true),
            ("192.0.2.1", "192.0.2.1", false, true),
            ("192.0.2.1", "198.51.100.1", false, false),
            ("127.0.0.1 192.0.2.1", "192.0.2.1", false, true),
            ("0.0.0.0", "192.0.2.1", false, true),
            ("0.0.0.0", "2001:db8::1", false, false),
            ("::", "192.0.2.1", false, true),
            ("::", "2001:db8::1", false, true),
        ] {
            let open = listeners
                .split_whitespace()
                .map(|address| address.parse().unwrap());
            let is_admitted = OpenAddresses(open.collect()).admit(at.parse().unwrap(), is_local);
            assert_eq!(is_admitted, expected, "[{listeners}] at {at}");
        }
    }
}
