//! Who gets in at the port of a part that runs alone.
//!
//! The process may reach more than its callers do: by its login, by its certificate, or because the brokers listen only on
//! its machine. It lends none of that to a caller, unless the user has chosen `--share-login`.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use klamm_broker::config::is_loopback;
use klamm_client::{Options, SecureDialer};
use klamm_http::{ActingUser, Admission, OpenAddresses, RemoteLogins};
use klamm_support::outbound::host_of;

const LOOPBACK_REMEDY: &str = "name the brokers in --bootstrap by an address that other machines reach, or start this \
                               process with --users NAME:PASSWORD, or with --share-login to admit every client";

/// The admission that gives each caller no more than the brokers would. `dialer` is the one in `options`.
pub(super) async fn of_brokers(
    options: &Options,
    dialer: Option<SecureDialer>,
    acting: ActingUser,
) -> Admission {
    if let Some(dialer) = dialer
        && dialer.authenticates().await
    {
        if !dialer.has_sasl() {
            tracing::warn!(
                "this process cannot pass on a client's certificate to the brokers, so its port refuses all requests: \
                 connect it to a listener with SASL, or start it with --share-login"
            );
        }
        return Admission {
            remote: Some(Arc::new(RemoteLogins::new(options.clone(), dialer, acting))),
            ..Admission::default()
        };
    }
    let mut hosts = options
        .bootstrap
        .split(',')
        .map(|address| host_of(address.trim()));
    // A connection to the unspecified address arrives from loopback too.
    if hosts
        .any(|host| is_loopback(host) || host.parse().is_ok_and(|address: IpAddr| address.is_unspecified()))
    {
        return Admission {
            open: OpenAddresses(vec![Ipv4Addr::LOCALHOST.into()]),
            remedy: Some(LOOPBACK_REMEDY),
            ..Admission::default()
        };
    }
    Admission::default()
}
