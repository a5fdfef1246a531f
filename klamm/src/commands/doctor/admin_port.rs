//! The address of the admin port of the node on this machine, and a login for it, from the node's settings.

use klamm_broker::config::Values;
use klamm_http::{Listener, parse_listeners};
use klamm_security::Secret;

use crate::admin::LISTENERS;

/// The first admin listener, as clients on this machine reach it.
pub(super) fn address(values: &Values) -> Result<Listener, String> {
    let listeners = parse_listeners(values.find(LISTENERS).0.unwrap_or_default())?;
    let mut listener = listeners.into_iter().next().ok_or("its admin port is off")?;
    if listener.host.is_empty() {
        listener.host = "localhost".into();
    }
    Ok(listener)
}

/// `KLAMM_ADMIN_USER`, or else the first user in these settings.
pub(super) fn login(values: &Values, settings: &[&str]) -> Option<(String, Secret)> {
    let own = std::env::var("KLAMM_ADMIN_USER").unwrap_or_default();
    let listed = settings.iter().filter_map(|name| values.find(name).0);
    let users = std::iter::once(own.as_str())
        .chain(listed)
        .find(|users| !users.trim().is_empty())?;
    let (name, password) = users.split(',').next()?.trim().split_once(':')?;
    Some((name.to_owned(), Secret::new(password)))
}
