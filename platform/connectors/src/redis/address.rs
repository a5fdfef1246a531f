//! [`Address`]: where Redis is and how to log in, also from a URI as the Java client Lettuce reads it. Pure.

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::http::{host_and_port, host_port_text, unescaped};
use klamm_security::tls::ServerCheck;

pub(crate) const PORT: u16 = 6379;
const SENTINEL_PORT: u16 = 26379;

/// The kind of deployment that the hosts of an address belong to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Topology {
    /// The first is the server.
    Single,
    /// Sentinels, which know the master with this name.
    Sentinels(String),
    /// Some nodes of a cluster.
    Cluster,
}

/// Where Redis is, and how to log in.
pub(crate) struct Address {
    /// `HOST:PORT` each, at least one.
    pub host_ports: Vec<String>,
    pub topology: Topology,
    /// Empty for the default user.
    pub user: String,
    /// Empty for no login.
    pub password: String,
    /// The login at the sentinels, if they have one of their own.
    pub sentinel_user: String,
    pub sentinel_password: String,
    pub database: usize,
    pub is_encrypted: bool,
    pub check: ServerCheck,
}

impl Address {
    pub(crate) fn from_host_ports(host_ports: Vec<String>) -> Address {
        Address {
            host_ports,
            topology: Topology::Single,
            user: String::new(),
            password: String::new(),
            sentinel_user: String::new(),
            sentinel_password: String::new(),
            database: 0,
            is_encrypted: false,
            check: ServerCheck::AuthorityAndName,
        }
    }

    /// Reads `redis://USER:PASSWORD@HOST:PORT/DATABASE?NAME=VALUE` or `redis-sentinel://HOST,HOST/DATABASE#MASTER`.
    ///
    /// # Errors
    /// [`ConnectError::Config`], which never quotes the URI: it may have a password.
    pub(crate) fn of_uri(uri: &str) -> Result<Address, ConnectError> {
        let invalid = |problem: &str| ConnectError::Config(format!("redis.uri: {problem}"));
        let (scheme, rest) = uri.split_once("://").unwrap_or_default();
        let (is_encrypted, has_sentinels) = match scheme.to_ascii_lowercase().as_str() {
            "redis" => (false, false),
            "rediss" | "redis+ssl" => (true, false),
            "redis-sentinel" => (false, true),
            "rediss-sentinel" => (true, true),
            _ => {
                return Err(invalid(
                    "redis://, rediss://, redis-sentinel:// or rediss-sentinel:// is wanted",
                ));
            }
        };
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = login.split_once(':').unwrap_or(("", login));
        let (rest, mut master) = rest.split_once('#').unwrap_or((rest, ""));
        let (rest, options) = rest.split_once('?').unwrap_or((rest, ""));
        let (hosts, mut database) = rest.split_once('/').unwrap_or((rest, ""));
        let mut address = Address {
            user: unescaped(user),
            password: unescaped(password),
            is_encrypted,
            ..Address::from_host_ports(host_ports(
                "redis.uri",
                hosts,
                if has_sentinels { SENTINEL_PORT } else { PORT },
            )?)
        };
        for option in options.split(['&', ';']).filter(|option| !option.is_empty()) {
            let (name, value) = option.split_once('=').unwrap_or((option, ""));
            match (
                name.to_ascii_lowercase().as_str(),
                value.to_ascii_lowercase().as_str(),
            ) {
                ("database" | "db", _) => database = value,
                ("sentinelmasterid", _) => master = value,
                ("verifypeer", "none") => address.check = ServerCheck::Nothing,
                ("verifypeer", "ca") => address.check = ServerCheck::Authority,
                // The Java connector replaces the timeout by redis.timeout too.
                ("verifypeer", "full") | ("timeout" | "clientname" | "libraryname" | "libraryversion", _) => {
                }
                _ => {
                    return Err(invalid(&format!(
                        "the parameter {name:.40} is unknown or has an invalid value"
                    )));
                }
            }
        }
        if !database.is_empty() {
            address.database = database
                .parse()
                .map_err(|_| invalid("the database is no number"))?;
        }
        match (has_sentinels, master) {
            (true, "") => return Err(invalid("the name of the master is missing after #")),
            (true, master) => address.topology = Topology::Sentinels(unescaped(master)),
            (false, _) => {}
        }
        Ok(address)
    }
}

/// Reads `HOST:PORT,HOST`.
///
/// # Errors
/// [`ConnectError::Config`].
pub(crate) fn host_ports(setting: &str, hosts: &str, default_port: u16) -> Result<Vec<String>, ConnectError> {
    let host_port =
        |host: &str| host_and_port(host.trim(), default_port).map(|(host, port)| host_port_text(&host, port));
    let host_ports: Option<_> = hosts.trim_end_matches(',').split(',').map(host_port).collect();
    host_ports.ok_or_else(|| ConnectError::Config(format!("{setting}: a port is no number below 65536")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_uri_names_login_database_and_servers() {
        let read = |uri| {
            let Address {
                host_ports,
                topology,
                user,
                password,
                database,
                ..
            } = Address::of_uri(uri).ok()?;
            Some(format!(
                "{} {topology:?} {user}/{password} {database}",
                host_ports.join(",")
            ))
        };
        for (uri, expected) in [
            ("redis://h", Some("h:6379 Single / 0")),
            (
                "rediss://a%3Ab:p%40+%2F%@[::1]/2?timeout=5s",
                Some("[::1]:6379 Single a:b/p@+/% 2"),
            ),
            ("redis://secret@h:1?database=3", Some("h:1 Single /secret 3")),
            (
                "redis-sentinel://:p@a,b:2/1#main",
                Some("a:26379,b:2 Sentinels(\"main\") /p 1"),
            ),
            ("redis-sentinel://a", None),
            ("redis-socket:///run/redis", None),
            ("redis://h:x", None),
            ("redis://h/x", None),
            ("redis://h?ssl=true", None),
        ] {
            assert_eq!(read(uri).as_deref(), expected, "{uri}");
        }
    }
}
