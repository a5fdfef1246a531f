//! [`Address`]: the address of a database, from a JDBC URL or from separate settings.

use crate::ConnectError;

/// The address of a database, and the login.
#[derive(Clone, PartialEq, Eq)]
pub struct Address {
    /// Host name or IP address.
    pub host: String,
    /// The port; 5432 by default.
    pub port: u16,
    /// The database; by default the one named like the user.
    pub database: String,
    /// The role.
    pub user: String,
    /// The password; empty for none.
    pub password: String,
    /// The schema of tables whose name has none (`currentSchema`).
    pub schema: Option<String>,
    /// Whether the connection is encrypted.
    pub encryption: Encryption,
}

impl std::fmt::Debug for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} as {}", self.place(), self.user)
    }
}

impl Address {
    /// Reads `jdbc:postgresql://HOST:PORT/DATABASE?NAME=VALUE&...`. A separate user and password take precedence.
    ///
    /// # Errors
    /// [`ConnectError::Config`] for other databases, and for unsupported options.
    pub fn from_url(url: &str, user: &str, password: &str) -> Result<Address, ConnectError> {
        let rest = url.strip_prefix("jdbc:").unwrap_or(url);
        let rest = ["postgresql:", "postgres:"]
            .iter()
            .find_map(|scheme| rest.strip_prefix(scheme));
        let rest = rest.ok_or_else(|| {
            ConnectError::Config(format!(
                "connection.url: {} is no address of a PostgreSQL database, such as \
                 jdbc:postgresql://HOST:5432/DATABASE; there is no connector for other databases",
                url.split(['?', '@']).next().unwrap_or_default()
            ))
        })?;
        let (place, options) = rest.split_once('?').unwrap_or((rest, ""));
        let (hosts, database) = match place.strip_prefix("//") {
            Some(place) => place.split_once('/').unwrap_or((place, "")),
            None => ("", place),
        };
        if hosts.contains(',') {
            return Err(ConnectError::Config(
                "connection.url: several hosts in one address are not served".to_owned(),
            ));
        }
        let (host, port) = match hosts.rsplit_once(':').filter(|(_, port)| !port.contains(']')) {
            Some((host, port)) => (host, port.parse().map_err(|_| bad_port(port))?),
            None => (hosts, 5432),
        };
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let mut address = Address {
            host: if host.is_empty() { "localhost" } else { host }.to_owned(),
            port,
            database: decoded(database),
            user: user.to_owned(),
            password: password.to_owned(),
            schema: None,
            encryption: Encryption::None,
        };
        let (mut mode, mut authorities) = (String::new(), String::new());
        for option in options.split('&').filter(|option| !option.is_empty()) {
            let (name, value) = option.split_once('=').unwrap_or((option, ""));
            let value = decoded(value);
            match name {
                "user" if address.user.is_empty() => address.user = value,
                "password" if address.password.is_empty() => address.password = value,
                "currentSchema" => address.schema = Some(value),
                "sslmode" => mode = value,
                "ssl" if value != "false" && mode.is_empty() => mode = "verify-full".to_owned(),
                "sslrootcert" => authorities = value,
                "sslcert" | "sslkey" => return Err(unserved_certificate(name)),
                // Options that only affect the Java driver: timeouts, caches, batches.
                _ => {}
            }
        }
        address.encryption = Encryption::of("connection.url: sslmode", &mode, &authorities)?;
        if address.database.is_empty() {
            address.database.clone_from(&address.user);
        }
        Ok(address)
    }

    /// `HOST:PORT/DATABASE`, for messages.
    pub fn place(&self) -> String {
        format!("{}:{}/{}", self.host, self.port, self.database)
    }
}

/// How a connection is encrypted, by PostgreSQL's names for it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Encryption {
    /// Not at all: `disable`, `allow`, `prefer`.
    #[default]
    None,
    /// With any server: `require`.
    Unchecked,
    /// With a server that has a certificate of a trusted authority.
    Checked {
        /// Whether the certificate has to be for the server's name: `verify-full`, and not `verify-ca`.
        name: bool,
        /// The file with the authorities; without one, those of the operating system.
        authorities: Option<String>,
    },
}

impl Encryption {
    /// Reads a mode. With a file of authorities, `require` means `verify-ca`, as for PostgreSQL's own clients.
    ///
    /// # Errors
    /// [`ConnectError::Config`] for an unknown mode.
    pub fn of(setting: &str, mode: &str, authorities: &str) -> Result<Encryption, ConnectError> {
        let authorities = Some(authorities.trim().to_owned()).filter(|file| !file.is_empty());
        Ok(match mode.to_ascii_lowercase().as_str() {
            "" | "disable" | "allow" | "prefer" => Encryption::None,
            "require" if authorities.is_none() => Encryption::Unchecked,
            "require" | "verify-ca" => Encryption::Checked {
                name: false,
                authorities,
            },
            "verify-full" => Encryption::Checked {
                name: true,
                authorities,
            },
            _ => {
                return Err(ConnectError::Config(format!(
                    "{setting}={mode}: one of disable, allow, prefer, require, verify-ca, verify-full is wanted"
                )));
            }
        })
    }
}

fn unserved_certificate(setting: &str) -> ConnectError {
    ConnectError::Config(format!(
        "connection.url: {setting}: logins by certificate are not served yet"
    ))
}

fn bad_port(port: &str) -> ConnectError {
    ConnectError::Config(format!("connection.url: {port} is no port"))
}

/// Decodes `%41` and `+`.
fn decoded(text: &str) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&byte, after)) = rest.split_first() {
        let hex = after.get(..2).and_then(|hex| std::str::from_utf8(hex).ok());
        match (byte, hex.and_then(|hex| u8::from_str_radix(hex, 16).ok())) {
            (b'%', Some(decoded)) => {
                bytes.push(decoded);
                rest = &after[2..];
            }
            (b'+', _) => {
                bytes.push(b' ');
                rest = after;
            }
            _ => {
                bytes.push(byte);
                rest = after;
            }
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(url: &str) -> String {
        let address = Address::from_url(url, "admin", "p").unwrap();
        format!("{address:?} {} {:?}", address.password, address.schema)
    }

    #[test]
    fn jdbc_addresses_are_read_as_the_java_driver_reads_them() {
        for (url, expected) in [
            (
                "jdbc:postgresql://db.example:5433/monapp",
                "db.example:5433/monapp as admin p None",
            ),
            (
                "jdbc:postgresql://db/a%20b?currentSchema=x&user=no",
                "db:5432/a b as admin p Some(\"x\")",
            ),
            (
                "jdbc:postgresql://[::1]/x?sslmode=prefer",
                "::1:5432/x as admin p None",
            ),
            ("jdbc:postgresql:x", "localhost:5432/x as admin p None"),
            ("jdbc:postgresql://db/", "db:5432/admin as admin p None"),
        ] {
            assert_eq!(place(url), expected);
        }
    }

    #[test]
    fn an_encrypted_connection_is_checked_as_the_mode_says() {
        let encryption = |options: &str| {
            let url = format!("jdbc:postgresql://db/x?{options}");
            Address::from_url(&url, "", "").unwrap().encryption
        };
        let checked = |name, file: Option<&str>| Encryption::Checked {
            name,
            authorities: file.map(str::to_owned),
        };
        assert_eq!(encryption("sslmode=prefer"), Encryption::None);
        assert_eq!(encryption("sslmode=require"), Encryption::Unchecked);
        assert_eq!(
            encryption("sslrootcert=/ca.pem&sslmode=require"),
            checked(false, Some("/ca.pem"))
        );
        assert_eq!(encryption("sslmode=verify-ca"), checked(false, None));
        assert_eq!(encryption("ssl=true"), checked(true, None));
        assert_eq!(encryption("ssl=true&sslmode=disable"), Encryption::None);
    }

    #[test]
    fn other_databases_and_what_is_not_served_are_refused_in_words() {
        for (url, part) in [
            ("jdbc:mysql://db/x", "no address of a PostgreSQL database"),
            ("jdbc:postgresql://db/x?sslmode=some", "one of disable"),
            ("jdbc:postgresql://db/x?sslcert=a.pem", "not served"),
            ("jdbc:postgresql://a,b/x", "several hosts"),
            ("jdbc:postgresql://a:b/x", "no port"),
        ] {
            let error = Address::from_url(url, "", "").unwrap_err().to_string();
            assert!(error.contains(part), "{error}");
        }
    }
}
