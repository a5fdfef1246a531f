//! The databases behind `connection.url`, and how their SQL differs, for polling and for the sinks. Pure.

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::names::{ConfigFinding, SupportLevel};
use klamm_connect_runtime::settings::RawConfig;
use klamm_formats::postgres_time::instant_text;

use crate::{mysql, postgres};

/// The values of `dialect.name`.
pub(crate) const DIALECT_NAMES: &[&str] = &["", POSTGRES, MYSQL];
const POSTGRES: &str = "PostgreSqlDatabaseDialect";
const MYSQL: &str = "MySqlDatabaseDialect";

/// A kind of database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Dialect {
    #[default]
    Postgres,
    /// MySQL and MariaDB.
    MySql,
}

/// Quotes a name as PostgreSQL does; any text is valid then.
pub(crate) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

impl Dialect {
    /// The dialect of a URL. PostgreSQL's [`Address`] refuses those of other databases.
    pub(crate) fn for_url(url: &str) -> Dialect {
        match mysql::Address::is_for(url) {
            true => Dialect::MySql,
            false => Dialect::Postgres,
        }
    }

    pub(crate) fn quoted(self, name: &str) -> String {
        match self {
            Dialect::Postgres => quoted(name),
            Dialect::MySql => mysql::quoted(name),
        }
    }

    /// A time in UTC, to compare a column with.
    pub(crate) fn instant(self, us: i64) -> String {
        let text = instant_text(us);
        match self {
            Dialect::Postgres => format!("'{text}'"),
            Dialect::MySql => format!("'{}'", text.trim_end_matches("+00")),
        }
    }
}

/// The address of a database, and the login.
#[derive(Debug)]
pub(crate) enum Address {
    /// `jdbc:postgresql:`.
    Postgres(postgres::Address),
    /// `jdbc:mysql:` and `jdbc:mariadb:`.
    MySql(mysql::Address),
}

impl Address {
    /// Reads the URL of a stored connector.
    ///
    /// # Errors
    /// [`ConnectError::Config`].
    pub(crate) fn parse(url: &str, user: &str, password: &str) -> Result<Address, ConnectError> {
        match Dialect::for_url(url) {
            Dialect::Postgres => postgres::Address::of_stored_url(url, user, password).map(Address::Postgres),
            Dialect::MySql => mysql::Address::from_url(url, user, password).map(Address::MySql),
        }
    }

    /// The database that may stand before a table's schema. MySQL has no schemas.
    pub(crate) fn catalog(&self) -> Option<&str> {
        match self {
            Address::Postgres(address) => Some(&address.database),
            Address::MySql(_) => None,
        }
    }

    /// `HOST:PORT/DATABASE`, for messages.
    pub(crate) fn location(&self) -> String {
        match self {
            Address::Postgres(address) => address.location(),
            Address::MySql(address) => address.location(),
        }
    }
}

/// The URL of new settings, unless it has a placeholder, which is read when the task starts.
pub(crate) fn configured_url(raw_config: &RawConfig) -> Option<&str> {
    let url = raw_config.get("connection.url").map(|url| url.trim());
    url.filter(|url| !url.is_empty() && !url.contains("${"))
}

/// Refuses a URL that is not supported, and a `dialect.name` for another database.
pub(crate) fn review_url(raw_config: &RawConfig) -> Option<ConfigFinding> {
    let url = configured_url(raw_config)?;
    let (error, other) = match Dialect::for_url(url) {
        Dialect::Postgres => (postgres::Address::from_url(url, "", "").err(), MYSQL),
        Dialect::MySql => (mysql::Address::from_url(url, "", "").err(), POSTGRES),
    };
    if let Some(error) = error {
        let reason = error.to_string().replacen("connection.url: ", "", 1);
        return Some(ConfigFinding::new(
            "connection.url",
            SupportLevel::Refused,
            reason,
        ));
    }
    let is_other = raw_config.get("dialect.name")?.trim().eq_ignore_ascii_case(other);
    is_other.then(|| {
        ConfigFinding::new(
            "dialect.name",
            SupportLevel::Refused,
            "connection.url names another database",
        )
    })
}
