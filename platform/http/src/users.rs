//! [`Users`]: basic authentication (RFC 7617).

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use axum::http::HeaderValue;
use axum::http::request::Parts;
use klamm_security::Identity;

use crate::Credential;

/// A user of the port to whom no ACLs apply; a request extension for handlers. With an authorizer, only a user who is
/// [`MonitoringOnly`] is one, and the others have an [`Account`](crate::Account).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User(pub Arc<str>);

/// A request extension beside [`User`], for a user who may only read metrics and health.
#[derive(Clone, Copy, Debug)]
pub struct MonitoringOnly;

/// Names and passwords, and what each user may do.
#[derive(Clone, Default)]
pub struct Users {
    by_name: Arc<BTreeMap<String, PortUser>>,
    required: RequiredLogin,
}

#[derive(Clone)]
struct PortUser {
    password: String,
    role: UserRole,
}

/// What a user of a port may do.
#[derive(Clone, Debug)]
pub(crate) enum UserRole {
    /// Whatever this Kafka user may do.
    Kafka(Identity),
    /// Only reading metrics and health.
    Monitor,
}

/// What a server with these users asks of every client, from the least to the most.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum RequiredLogin {
    /// No more than a server without users.
    Nothing,
    Any,
    /// A password or a token: a certificate only opens the connection.
    #[default]
    Header,
}

impl fmt::Debug for Users {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.by_name.iter().map(|(name, user)| match user.role {
            UserRole::Kafka(_) => name.clone(),
            UserRole::Monitor => format!("{name} (Monitor)"),
        });
        f.debug_set().entries(names).finish()
    }
}

impl Users {
    /// Parses `name:password`, separated by commas.
    ///
    /// # Errors
    /// The first invalid entry, without its password.
    pub fn parse(text: &str) -> Result<Users, String> {
        let mut users = Users::default();
        for (number, pair) in text
            .split(',')
            .map(str::trim)
            .filter(|pair| !pair.is_empty())
            .enumerate()
        {
            match pair.split_once(':') {
                Some((name, password)) if !name.is_empty() && !password.is_empty() => {
                    users.insert(name, password, UserRole::Kafka(Identity::user(name)));
                }
                _ => return Err(format!("user {} is not of the form name:password", number + 1)),
            }
        }
        Ok(users)
    }

    /// Adds users who only read metrics and health, written as for [`Users::parse`]. Every client then has to log in.
    ///
    /// # Errors
    /// The first invalid entry, or a name that the server has already.
    pub fn with_monitors(users: Option<Users>, text: &str) -> Result<Users, String> {
        let mut users = Users::requiring(users, RequiredLogin::Any);
        for (name, monitor) in Users::parse(text)?.by_name.iter() {
            if users.by_name.contains_key(name) {
                return Err(format!(
                    "{name} is also a user with more rights: choose another name"
                ));
            }
            users.insert(name, &monitor.password, UserRole::Monitor);
        }
        Ok(users)
    }

    /// The same users, if any, of a server at which every client has to log in.
    pub fn requiring_login(users: Option<Users>) -> Users {
        Users::requiring(users, RequiredLogin::Any)
    }

    /// Adds the user of a program to those of a server, unless they have its name. Other clients notice nothing: a server
    /// that had no users asks them for no further login. The program acts as the Kafka user `identity`.
    pub fn with_service_user(users: Option<Users>, name: &str, password: &str, identity: Identity) -> Users {
        Users::with_program(users, name, password, UserRole::Kafka(identity))
    }

    /// Like [`Users::with_service_user`], for a program that only reads metrics and health.
    pub fn with_service_monitor(users: Option<Users>, name: &str, password: &str) -> Users {
        Users::with_program(users, name, password, UserRole::Monitor)
    }

    fn with_program(users: Option<Users>, name: &str, password: &str, role: UserRole) -> Users {
        let mut users = Users::requiring(users, RequiredLogin::Nothing);
        if !users.by_name.contains_key(name) {
            users.insert(name, password, role);
        }
        users
    }

    /// The same users, who require at least this of every client.
    fn requiring(users: Option<Users>, least: RequiredLogin) -> Users {
        let required = users.as_ref().map_or(least, |users| users.required.max(least));
        Users {
            required,
            ..users.unwrap_or_default()
        }
    }

    fn insert(&mut self, name: &str, password: &str, role: UserRole) {
        let password = password.to_owned();
        Arc::make_mut(&mut self.by_name).insert(name.to_owned(), PortUser { password, role });
    }

    /// The names of all users.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.by_name.keys().map(String::as_str)
    }

    /// Whether every client has to log in.
    pub(crate) fn requires_login(&self) -> bool {
        self.required > RequiredLogin::Nothing
    }

    /// Whether a client certificate alone is a login.
    pub(crate) fn admits_certificates(&self) -> bool {
        self.required < RequiredLogin::Header
    }

    /// The user that an `Authorization` header authenticates, unless that user only reads metrics and health.
    pub fn check(&self, header: Option<&HeaderValue>) -> Option<User> {
        let (user, role) = self.authenticate(header)?;
        matches!(role, UserRole::Kafka(_)).then_some(user)
    }

    pub(crate) fn authenticate(&self, header: Option<&HeaderValue>) -> Option<(User, &UserRole)> {
        let Credential::Password(name, password) = Credential::from_header(header?)? else {
            return None;
        };
        let known = self.by_name.get(&name)?;
        // Compare in constant time, so that the time reveals nothing about the password.
        let is_right = verify_slices_are_equal(known.password.as_bytes(), password.reveal().as_bytes());
        is_right.is_ok().then(|| (User(name.into()), &known.role))
    }
}

/// Whether a request only reads metrics or health.
pub(crate) fn is_monitoring(head: &Parts) -> bool {
    let first_segment = head.uri.path().split('/').nth(1);
    head.method.is_safe() && matches!(first_segment, Some("metrics" | "health" | "history"))
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    #[test]
    fn only_a_name_with_its_own_password_is_let_in() {
        let users = Users::parse("alice:se:cret, bob:x").unwrap();
        let check = |credentials: &str| {
            let header = format!("Basic {}", STANDARD.encode(credentials));
            users.check(Some(&HeaderValue::from_str(&header).unwrap()))
        };
        assert_eq!(check("alice:se:cret"), Some(User("alice".into())));
        for wrong in ["alice:x", "alice:", "carol:x", "alice", ":se:cret", ""] {
            assert_eq!(check(wrong), None, "{wrong}");
        }
        assert_eq!(users.check(None), None);
        assert_eq!(
            users.check(Some(&HeaderValue::from_static("Bearer YWxpY2U6c2U6Y3JldA=="))),
            None
        );
        assert_eq!(format!("{users:?}"), r#"{"alice", "bob"}"#);
        assert_eq!(
            Users::parse("alice:x,secret").unwrap_err(),
            "user 2 is not of the form name:password"
        );
    }

    #[test]
    fn a_monitor_has_a_name_of_its_own_and_weakens_no_requirement() {
        let ops = || Users::parse("ops:x").ok();
        let refusal = Users::with_monitors(ops(), "ops:y").unwrap_err();
        assert!(refusal.contains("ops is also a user"), "{refusal}");
        assert!(
            !Users::with_monitors(ops(), "eye:y")
                .unwrap()
                .admits_certificates()
        );
        let alone = Users::with_monitors(None, "eye:y").unwrap();
        assert!(alone.requires_login() && alone.admits_certificates());
        assert!(!Users::with_service_monitor(None, "eye", "y").requires_login());
    }
}
