//! PLAIN (RFC 4616): `[authorization id] NUL name NUL password`. Like Kafka, this compares texts without SASLprep.

use super::{CredentialStore, Login, Mechanism, SaslFailure, SaslStep};
use crate::identity::Identity;

/// The client's only message.
pub fn message(name: &str, password: &str) -> Vec<u8> {
    format!("\0{name}\0{password}").into_bytes()
}

pub(super) fn check(message: &[u8], accounts: &dyn CredentialStore) -> Result<SaslStep, SaslFailure> {
    let refuse = |client_message: &str| {
        SaslFailure::with_client_message(format!("Authentication failed: {client_message}"), client_message)
    };
    let text = std::str::from_utf8(message).map_err(|_| refuse("the message is not UTF-8"))?;
    let parts: Vec<&str> = text.split('\0').collect();
    let [authorization_id, name, password] = parts[..] else {
        let reason = format!("{} parts instead of 3", parts.len());
        return Err(SaslFailure::with_generic_message(Mechanism::Plain, reason));
    };
    if name.is_empty() {
        return Err(refuse("username not specified"));
    }
    if password.is_empty() {
        return Err(refuse("password not specified"));
    }
    if !accounts.has_password(name, password) {
        return Err(refuse("Invalid username or password").for_user(name));
    }
    // CVE-2017-12610: a user must not be able to log in as another one.
    if !authorization_id.is_empty() && authorization_id != name {
        return Err(refuse(
            "Client requested an authorization id that is different from username",
        ));
    }
    let login = Login {
        identity: Identity::user(name),
        expires_ms: None,
        source: None,
    };
    Ok(SaslStep::Done(Vec::new(), login))
}
