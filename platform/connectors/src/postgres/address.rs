//! [`Address`]: the address of a database, from a JDBC URL or from separate settings.

use std::time::Duration;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::http::{host_and_port, host_port_text, unescaped};
use klamm_connect_runtime::tls::ClientIdentity;

/// Parameters of the JDBC driver that change no result here: its caches, buffers, logs and ways to send statements,
/// and options of logins that are refused if a server asks for them. Keepalive is always on, and text is always
/// converted to the type of its column.
const WITHOUT_EFFECT: &str = "adaptiveFetch adaptiveFetchMaximum adaptiveFetchMinimum allowEncodingChanges \
    assumeMinServerVersion autosave binaryTransfer binaryTransferDisable binaryTransferEnable cancelSignalTimeout \
    cleanupSavepoints databaseMetadataCacheFields databaseMetadataCacheFieldsMiB defaultRowFetchSize \
    disableColumnSanitiser escapeSyntaxCallMode groupStartupParameters gsslib gssResponseTimeout gssUseDefaultCreds \
    hideUnprivilegedObjects hostRecheckSeconds jaasApplicationName jaasLogin kerberosServerName loadBalanceHosts \
    loggerFile loggerLevel logUnclosedConnections maxResultBuffer maxSendBufferSize preferQueryMode \
    preparedStatementCacheQueries preparedStatementCacheSizeMiB prepareThreshold protocolVersion \
    quoteReturningIdentifiers readOnlyMode receiveBufferSize reWriteBatchedInserts sendBufferSize socketFactoryArg \
    sslfactoryarg sslResponseTimeout sspiServiceClass stringtype tcpKeepAlive tcpNoDelay unknownLength useSpnego \
    xmlFactoryFactory";

/// Parameters that are refused, except with these values, and what to do instead.
const REFUSED: &[(&str, &[&str], &str)] = &[
    (
        "authenticationPluginClassName",
        &[],
        "log in with a password or a certificate",
    ),
    (
        "channelBinding",
        &["disable", "prefer"],
        "check the server with sslmode=verify-full",
    ),
    (
        "gssEncMode",
        &["disable", "allow", "prefer"],
        "encrypt with sslmode",
    ),
    ("localSocketAddress", &[], "choose the interface by a route"),
    (
        "logServerErrorDetail",
        &["true"],
        "errors always have the server's details",
    ),
    ("PGDBNAME", &[], "name the database in the URL's path"),
    ("PGHOST", &[], "name the host after //"),
    ("PGPORT", &[], "name the port after the host"),
    (
        "replication",
        &["false"],
        "capture changes with PostgresConnector",
    ),
    ("requireAuth", &[], "check the server with sslmode=verify-full"),
    ("service", &[], "put the service's parameters into the URL"),
    (
        "socketFactory",
        &[],
        "connect through a proxy that listens on a port",
    ),
    ("sslAlias", &[], "give sslkey a file with one key"),
    (
        "sslfactory",
        &["org.postgresql.ssl.LibPQFactory"],
        "use sslmode, sslrootcert, sslcert and sslkey",
    ),
    ("sslhostnameverifier", &[], "use sslmode=verify-full or verify-ca"),
    ("sslNegotiation", &["postgres"], "leave it out"),
    ("sslpasswordcallback", &[], "use sslpassword"),
];

/// Decides whether a refused parameter is an error.
type OnUnsupported = fn(ConnectError) -> Result<(), ConnectError>;

/// The address of a database, and the login.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Address {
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
    /// The client's certificate.
    pub identity: Option<ClientIdentity>,
    /// The hosts and ports to try after the first.
    pub others: Vec<(String, u16)>,
    /// Which of the hosts are accepted.
    pub target_server: TargetServerType,
    /// The session's name in `pg_stat_activity`.
    pub application: String,
    /// Arguments for the server's process, such as `-c statement_timeout=5s`.
    pub options: Option<String>,
    /// Whether transactions are read-only.
    pub is_read_only: bool,
    /// Whether a pooler may give each transaction another session.
    pub may_be_pooled: bool,
    /// The time limit for connecting to one host and logging in.
    pub login_timeout: Duration,
    /// How long the server may stay silent while a response is due; `None` for no limit.
    pub response_timeout: Option<Duration>,
}

impl Default for Address {
    fn default() -> Address {
        Address {
            host: "localhost".to_owned(),
            port: 5432,
            database: String::new(),
            user: String::new(),
            password: String::new(),
            schema: None,
            encryption: Encryption::default(),
            identity: None,
            others: Vec::new(),
            target_server: TargetServerType::Any,
            application: "klamm".to_owned(),
            options: None,
            is_read_only: false,
            may_be_pooled: false,
            login_timeout: Duration::from_secs(10),
            response_timeout: Some(Duration::from_secs(600)),
        }
    }
}

/// `targetServerType`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TargetServerType {
    /// The first host that responds.
    Any,
    /// A host with this role, and no other.
    Only { standby: bool },
    /// A host with this role, otherwise any.
    Prefer { standby: bool },
}

impl std::fmt::Debug for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} as {}", self.location(), self.user)
    }
}

impl Address {
    /// Reads `jdbc:postgresql://HOST:PORT/DATABASE?NAME=VALUE&...`. A separate user and password take precedence.
    ///
    /// # Errors
    /// [`ConnectError::Config`] for other databases, and for unsupported options.
    pub(crate) fn from_url(url: &str, user: &str, password: &str) -> Result<Address, ConnectError> {
        Address::read(url, user, password, Err)
    }

    /// As [`Address::from_url`], but goes on without an unsupported option. A connector that is stored with one keeps
    /// running, and its status names the option.
    ///
    /// # Errors
    /// [`ConnectError::Config`] for other databases, and for invalid values.
    pub(crate) fn of_stored_url(url: &str, user: &str, password: &str) -> Result<Address, ConnectError> {
        Address::read(url, user, password, |unsupported| {
            tracing::warn!("{unsupported}");
            Ok(())
        })
    }

    fn read(
        url: &str,
        user: &str,
        password: &str,
        on_unsupported: OnUnsupported,
    ) -> Result<Address, ConnectError> {
        let rest = url.strip_prefix("jdbc:").unwrap_or(url);
        let rest = ["postgresql:", "postgres:"]
            .iter()
            .find_map(|scheme| rest.strip_prefix(scheme));
        let rest = rest.ok_or_else(|| {
            ConnectError::Config(format!(
                "connection.url: {} is no address of PostgreSQL, MySQL or MariaDB, such as \
                 jdbc:postgresql://HOST:5432/DATABASE; for other databases, run Kafka Connect itself, which \
                 works with Klamm's brokers",
                url.splitn(3, ':').take(2).collect::<Vec<_>>().join(":")
            ))
        })?;
        let (location, options) = rest.split_once('?').unwrap_or((rest, ""));
        let (hosts, database) = match location.strip_prefix("//") {
            Some(location) => location.split_once('/').unwrap_or((location, "")),
            None => ("", location),
        };
        if hosts.contains('@') {
            return Err(invalid(
                "a login belongs into connection.user and connection.password",
            ));
        }
        let hosts = hosts.split(',').map(|host| {
            host_and_port(host, 5432).ok_or_else(|| invalid(&format!("{host} has no port after its colon")))
        });
        let mut others = hosts.collect::<Result<Vec<_>, _>>()?;
        let (host, port) = others.remove(0);
        let mut address = Address {
            host,
            port,
            others,
            database: decoded(database),
            user: user.to_owned(),
            password: password.to_owned(),
            may_be_pooled: true,
            ..Address::default()
        };
        let options = options.split('&').filter(|option| !option.is_empty());
        let options = options.map(|option| option.split_once('=').unwrap_or((option, "")));
        address.read_parameters(
            options.map(|(name, value)| (name, decoded(value))),
            on_unsupported,
        )?;
        if address.database.is_empty() {
            address.database.clone_from(&address.user);
        }
        Ok(address)
    }

    /// Applies parameters of PostgreSQL's JDBC driver.
    fn read_parameters<'a>(
        &mut self,
        parameters: impl Iterator<Item = (&'a str, String)>,
        on_unsupported: OnUnsupported,
    ) -> Result<(), ConnectError> {
        let [
            mut mode,
            mut authorities,
            mut certificate,
            mut key,
            mut key_password,
        ] = [const { String::new() }; 5];
        let (mut has_ssl, mut trusts_any, mut login_limits) = (false, false, Vec::new());
        for (name, value) in parameters {
            let seconds = || match value.parse::<u32>() {
                Ok(seconds) => Ok((seconds > 0).then(|| Duration::from_secs(seconds.into()))),
                Err(_) => Err(invalid(&format!("{name}={value}: a number of seconds is wanted"))),
            };
            match name {
                "user" if self.user.is_empty() => self.user = value,
                "password" if self.password.is_empty() => self.password = value,
                "user" | "password" => {}
                "ApplicationName" => self.application = value,
                "currentSchema" => self.schema = Some(value).filter(|schema| !schema.trim().is_empty()),
                "options" => self.options = Some(value),
                "readOnly" => self.is_read_only = value.eq_ignore_ascii_case("true"),
                "targetServerType" => self.target_server = TargetServerType::parse(&value)?,
                "connectTimeout" | "loginTimeout" => login_limits.extend(seconds()?),
                "socketTimeout" => self.response_timeout = seconds()?,
                "ssl" => has_ssl = !value.eq_ignore_ascii_case("false"),
                "sslmode" => mode = value,
                "sslfactory" if value == "org.postgresql.ssl.NonValidatingFactory" => trusts_any = true,
                "sslrootcert" => authorities = value,
                "sslcert" => certificate = value,
                "sslkey" => key = value,
                "sslpassword" => key_password = value,
                _ => check_supported(name, &value).or_else(on_unsupported)?,
            }
        }
        if has_ssl && mode.is_empty() {
            mode = if trusts_any { "require" } else { "verify-full" }.to_owned();
        }
        self.encryption = Encryption::parse("connection.url: sslmode", &mode, &authorities)?;
        self.identity = ClientIdentity::from_files(&certificate, &key, &key_password);
        self.login_timeout = login_limits.into_iter().max().unwrap_or(self.login_timeout);
        Ok(())
    }

    /// `HOST:PORT` of each host, in order.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = String> {
        let others = self.others.iter().map(|(host, port)| host_port_text(host, port));
        std::iter::once(host_port_text(&self.host, self.port)).chain(others)
    }

    /// `HOST:PORT/DATABASE`, for messages.
    pub(crate) fn location(&self) -> String {
        format!("{}:{}/{}", self.host, self.port, self.database)
    }
}

/// How a connection is encrypted, by PostgreSQL's names for it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Encryption {
    /// Not at all: `disable`.
    None,
    /// If the server refuses a connection without it: `allow`.
    Allowed,
    /// If the server takes it: `prefer`.
    #[default]
    Preferred,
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
    pub(crate) fn parse(setting: &str, mode: &str, authorities: &str) -> Result<Encryption, ConnectError> {
        let authorities = Some(authorities.trim().to_owned()).filter(|file| !file.is_empty());
        Ok(match mode.to_ascii_lowercase().as_str() {
            "disable" => Encryption::None,
            "allow" => Encryption::Allowed,
            "" | "prefer" => Encryption::Preferred,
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

impl TargetServerType {
    fn parse(name: &str) -> Result<TargetServerType, ConnectError> {
        Ok(match name {
            "any" => TargetServerType::Any,
            "primary" | "master" => TargetServerType::Only { standby: false },
            "secondary" | "slave" => TargetServerType::Only { standby: true },
            "preferPrimary" => TargetServerType::Prefer { standby: false },
            "preferSecondary" | "preferSlave" => TargetServerType::Prefer { standby: true },
            _ => {
                let target_server = "any, primary, secondary, preferPrimary or preferSecondary is wanted";
                return Err(invalid(&format!("targetServerType={name}: {target_server}")));
            }
        })
    }
}

/// The driver skips names that it does not know, and URLs often have those of other drivers.
fn check_supported(name: &str, value: &str) -> Result<(), ConnectError> {
    match REFUSED.iter().find(|(refused, ..)| *refused == name) {
        Some((_, usual, _))
            if value.is_empty() || usual.iter().any(|usual| usual.eq_ignore_ascii_case(value)) => {}
        Some((.., instead)) => return Err(invalid(&format!("{name}={value} is not supported; {instead}"))),
        None if WITHOUT_EFFECT.split(' ').any(|known| known == name) => {}
        None => tracing::warn!("connection.url: PostgreSQL's JDBC driver has no parameter {name}"),
    }
    Ok(())
}

fn invalid(problem: &str) -> ConnectError {
    ConnectError::Config(format!("connection.url: {problem}"))
}

/// Decodes `%41` and `+`.
fn decoded(text: &str) -> String {
    unescaped(&text.replace('+', " "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn location(url: &str) -> String {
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
            assert_eq!(location(url), expected);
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
        assert_eq!(encryption(""), Encryption::Preferred);
        assert_eq!(encryption("sslmode=allow"), Encryption::Allowed);
        assert_eq!(
            encryption("ssl=true&sslfactory=org.postgresql.ssl.NonValidatingFactory"),
            Encryption::Unchecked
        );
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
    fn other_databases_and_what_is_not_supported_are_refused_in_words() {
        for (url, part) in [
            ("jdbc:db2://db/x", "no address of PostgreSQL"),
            ("jdbc:postgresql://db/x?sslmode=some", "one of disable"),
            (
                "jdbc:sqlserver://db;password=secret",
                "jdbc:sqlserver is no address",
            ),
            (
                "jdbc:postgresql://db/x?socketFactory=a.B",
                "socketFactory=a.B is not supported",
            ),
            ("jdbc:postgresql://db/x?channelBinding=require", "not supported"),
            ("jdbc:postgresql://db/x?socketTimeout=3s", "number of seconds"),
            ("jdbc:postgresql://me:secret@db/x", "connection.user"),
            ("jdbc:postgresql://a:b/x", "no port"),
        ] {
            let error = Address::from_url(url, "", "").unwrap_err().to_string();
            assert!(error.contains(part) && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn a_stored_url_with_a_refused_parameter_still_names_its_database() {
        let url = "jdbc:postgresql://db/x?channelBinding=require&sslmode=require";
        let address = Address::of_stored_url(url, "", "").unwrap();
        assert_eq!(
            (&*address.location(), address.encryption),
            ("db:5432/x", Encryption::Unchecked)
        );
    }

    #[test]
    fn a_url_names_hosts_deadlines_and_a_certificate() {
        let url = "jdbc:postgresql://a,[::1]:6/x?targetServerType=primary&socketTimeout=3&connectTimeout=20\
                   &sslcert=c.pem&sslkey=k.pk8&tcpKeepAlive=true&channelBinding=prefer&useSSL=false";
        let address = Address::from_url(url, "", "").unwrap();
        assert_eq!(address.hosts().collect::<Vec<_>>(), ["a:5432", "[::1]:6"]);
        assert_eq!(address.target_server, TargetServerType::Only { standby: false });
        assert_eq!(address.response_timeout, Some(Duration::from_secs(3)));
        assert_eq!(address.login_timeout, Duration::from_secs(20));
        assert!(address.identity == ClientIdentity::from_files("c.pem", "k.pk8", ""));
    }
}
