//! Redis: `com.redis.kafka.connect.RedisSinkConnector`, and
//! `com.github.jcustenborder.kafka.connect.redis.RedisSinkConnector`, which only writes keys and values.
//!
//! Strings, hashes and JSON are written under the record's key, so a repeated record changes nothing. In streams,
//! lists and sets, records are added; after a crash, a stream or list may have a record twice, unless
//! `redis.exactly.once` is set.

use std::sync::Arc;
use std::time::Duration;

use klamm_client::{Dial, Tcp};

use super::resp::{Address, Client, Commands};
use super::row::row_of;
use crate::ConnectError;
use crate::connector::{Batch, Batching, Sink};
use crate::convert::text_of;
use crate::data::{Data, Record, Value};
use crate::settings::{Setting, Settings, Type};
use crate::tls::encrypted;

const SETTINGS: &[Setting] = &[
    Setting::new(
        "redis.uri",
        Type::Text,
        "",
        "redis://USER:PASSWORD@HOST:PORT/DATABASE, instead of the separate settings; rediss:// is encrypted.",
    ),
    Setting::new("redis.host", Type::Text, "localhost", "Where Redis is."),
    Setting::new("redis.port", Type::Number, "6379", "Its port.").at_least(1),
    Setting::new("redis.username", Type::Text, "", "The user to log in as."),
    Setting::new("redis.password", Type::Password, "", "The password."),
    Setting::new(
        "redis.cluster",
        Type::Boolean,
        "false",
        "Clusters of Redis are not served.",
    )
    .one_of(&["false"]),
    Setting::new(
        "redis.tls",
        Type::Boolean,
        "false",
        "Whether the connection is encrypted.",
    ),
    Setting::new(
        "redis.cacert",
        Type::Text,
        "",
        "PEM file with the authorities for Redis' certificate; by default those of the operating system.",
    ),
    Setting::new(
        "redis.timeout",
        Type::Number,
        "60",
        "The time limit for an answer, in seconds.",
    )
    .at_least(1),
    Setting::new("redis.type", Type::Text, "STREAM", "The Redis type for records.")
        .one_of(&["STREAM", "STRING", "HASH", "JSON", "LIST", "SET"]),
    Setting::new(
        "redis.keyspace",
        Type::Text,
        "${topic}",
        "The key of a stream, list or set, or the prefix of all other keys.",
    ),
    Setting::new(
        "redis.separator",
        Type::Text,
        ":",
        "The text between that prefix and the record's key.",
    ),
    Setting::new(
        "redis.key.ttl",
        Type::Number,
        "-1",
        "Seconds after which keys expire; -1 for never.",
    )
    .at_least(-1),
    Setting::new(
        "redis.exactly.once",
        Type::Boolean,
        "false",
        "Whether a stream or list gets each record once. Needs EVAL, and writes keys below klamm:batches:.",
    ),
];

const CACHE_SETTINGS: &[Setting] = &[
    Setting::new(
        "redis.hosts",
        Type::List,
        "localhost:6379",
        "The addresses of Redis; the first one is used.",
    ),
    Setting::new(
        "redis.client.mode",
        Type::Text,
        "Standalone",
        "Clusters of Redis are not served.",
    )
    .one_of(&["Standalone"]),
    Setting::new("redis.database", Type::Number, "0", "The database.").at_least(0),
    Setting::new("redis.username", Type::Text, "", "The user to log in as."),
    Setting::new("redis.password", Type::Password, "", "The password."),
    Setting::new(
        "redis.ssl.enabled",
        Type::Boolean,
        "false",
        "Whether the connection is encrypted.",
    ),
    Setting::new(
        "redis.ssl.truststore.path",
        Type::Text,
        "",
        "The authorities for Redis' certificate; by default those of the operating system.",
    ),
    Setting::new(
        "redis.ssl.truststore.password",
        Type::Password,
        "",
        "The password of that file.",
    ),
    Setting::new(
        "redis.operation.timeout.ms",
        Type::Number,
        "10000",
        "The time limit for an answer.",
    )
    .at_least(1),
];

/// The setting of Kafka's clients for a file with authorities.
const TRUSTED: &str = "ssl.truststore.location";

/// The Redis type for records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Stream,
    Text,
    Hash,
    Json,
    List,
    Set,
}

/// Converts records to commands.
#[derive(Debug)]
struct Commander {
    form: Form,
    /// The prefix of keys; without it, a key is the record's key.
    keyspace: Option<String>,
    separator: String,
    ttl_seconds: Option<String>,
}

impl Commander {
    fn add(&self, record: &Record, commands: &mut Commands) -> Result<(), ConnectError> {
        let space = self
            .keyspace
            .as_ref()
            .map(|space| space.replace("${topic}", &record.topic));
        let own = matches!(self.form, Form::Text | Form::Hash | Form::Json);
        let key = match (&space, own) {
            (Some(space), false) => space.clone().into_bytes(),
            (space, _) => {
                if record.key.value.is_null() {
                    return Err(ConnectError::Record(
                        "a record without a key has no place in Redis".to_owned(),
                    ));
                }
                let mut key = space
                    .as_ref()
                    .map(|space| format!("{space}{}", self.separator))
                    .unwrap_or_default()
                    .into_bytes();
                key.extend(bytes_of(&record.key)?);
                key
            }
        };
        if record.value.value.is_null() {
            // In a stream, list or set there is no entry to delete by key.
            if own {
                commands.add([&b"DEL"[..], &key]);
            }
            return Ok(());
        }
        match self.form {
            Form::Stream | Form::Hash => {
                let mut parts = match self.form {
                    Form::Stream => vec![b"XADD".to_vec(), key.clone(), b"*".to_vec()],
                    _ => vec![b"HSET".to_vec(), key.clone()],
                };
                let head = parts.len();
                for (name, data) in row_of(&record.value)? {
                    if !data.value.is_null() {
                        parts.push(name.into_bytes());
                        parts.push(bytes_of(&data)?);
                    }
                }
                if parts.len() == head {
                    return Err(ConnectError::Record(
                        "a row without any value has no place in Redis".to_owned(),
                    ));
                }
                let parts = parts.iter().map(Vec::as_slice);
                if self.form == Form::Hash {
                    // Remove fields that are null now, in a transaction, so that no reader sees the key missing.
                    commands.add([&b"MULTI"[..]]);
                    commands.add([&b"DEL"[..], &key]);
                    commands.add(parts);
                    commands.add([&b"EXEC"[..]]);
                } else {
                    commands.add(parts);
                }
            }
            Form::Text => commands.add([&b"SET"[..], &key, &bytes_of(&record.value)?]),
            Form::Json => {
                let text = match &record.value.value {
                    Value::String(text) => text.as_bytes().to_vec(),
                    _ => text_of(&record.value)?.into_bytes(),
                };
                commands.add([&b"JSON.SET"[..], &key, b"$", &text]);
            }
            Form::List => commands.add([&b"RPUSH"[..], &key, &bytes_of(&record.value)?]),
            Form::Set => commands.add([&b"SADD"[..], &key, &bytes_of(&record.value)?]),
        }
        if let Some(seconds) = &self.ttl_seconds {
            commands.add([&b"EXPIRE"[..], &key, seconds.as_bytes()]);
        }
        Ok(())
    }
}

fn bytes_of(data: &Data) -> Result<Vec<u8>, ConnectError> {
    match &data.value {
        Value::Bytes(bytes) => Ok(bytes.to_vec()),
        _ => text_of(data).map(String::into_bytes),
    }
}

/// The address of Redis, and how to write there.
struct Writer {
    address: Address,
    client: Option<Client>,
    commander: Commander,
    /// The prefix of the keys with the ids of written batches, if each is to be written once.
    logs: Option<String>,
}

impl Writer {
    async fn put(&mut self, records: &[Record], batch: Option<&Batch>) -> Result<(), ConnectError> {
        let mut commands = Commands::default();
        for record in records {
            self.commander.add(record, &mut commands)?;
        }
        if let (Some(logs), Some(batch)) = (&self.logs, batch) {
            let log = format!("{logs}:{}:{}", batch.topic, batch.partition);
            commands = commands.once(&log, &batch.id())?;
        }
        let mut client = match self.client.take() {
            Some(client) => client,
            None => Client::open(&self.address).await?,
        };
        let answers = client.run(&commands).await?;
        self.client = Some(client);
        match answers.into_iter().find_map(Result::err) {
            None => Ok(()),
            // Loading, read-only, out of memory: these errors are transient, or an operator fixes them.
            Some(reason)
                if ["LOADING", "READONLY", "OOM", "BUSY", "MASTERDOWN"]
                    .iter()
                    .any(|code| reason.starts_with(code)) =>
            {
                Err(ConnectError::Unavailable(format!(
                    "Redis at {} says: {reason}",
                    self.address.place
                )))
            }
            Some(reason) => Err(ConnectError::Record(format!(
                "Redis at {} says: {reason}",
                self.address.place
            ))),
        }
    }

    async fn started(mut self) -> Result<Writer, ConnectError> {
        self.client = Some(Client::open(&self.address).await?);
        Ok(self)
    }
}

/// The sink of Redis Inc.
pub struct Redis(Writer);

impl Sink for Redis {
    const CLASS: &'static str = "com.redis.kafka.connect.RedisSinkConnector";
    const SETTINGS: &'static [Setting] = SETTINGS;

    async fn start(settings: &Settings) -> Result<Redis, ConnectError> {
        let form = match settings.text("redis.type").to_ascii_uppercase().as_str() {
            "STRING" => Form::Text,
            "HASH" => Form::Hash,
            "JSON" => Form::Json,
            "LIST" => Form::List,
            "SET" => Form::Set,
            _ => Form::Stream,
        };
        let mut address = Address {
            place: format!(
                "{}:{}",
                settings.text("redis.host"),
                settings.number("redis.port")
            ),
            user: settings.text("redis.username").to_owned(),
            password: settings.text("redis.password").to_owned(),
            database: 0,
            within: Duration::from_secs(u64::try_from(settings.number("redis.timeout")).unwrap_or(60)),
            dial: Arc::new(Tcp),
        };
        let uri = settings.optional("redis.uri").unwrap_or_default();
        if !uri.is_empty() {
            read_uri(&mut address, uri)?;
        }
        if settings.flag("redis.tls") || uri.starts_with("rediss:") {
            let authorities = settings.optional("redis.cacert");
            let authorities = authorities.map(|file| (TRUSTED.to_owned(), file.to_owned()));
            address.dial = encrypted(authorities, "redis.cacert: ")?;
        }
        // In the other types, a repeated record changes nothing.
        let once = settings.flag("redis.exactly.once") && matches!(form, Form::Stream | Form::List);
        let writer = Writer {
            address,
            logs: once.then(|| format!("klamm:batches:{}", settings.text("name"))),
            client: None,
            commander: Commander {
                form,
                keyspace: Some(settings.text("redis.keyspace").to_owned()),
                separator: settings.text("redis.separator").to_owned(),
                ttl_seconds: Some(settings.number("redis.key.ttl"))
                    .filter(|&ttl| ttl > 0)
                    .map(|ttl| ttl.to_string()),
            },
        };
        writer.started().await.map(Redis)
    }

    fn batching(&self) -> Option<Batching> {
        // Redis serves no other client while a script runs.
        let short = Batching {
            records_max: 2000,
            ..Batching::AT_ONCE
        };
        self.0.logs.is_some().then_some(short)
    }

    async fn put(&mut self, records: &[Record], batch: Option<&Batch>) -> Result<(), ConnectError> {
        self.0.put(records, batch).await
    }
}

/// Reads `redis://USER:PASSWORD@HOST:PORT/DATABASE`.
fn read_uri(address: &mut Address, uri: &str) -> Result<(), ConnectError> {
    let rest = uri.strip_prefix("redis://").or(uri.strip_prefix("rediss://"));
    let rest = rest.ok_or_else(|| {
        ConnectError::Config("redis.uri: redis://HOST:PORT or rediss://HOST:PORT is wanted".to_owned())
    })?;
    let rest = match rest.rsplit_once('@') {
        Some((login, rest)) => {
            let (user, password) = login.split_once(':').unwrap_or(("", login));
            (address.user, address.password) = (user.to_owned(), password.to_owned());
            rest
        }
        None => rest,
    };
    let (place, database) = rest.split_once('/').unwrap_or((rest, ""));
    address.place = if place.contains(':') {
        place.to_owned()
    } else {
        format!("{place}:6379")
    };
    if !database.is_empty() {
        let number = database.parse();
        address.database =
            number.map_err(|_| ConnectError::Config(format!("redis.uri: {database} is no database")))?;
    }
    Ok(())
}

/// The community's sink: writes each record as a key with its value.
pub struct RedisCache(Writer);

impl Sink for RedisCache {
    const CLASS: &'static str = "com.github.jcustenborder.kafka.connect.redis.RedisSinkConnector";
    const SETTINGS: &'static [Setting] = CACHE_SETTINGS;

    async fn start(settings: &Settings) -> Result<RedisCache, ConnectError> {
        let dial: Arc<dyn Dial> = if settings.flag("redis.ssl.enabled") {
            let store = [
                (TRUSTED, "redis.ssl.truststore.path"),
                ("ssl.truststore.password", "redis.ssl.truststore.password"),
            ];
            let store = store
                .into_iter()
                .filter_map(|(name, own)| Some((name.to_owned(), settings.optional(own)?.to_owned())));
            encrypted(store, "redis.ssl.truststore.path: ")?
        } else {
            Arc::new(Tcp)
        };
        let writer = Writer {
            address: Address {
                place: settings
                    .list("redis.hosts")
                    .first()
                    .copied()
                    .unwrap_or("localhost:6379")
                    .to_owned(),
                user: settings.text("redis.username").to_owned(),
                password: settings.text("redis.password").to_owned(),
                database: u32::try_from(settings.number("redis.database")).unwrap_or(0),
                within: settings.millis("redis.operation.timeout.ms"),
                dial,
            },
            logs: None,
            client: None,
            commander: Commander {
                form: Form::Text,
                keyspace: None,
                separator: String::new(),
                ttl_seconds: None,
            },
        };
        writer.started().await.map(RedisCache)
    }

    async fn put(&mut self, records: &[Record], batch: Option<&Batch>) -> Result<(), ConnectError> {
        self.0.put(records, batch).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert::json::free_value;

    fn sent(form: Form, value: serde_json::Value) -> Result<String, ConnectError> {
        let commander = Commander {
            form,
            keyspace: Some("${topic}".into()),
            separator: ":".into(),
            ttl_seconds: None,
        };
        let record = Record {
            topic: "users".into(),
            key: Data::bare(Value::Int(7)),
            value: Data::bare(free_value(value)),
            ..Record::default()
        };
        let mut commands = Commands::default();
        commander.add(&record, &mut commands)?;
        let text = String::from_utf8(commands.bytes().to_vec()).unwrap();
        let words = text
            .split("\r\n")
            .filter(|word| !word.starts_with(['$', '*']) || word.len() == 1);
        Ok(words.collect::<Vec<_>>().join(" ").trim_end().to_owned())
    }

    #[test]
    fn records_become_commands_under_their_key() {
        let row = serde_json::json!({"name": "Ada", "age": 36, "note": null});
        for (form, expected) in [
            (Form::Text, r#"SET users:7 {"age":36,"name":"Ada","note":null}"#),
            (Form::Hash, "MULTI DEL users:7 HSET users:7 age 36 name Ada EXEC"),
            (
                Form::Json,
                r#"JSON.SET users:7 $ {"age":36,"name":"Ada","note":null}"#,
            ),
            (Form::Stream, "XADD users * age 36 name Ada"),
        ] {
            assert_eq!(sent(form, row.clone()).unwrap(), expected);
        }
        assert_eq!(sent(Form::Hash, serde_json::Value::Null).unwrap(), "DEL users:7");
        assert!(sent(Form::Hash, serde_json::json!(5)).is_err());
    }
}
