//! Classifies the errors that Redis sends. Pure.

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::login::Login;

/// The beginnings of the errors about the login.
const LOGIN_ERRORS: [&str; 6] = [
    "NOAUTH",
    "WRONGPASS",
    "DENIED",
    "ERR AUTH",
    "ERR Client sent AUTH",
    "ERR invalid password",
];

/// The beginnings of the errors about rights, the database, the mode and `redis.type`.
const SETTING_ERRORS: [&str; 9] = [
    "NOPERM",
    "WRONGTYPE",
    "CROSSSLOT",
    "ERR ACL failure",
    "ERR The user executing the script",
    "ERR DB index",
    "ERR SELECT is not allowed",
    "ERR This instance has cluster support disabled",
    "ERR unknown command",
];

const NAMED_NODES_MAX: usize = 10;

/// Converts an error of Redis for which no record is at fault. One about a setting stops the task, and any
/// other is retried.
pub(crate) fn refusal(host_port: &str, reason: &str) -> ConnectError {
    // Before its version 7, Redis puts its own words before the error of a script.
    let own = reason.rsplit_once(": -").map_or(reason, |(_, own)| own);
    let error_text = format!("Redis at {host_port} says: {reason}");
    if LOGIN_ERRORS.iter().any(|start| own.starts_with(start)) {
        return Login::Connector.refusal(error_text);
    }
    match SETTING_ERRORS.iter().any(|start| own.starts_with(start)) {
        true => ConnectError::Refused(error_text),
        false => ConnectError::Unavailable(error_text),
    }
}

/// The error for a redirect to a sink that does not know of the cluster.
pub(crate) fn unexpected_redirect(host_port: &str, reason: &str) -> Option<ConnectError> {
    let is_redirect = reason.starts_with("MOVED ") || reason.starts_with("ASK ");
    is_redirect.then(|| {
        ConnectError::Refused(format!(
            "Redis at {host_port} is a node of a cluster, and says: {reason}. Set redis.cluster=true, or \
             redis.client.mode=Cluster for the sink with redis.hosts"
        ))
    })
}

/// One error for all sentinels or nodes that were asked in vain. It is retried if any of them may respond later.
pub(crate) fn of_all_nodes(errors: &[ConnectError]) -> ConnectError {
    let reasons = Vec::from_iter(errors.iter().take(NAMED_NODES_MAX).map(ToString::to_string)).join("; ");
    match errors.iter().any(ConnectError::is_passing) {
        true => ConnectError::Unavailable(reasons),
        false => ConnectError::Refused(reasons),
    }
}

/// Whether the user may not run a command, or the server does not offer it.
pub(crate) fn is_forbidden(reason: &str) -> bool {
    reason.starts_with("NOPERM") || reason.starts_with("ERR unknown")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_that_has_worked_is_retried() {
        klamm_connect_runtime::login::assert_is_refusal(Login::Connector, || {
            refusal("h", "WRONGPASS invalid username-password pair")
        });
    }

    #[test]
    fn an_error_names_each_node_that_was_asked() {
        let errors = [refusal("a", "LOADING"), refusal("b", "WRONGPASS")];
        let error = of_all_nodes(&errors);
        assert!(error.is_passing());
        assert_eq!(
            error.to_string(),
            "Redis at a says: LOADING; Redis at b says: WRONGPASS"
        );
        assert!(!of_all_nodes(&errors[1..]).is_passing());
    }

    #[test]
    fn all_errors_are_retried_but_those_about_settings() {
        for (reason, passes) in [
            ("NOREPLICAS Not enough good replicas to write.", true),
            ("MISCONF Redis is configured to save RDB snapshots", true),
            ("ERR max number of clients reached", true),
            (
                "ERR Error running script: @user_script:9: -OOM command not allowed",
                true,
            ),
            ("MOVED 3999 127.0.0.1:6381", true),
            ("ERR the proxy has no backend", true),
            ("WRONGPASS invalid username-password pair", false),
            ("NOPERM this user has no permissions", false),
            ("ERR unknown command 'JSON.SET'", false),
        ] {
            let error = refusal("h", reason);
            assert!(
                error.is_passing() == passes && !matches!(error, ConnectError::Record(_)),
                "{reason}"
            );
        }
    }
}
