//! [`Address`]: the address of a server, from a JDBC URL or from Debezium's settings.
//!
//! Both carry parameters of a JDBC driver. Those of Connector/J and of MariaDB's driver are read for either scheme.

use std::time::Duration;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::http::{host_and_port, host_port_text, unescaped};
use klamm_connect_runtime::settings::RawConfig;
use klamm_connect_runtime::tls::ClientIdentity;

/// Parameters that change no result here: the drivers' caches, buffers, logs, pools and ways to send statements.
/// Sessions always speak UTF-8, reconnect, stream their results, refuse cut values, and never send local files.
const WITHOUT_EFFECT: &str = "allowLoadLocalInfile allowLocalInfile allowMultiQueries allowUrlInLocalInfile \
    alwaysSendSetIsolation autoDeserialize autoReconnect autoReconnectForPools autocommit cacheCallableStmts \
    cachePrepStmts cacheResultSetMetadata cacheServerConfiguration callableStmtCacheSize characterEncoding \
    characterSetResults clientCertificateKeyStoreType connectionAttributes connectionCollation databaseTerm \
    defaultAuthenticationPlugin defaultFetchSize dumpQueriesOnException elideSetAutoCommits failOverReadOnly \
    forceConnectionTimeZoneToSession initialTimeout interactiveClient jdbcCompliantTruncation keyStoreType logger \
    logSlowQueries maintainTimeStats maxAllowedPacket maxReconnects netTimeoutForStreamingResults \
    nullCatalogMeansCurrent nullDatabaseMeansCurrent nullNamePatternMatchesAll permitMysqlScheme prepStmtCacheSize \
    prepStmtCacheSqlLimit preserveInstants profileSQL rewriteBatchedStatements tcpKeepAlive tcpNoDelay tcpRcvBuf \
    tcpSndBuf trustCertificateKeyStoreType trustStoreType useAffectedRows useBulkStmts useCompression useCursorFetch \
    useInformationSchema useJDBCCompliantTimezoneShift useLegacyDatetimeCode useLocalSessionState \
    tinyInt1isBit useLocalTransactionState useOldAliasMetadataBehavior useServerPrepStmts useTimezone useUnicode";

/// Parameters that are refused unless they are empty or false, and what to do instead.
const REFUSED: &[(&str, &str)] = &[
    (
        "authenticationPlugins credentialType password1 password2 password3 servicePrincipalName",
        "log in with one password",
    ),
    (
        "socketFactory socksProxyHost localSocket pipe dnsSrv",
        "connect to a host and a port, or through a proxy that listens on one",
    ),
    ("localSocketAddress", "choose the interface by a route"),
    (
        "connectionLifecycleInterceptors exceptionInterceptors propertiesTransform queryInterceptors",
        "Java classes are not loaded",
    ),
    ("initSql", "use sessionVariables"),
    (
        "noDatetimeStringSync padCharsWithSpace",
        "values are copied as they are",
    ),
];

/// Parameters that name the protocols of TLS. They are supported if they allow both that are spoken, or only the older.
const TLS_VERSIONS: [&str; 3] = ["tlsVersions", "enabledTLSProtocols", "enabledSslProtocolSuites"];

/// Parameters that ask for TLS. Other clients spell them `sslmode` or `ssl-mode`, and none may be skipped.
const TLS_SWITCHES: [&str; 5] = [
    "sslMode",
    "useSSL",
    "requireSSL",
    "ssl",
    "verifyServerCertificate",
];

/// The address of a server, and the login.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Address {
    /// Hosts and ports, in the order in which they are tried.
    pub hosts: Vec<(String, u16)>,
    /// The database of tables whose name has none; may be empty.
    pub database: String,
    /// Whether a missing database is created.
    pub creates_database: bool,
    pub user: String,
    /// The password; empty for none.
    pub password: String,
    /// Whether the connection is encrypted.
    pub encryption: Encryption,
    /// The file with the authorities; without one, those of the operating system.
    pub trust_store: Option<String>,
    /// Its password; empty for none.
    pub trust_store_password: String,
    /// The client's certificate.
    pub identity: Option<ClientIdentity>,
    /// The file with the server's public RSA key, for logins without TLS.
    pub server_key: Option<String>,
    /// Whether a server may name that key itself.
    pub allows_key_retrieval: bool,
    /// Assignments that each session starts with (`sessionVariables`).
    pub variables: Option<String>,
    /// `connectionTimeZone` or `serverTimezone`, as given.
    pub time_zone: Option<String>,
    /// What a date of zeros is read as.
    pub zero_dates: ZeroDates,
    /// Whether YEAR is read as a date (`yearIsDateType`).
    pub year_is_date: bool,
    /// The time limit for connecting to one host and logging in.
    pub login_timeout: Duration,
    /// How long the server may stay silent while a response is due; `None` for no limit.
    pub response_timeout: Option<Duration>,
}

/// `sslMode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encryption {
    /// No TLS.
    Disabled,
    /// TLS if the server has it.
    Preferred,
    /// TLS with any server.
    Required,
    /// TLS with a server that has a certificate of a trusted authority.
    VerifyCa,
    /// The certificate has to be for the server's name too.
    VerifyIdentity,
}

/// `zeroDateTimeBehavior`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ZeroDates {
    /// An error.
    Refused,
    /// Null.
    Null,
    /// The first day of the year 1.
    Rounded,
}

impl Default for Address {
    fn default() -> Address {
        Address {
            hosts: vec![("localhost".to_owned(), 3306)],
            database: String::new(),
            creates_database: false,
            user: String::new(),
            password: String::new(),
            encryption: Encryption::Preferred,
            trust_store: None,
            trust_store_password: String::new(),
            identity: None,
            server_key: None,
            allows_key_retrieval: false,
            variables: None,
            time_zone: None,
            zero_dates: ZeroDates::Refused,
            year_is_date: true,
            login_timeout: Duration::from_secs(30),
            response_timeout: Some(Duration::from_secs(600)),
        }
    }
}

impl std::fmt::Debug for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} as {}", self.location(), self.user)
    }
}

impl Address {
    /// Whether a URL is for MySQL or MariaDB.
    pub(crate) fn is_for(url: &str) -> bool {
        scheme(url).is_some()
    }

    /// Reads `jdbc:mysql://HOST:PORT/DATABASE?NAME=VALUE&...`, or `jdbc:mariadb:`. A separate user and password take
    /// precedence.
    ///
    /// # Errors
    /// [`ConnectError::Config`] for invalid values, and for unsupported parameters.
    pub(crate) fn from_url(url: &str, user: &str, password: &str) -> Result<Address, ConnectError> {
        let invalid = |problem: String| ConnectError::Config(format!("connection.url: {problem}"));
        let (is_mariadb, rest) = scheme(url).unwrap_or_default();
        // MariaDB's driver has names for what Connector/J does with several hosts: it tries them in order.
        let location = ["//", "sequential://", "failover://"]
            .iter()
            .find_map(|start| rest.strip_prefix(start));
        let form = "jdbc:mysql://HOST:3306/DATABASE is wanted, with commas between several hosts";
        let location = location.ok_or_else(|| invalid(form.to_owned()))?;
        let (location, parameters) = location.split_once('?').unwrap_or((location, ""));
        let (hosts, database) = location.split_once('/').unwrap_or((location, ""));
        // Messages name the database, and this would be a list of parameters, perhaps with a password.
        if database.contains('=') && database.contains([';', '&']) {
            return Err(invalid("parameters follow a ?, with & between them".to_owned()));
        }
        let (login, hosts) = hosts.rsplit_once('@').unwrap_or(("", hosts));
        let (url_user, url_password) = login.split_once(':').unwrap_or((login, ""));
        let hosts = hosts
            .split(',')
            .map(|host| host_and_port(host, 3306).filter(|_| !host.contains(['(', '='])));
        let or = |value: &str, other| {
            if value.is_empty() {
                unescaped(other)
            } else {
                value.to_owned()
            }
        };
        let mut address = Address {
            hosts: hosts
                .collect::<Option<_>>()
                .ok_or_else(|| invalid(form.to_owned()))?,
            database: unescaped(database),
            user: or(user, url_user),
            password: or(password, url_password),
            ..Address::default()
        };
        let parameters = parameters.split('&').filter(|parameter| !parameter.is_empty());
        let parameters = parameters.map(|parameter| parameter.split_once('=').unwrap_or((parameter, "")));
        let parameters = parameters.map(|(name, value)| (name, unescaped(value))).collect();
        for name in address.read_parameters(parameters, is_mariadb).map_err(invalid)? {
            tracing::warn!("connection.url: the parameter {name} is unknown, and has no effect");
        }
        Ok(address)
    }

    /// Reads Debezium's settings: `database.hostname`, `.port`, `.user`, `.password`, `.query.timeout.ms` and `.ssl.*`,
    /// `connect.timeout.ms`, and the driver's parameters behind `database.` or `driver.`. Skips other names.
    ///
    /// # Errors
    /// [`ConnectError::Config`] for invalid values, and for unsupported parameters.
    pub(crate) fn from_settings(raw_config: &RawConfig) -> Result<Address, ConnectError> {
        let text = |name: &str| raw_config.get(name).map_or("", |value| value.trim());
        let port = Some(text("database.port"))
            .filter(|port| !port.is_empty())
            .unwrap_or("3306");
        let port = port
            .parse()
            .map_err(|_| ConnectError::Config(format!("database.port={port} is no port")))?;
        let host = text("database.hostname").trim_matches(['[', ']']);
        let mut address = Address {
            hosts: vec![(host.to_owned(), port)],
            ..Address::default()
        };
        let parameters = raw_config.iter().filter_map(|(name, value)| {
            let name = match name.as_str() {
                "connect.timeout.ms" => "connectTimeout",
                "database.query.timeout.ms" => "socketTimeout",
                "database.ssl.mode" => "sslMode",
                "database.ssl.keystore" => "keyStore",
                "database.ssl.keystore.password" => "keyStorePassword",
                "database.ssl.truststore" => "trustStore",
                "database.ssl.truststore.password" => "trustStorePassword",
                name => name
                    .strip_prefix("database.")
                    .or_else(|| name.strip_prefix("driver."))?,
            };
            Some((name, value.trim().to_owned()))
        });
        let is_mariadb = text("connector.class").contains("MariaDb");
        address
            .read_parameters(parameters.collect(), is_mariadb)
            .map_err(ConnectError::Config)?;
        Ok(address)
    }

    /// Whether a driver's parameter is supported, without effect, or refused.
    pub(crate) fn knows(parameter: &str) -> bool {
        let unknown = Address::default().read_parameters(vec![(parameter, String::new())], false);
        unknown.unwrap_or_default().is_empty()
    }

    /// Applies a driver's parameters, and returns the unknown names: the drivers skip those.
    fn read_parameters<'a>(
        &mut self,
        parameters: Vec<(&'a str, String)>,
        is_mariadb: bool,
    ) -> Result<Vec<&'a str>, String> {
        let [mut mode, mut key, mut key_password] = [const { String::new() }; 3];
        let (mut has_ssl, mut requires, mut verifies, mut verifies_name) = (None, false, None, true);
        let mut unknown = Vec::new();
        for (name, value) in parameters {
            let flag = || match value.to_ascii_lowercase().as_str() {
                "true" | "yes" | "1" | "" => Ok(true),
                "false" | "no" | "0" => Ok(false),
                _ => Err(format!("{name}={value}: true or false is wanted")),
            };
            let millis = || match value.parse::<u32>() {
                Ok(millis) => Ok((millis > 0).then(|| Duration::from_millis(millis.into()))),
                Err(_) => Err(format!("{name}={value}: a number of milliseconds is wanted")),
            };
            let text = || Some(value.clone()).filter(|value| !value.is_empty());
            let file = || {
                text().map(|url| {
                    url.strip_prefix("file://")
                        .or(url.strip_prefix("file:"))
                        .unwrap_or(&url)
                        .to_owned()
                })
            };
            let plain = name.replace(['-', '_'], "");
            let switch = TLS_SWITCHES
                .into_iter()
                .find(|switch| switch.eq_ignore_ascii_case(&plain));
            match switch.unwrap_or(name) {
                "user" if self.user.is_empty() => self.user = value,
                "password" if self.password.is_empty() => self.password = value,
                "user" | "password" => {}
                "createDatabaseIfNotExist" => self.creates_database = flag()?,
                "sessionVariables" => self.variables = text(),
                "connectionTimeZone" | "serverTimezone" | "timezone" => self.time_zone = text(),
                "zeroDateTimeBehavior" => self.zero_dates = ZeroDates::parse(&value)?,
                "yearIsDateType" => self.year_is_date = flag()?,
                "connectTimeout" => self.login_timeout = millis()?.unwrap_or(self.login_timeout),
                "socketTimeout" => self.response_timeout = millis()?,
                "allowPublicKeyRetrieval" => self.allows_key_retrieval = flag()?,
                "serverRSAPublicKeyFile" | "serverRsaPublicKeyFile" => self.server_key = file(),
                "sslMode" => mode = value,
                "useSSL" => has_ssl = Some(flag()?),
                "requireSSL" | "ssl" => requires = flag()?,
                "verifyServerCertificate" => verifies = Some(flag()?),
                "trustServerCertificate" => verifies = Some(!flag()?),
                "disableSslHostnameVerification" => verifies_name = !flag()?,
                "trustCertificateKeyStoreUrl" | "trustStore" | "serverSslCert" => self.trust_store = file(),
                "trustCertificateKeyStorePassword" | "trustStorePassword" => {
                    self.trust_store_password = value
                }
                "clientCertificateKeyStoreUrl" | "keyStore" => key = file().unwrap_or_default(),
                "clientCertificateKeyStorePassword" | "keyStorePassword" => key_password = value,
                _ if TLS_VERSIONS.contains(&name) && value.contains("TLSv1.2") => {}
                _ if TLS_VERSIONS.contains(&name) => {
                    return Err(format!(
                        "{name}={value} is not supported; TLS 1.2 and 1.3 are spoken, and the server's tls_version can restrict them"
                    ));
                }
                _ => match REFUSED.iter().find(|(names, _)| has(names, name)) {
                    Some(_) if value.is_empty() || flag() == Ok(false) => {}
                    Some((_, instead)) => return Err(format!("{name} is not supported; {instead}")),
                    None if has(WITHOUT_EFFECT, name) => {}
                    None => unknown.push(name),
                },
            }
        }
        self.identity = ClientIdentity::from_files("", &key, &key_password);
        self.encryption = match mode.to_ascii_lowercase().replace('-', "_").as_str() {
            "disabled" | "disable" | "false" => Encryption::Disabled,
            "preferred" | "prefer" => Encryption::Preferred,
            "required" | "require" | "trust" => Encryption::Required,
            "verify_ca" => Encryption::VerifyCa,
            "verify_identity" | "verify_full" | "true" => Encryption::VerifyIdentity,
            // The parameters from before `sslMode`. With `useSSL`, MariaDB's driver verifies, and Connector/J does not.
            "" => match (has_ssl, is_mariadb, verifies) {
                (Some(false), ..) => Encryption::Disabled,
                (Some(true), true, Some(false)) => Encryption::Required,
                (Some(true), true, _) if verifies_name => Encryption::VerifyIdentity,
                (Some(true), true, _) | (_, false, Some(true)) => Encryption::VerifyCa,
                (.., Some(true)) if requires => Encryption::VerifyCa,
                _ if requires => Encryption::Required,
                _ => Encryption::Preferred,
            },
            _ => {
                let wanted = "disabled, preferred, required, verify_ca or verify_identity is wanted";
                return Err(format!("the SSL mode is {mode}: {wanted}"));
            }
        };
        Ok(unknown)
    }

    /// `HOST:PORT` of each host, in order.
    pub(crate) fn host_ports(&self) -> impl Iterator<Item = String> {
        self.hosts.iter().map(|(host, port)| host_port_text(host, port))
    }

    /// `HOST:PORT/DATABASE`, for messages.
    pub(crate) fn location(&self) -> String {
        let location = format!(
            "{}/{}",
            self.host_ports().next().unwrap_or_default(),
            self.database
        );
        location.trim_end_matches('/').to_owned()
    }
}

impl ZeroDates {
    fn parse(name: &str) -> Result<ZeroDates, String> {
        match name.to_ascii_lowercase().replace('_', "").as_str() {
            "exception" => Ok(ZeroDates::Refused),
            "converttonull" => Ok(ZeroDates::Null),
            "round" => Ok(ZeroDates::Rounded),
            _ => Err(format!(
                "zeroDateTimeBehavior={name}: EXCEPTION, CONVERT_TO_NULL or ROUND is wanted"
            )),
        }
    }
}

/// Whether a URL is for MariaDB's driver, and what follows its scheme.
fn scheme(url: &str) -> Option<(bool, &str)> {
    let (scheme, rest) = url.strip_prefix("jdbc:").unwrap_or(url).split_once(':')?;
    matches!(scheme, "mysql" | "mariadb").then_some((scheme == "mariadb", rest))
}

fn has(names: &str, name: &str) -> bool {
    names.split(' ').any(|known| known == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_read_as_the_drivers_read_them() {
        for (url, expected) in [
            (
                "jdbc:mysql://db:3307/a%20b?user=u&password=p%26",
                "db:3307/a b as u p&",
            ),
            ("jdbc:mariadb://[::1]", "[::1]:3306 as  "),
            ("jdbc:mariadb:sequential://a,b:1/x", "a:3306/x as  "),
            (
                "jdbc:mysql://u:p@db/x?useUnicode=true&serverTimezone=UTC",
                "db:3306/x as u p",
            ),
        ] {
            let address = Address::from_url(url, "", "").unwrap();
            assert_eq!(format!("{address:?} {}", address.password), expected);
        }
    }

    #[test]
    fn each_driver_has_its_own_words_for_tls() {
        for (url, expected) in [
            ("mysql://db", Encryption::Preferred),
            (
                "mysql://db?useSSL=false&verifyServerCertificate=true",
                Encryption::Disabled,
            ),
            ("mysql://db?useSSL=true&requireSSL=true", Encryption::Required),
            ("mysql://db?verifyServerCertificate=true", Encryption::VerifyCa),
            (
                "mysql://db?useSSL=false&sslMode=VERIFY_IDENTITY",
                Encryption::VerifyIdentity,
            ),
            ("mariadb://db?useSsl=true", Encryption::VerifyIdentity),
            (
                "mariadb://db?useSsl=true&trustServerCertificate=true",
                Encryption::Required,
            ),
            ("mariadb://db?sslMode=verify-ca", Encryption::VerifyCa),
            ("mariadb://db?sslmode=verify-full", Encryption::VerifyIdentity),
            (
                "mariadb://db?requireSSL=true&verifyServerCertificate=true",
                Encryption::VerifyCa,
            ),
            ("mysql://db?ssl-mode=REQUIRED", Encryption::Required),
            ("mysql://db?ssl=true", Encryption::Required),
        ] {
            assert_eq!(
                Address::from_url(url, "", "").unwrap().encryption,
                expected,
                "{url}"
            );
        }
    }

    #[test]
    fn what_is_not_supported_is_refused_by_name_and_without_the_password() {
        for (url, part) in [
            ("jdbc:mysql:loadbalance://u:secret@a,b/x", "HOST:3306"),
            ("jdbc:mysql://address=(host=a)(password=secret)/x", "HOST:3306"),
            ("jdbc:mysql://db/x?password2=secret", "password2 is not supported"),
            ("jdbc:mysql://db/x?sslMode=some", "verify_ca"),
            ("jdbc:mysql://db/x;user=u;password=secret", "follow a ?"),
            ("jdbc:mysql://db/x?socketTimeout=3s", "milliseconds"),
        ] {
            let error = Address::from_url(url, "", "").unwrap_err().to_string();
            assert!(error.contains(part) && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn debeziums_settings_carry_the_drivers_parameters() {
        let raw_config = "database.hostname=db database.user=u database.ssl.mode=verify_ca database.ssl.truststore=/t.jks \
                     database.allowPublicKeyRetrieval=true driver.connectionTimeZone=UTC database.server.id=1";
        let raw_config = raw_config.split(' ').filter_map(|pair| pair.split_once('='));
        let address =
            Address::from_settings(&raw_config.map(|(a, b)| (a.into(), b.into())).collect()).unwrap();
        assert_eq!(format!("{address:?}"), "db:3306 as u");
        assert_eq!(
            (address.encryption, address.allows_key_retrieval),
            (Encryption::VerifyCa, true)
        );
        assert_eq!(
            (address.trust_store.unwrap(), address.time_zone.unwrap()),
            ("/t.jks".into(), "UTC".into())
        );
        assert!(Address::knows("useSSL") && Address::knows("socketTimeout") && !Address::knows("useSSH"));
    }
}
