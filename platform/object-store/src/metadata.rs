//! The addresses at which a cloud serves the credentials of a machine or container. None of them is a store.

use std::io;
use std::net::IpAddr;

use klamm_support::{Dial, DialFuture, Stream};
use url::{Host, Url};

use crate::TcpDialer;

/// Whether a URL spells out such an address, Google's name for it, or any other link-local one of IPv4.
pub(crate) fn is_named_by(url: &Url) -> bool {
    let address = match url.host() {
        Some(Host::Ipv4(address)) => IpAddr::V4(address),
        Some(Host::Ipv6(address)) => address.to_canonical(),
        Some(Host::Domain(name)) => return name.trim_end_matches('.') == "metadata.google.internal",
        None => return false,
    };
    is_service(address) || matches!(address, IpAddr::V4(address) if address.is_link_local())
}

/// Not all link-local addresses count: Podman gives one to `host.containers.internal`.
fn is_service(address: IpAddr) -> bool {
    match address.to_canonical() {
        // That of most clouds; ECS and EKS; Alibaba.
        IpAddr::V4(address) => matches!(address.octets(), [169, 254, 169 | 170, _] | [100, 100, 100, 200]),
        // Amazon; Google.
        IpAddr::V6(address) => matches!(
            address.segments(),
            [0xfd00, 0xec2, ..] | [0xfd20, 0xce, 0, .., 0x254]
        ),
    }
}

/// Opens plain streams, and drops one before its first byte if the host's name has led to a metadata service.
#[derive(Debug)]
pub struct GuardedDialer {
    refuses: fn(IpAddr) -> bool,
}

impl Default for GuardedDialer {
    fn default() -> GuardedDialer {
        GuardedDialer { refuses: is_service }
    }
}

impl Dial for GuardedDialer {
    fn dial<'a>(&'a self, address: &'a str) -> DialFuture<'a> {
        Box::pin(async move {
            // A separate DNS lookup beforehand could resolve to another address than the connection does.
            let stream = TcpDialer::open(address).await?;
            if (self.refuses)(stream.peer_addr()?.ip()) {
                return Err(io::Error::other("a metadata address is no store"));
            }
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No connection is made here.
    #[test]
    fn only_the_addresses_of_metadata_services_count() {
        for (addresses, expected) in [
            (
                "169.254.169.254 169.254.170.2 100.100.100.200 ::ffff:169.254.169.254 fd00:ec2::254 fd20:ce::254",
                true,
            ),
            ("169.254.1.2 100.100.100.201 127.0.0.1 10.0.0.1 fd00::1", false),
        ] {
            for address in addresses.split(' ') {
                assert_eq!(is_service(address.parse().unwrap()), expected, "{address}");
            }
        }
    }

    #[tokio::test]
    async fn a_name_is_checked_by_the_address_that_it_resolves_to() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let place = format!("localhost:{}", listener.local_addr().unwrap().port());
        assert!(GuardedDialer::default().dial(&place).await.is_ok());
        let strict = GuardedDialer {
            refuses: |address| address.is_loopback(),
        };
        let error = strict.dial(&place).await.err().unwrap();
        assert!(error.to_string().contains("metadata"), "{error}");
    }
}
