//! Who stays out with a node's settings, although the settings do not say so. Its operator learns that before clients do.

use klamm_broker::config::{BrokerConfig, is_loopback};
use klamm_http::Users;
use klamm_security::Identity;

use super::HTTP_PORTS;
use crate::admin;
use crate::parts::port_listeners;
use crate::settings::load::LOOPBACK_LISTENER;

/// Each consequence of the settings, with its remedy.
pub(super) fn consequences(config: &BrokerConfig, in_container: bool) -> Vec<(String, &'static str)> {
    let set = |name| config.values.find(name).0.filter(|value| !value.is_empty());
    let mut found = Vec::new();
    let mut add = |what: &str, remedy| found.push((what.to_owned(), remedy));
    if !config.cluster.is_broker {
        if config.security.exposes(true) {
            add(
                "This controller has no authorizer, so it does not start if the brokers have one, or the cluster has ACLs.",
                "Give it the brokers' authorizer.class.name and super.users.",
            );
        }
        return found;
    }
    if set("listeners") == Some(LOOPBACK_LISTENER) {
        add(
            "Only clients on this machine can connect.",
            "listeners=PLAINTEXT://:9092 opens the broker to everybody who reaches it. docs/operate/security.md adds logins.",
        );
    }
    let open = || {
        config
            .public_listeners()
            .filter(|listener| !config.security.authenticates(&listener.name))
    };
    let is_opened = |name| {
        let port = port_listeners::read(config, name, in_container);
        port.is_ok_and(|port| port.listeners.iter().any(|listener| !is_loopback(&listener.host)))
    };
    let has_opened_port = HTTP_PORTS
        .into_iter()
        .any(|name| name != admin::LISTENERS && is_opened(name));
    let remedy = "Give scripts, applications and connectors' converters the login of a Kafka user, or of one of \
                  klamm.http.users. A converter takes basic.auth.credentials.source=USER_INFO and basic.auth.user.info.";
    if set("klamm.http.users").is_none() && open().next().is_none() {
        add(
            "The HTTP ports ask for a login, also from programs on this machine.",
            remedy,
        );
    } else if set("klamm.http.users").is_none()
        && has_opened_port
        && open().all(|listener| is_loopback(&listener.host))
    {
        add(
            "The HTTP ports ask other machines for a login, as no listener admits them without one.",
            remedy,
        );
    }
    let has_logins = config
        .listeners
        .iter()
        .any(|listener| config.security.authenticates(&listener.name));
    let is_secured = has_logins || config.security.authorizer.is_some() || !config.security.tls.is_empty();
    let asks_all =
        set("klamm.http.users").is_some() || set("klamm.http.acls").is_some_and(|value| value == "true");
    if is_secured && !asks_all && has_opened_port && open().any(|listener| !is_loopback(&listener.host)) {
        add(
            "A listener admits other machines without a login, so the HTTP ports may admit them too.",
            "klamm.http.users makes these ports ask everybody for a login.",
        );
    }
    if in_container && port_listeners::encrypts_all(config) {
        add(
            "HTTP ports without a setting for their listeners use TLS, except the admin port.",
            "Change the URLs of their clients to https.",
        );
    }
    if let Some(authorizer) = &config.security.authorizer {
        if !authorizer.is_super(&Identity::anonymous()) {
            add(
                "Requests without a login, and queries and connectors without an owner, have only the ACLs of User:ANONYMOUS.",
                "Log in, and submit such a connector's settings again, or such a query's statement with CREATE OR REPLACE.",
            );
        }
        add(
            "Neither an ACL for all topics nor allow.everyone.if.no.acl.found opens the topics of the platform's parts, such as _schemas.",
            "Name them in the ACLs of separate workers, registries and SQL servers, and of mirrors: docs/operate/storage.md.",
        );
        for setting in ["klamm.http.users", "klamm.admin.users"] {
            let users = set(setting)
                .and_then(|text| Users::parse(text).ok())
                .unwrap_or_default();
            let limited = Vec::from_iter(
                users
                    .names()
                    .filter(|name| !authorizer.is_super(&Identity::user(name))),
            );
            if !limited.is_empty() {
                add(
                    &format!(
                        "These users of {setting} have only the ACLs of their names: {}.",
                        limited.join(", ")
                    ),
                    "Give them ACLs, or name them in super.users. Monitoring belongs in klamm.metrics.users.",
                );
            }
        }
    }
    let has_sign_on = set("klamm.console.oidc.issuer").is_some();
    if has_sign_on || config.security.sasl.values().any(|sasl| sasl.oauth.is_some()) {
        add(
            "A token is refused if its name is an unverified address or that of a super user with a password, if it lacks a \
             claim that a condition compares, or if it lacks the expected audience.",
            "Try a token of each provider: docs/operate/identity-providers.md.",
        );
    }
    if has_sign_on && set("klamm.metrics.users").is_none() {
        add(
            "With single sign-on, /metrics, /health and /health/ready ask for a login.",
            "Give Prometheus a user in klamm.metrics.users.",
        );
    }
    found
}
