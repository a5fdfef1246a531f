//! [`Seed`]: a file with the data that `klamm dev` begins with. `docs/use/testing.md` describes it.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::{Command, Stdio};

use klamm_client::admin::NewTopic;
use klamm_client::producer::ProducerRecord;
use klamm_client::{Admin, Cluster, Options};
use klamm_protocol::Str;
use klamm_protocol::record::Compression;
use klamm_support::text;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::Failure;
use crate::codec::{Codec, Field, SchemaChoice};
use crate::connector::Server;
use crate::json_record::{Content, JsonRecord};
use crate::produce::{SendError, TopicProducer};
use crate::yaml_value::{self, YamlValue};

/// Topics, schemas, records, groups, connectors and SQL, which are created in this order.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Seed {
    #[serde(deserialize_with = "or_empty")]
    topics: Vec<Topic>,
    #[serde(deserialize_with = "or_empty")]
    schemas: Vec<Schema>,
    #[serde(deserialize_with = "or_empty")]
    records: Vec<YamlValue>,
    #[serde(deserialize_with = "or_empty")]
    groups: Vec<Group>,
    programs: Option<PathBuf>,
    #[serde(deserialize_with = "or_empty")]
    connectors: Vec<Connector>,
    #[serde(deserialize_with = "or_empty")]
    sql: String,
    #[serde(skip)]
    file: PathBuf,
    /// The text of the file.
    #[serde(skip)]
    text: String,
}

/// Reads null as empty: a section whose entries are all commented out is null.
fn or_empty<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(input: D) -> Result<T, D::Error> {
    Ok(Option::<T>::deserialize(input)?.unwrap_or_default())
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Topic {
    name: String,
    partitions: Option<i32>,
    replication_factor: Option<i16>,
    #[serde(default, deserialize_with = "or_empty")]
    config: BTreeMap<String, YamlValue>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "registry"), allow(dead_code, reason = "schemas are refused"))]
struct Schema {
    subject: String,
    #[serde(rename = "type")]
    kind: Option<String>,
    schema: Option<YamlValue>,
    file: Option<PathBuf>,
    references: Option<Value>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Group {
    name: String,
    topic: String,
    #[serde(default)]
    offset: u32,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Connector {
    name: String,
    config: BTreeMap<String, YamlValue>,
}

impl Seed {
    /// Reads a file in YAML or JSON.
    ///
    /// # Errors
    /// A message with the file's name, and the line if possible.
    pub fn read(file: &Path) -> Result<Seed, Failure> {
        let wrong = |problem: String| Failure::Message(format!("{}: {problem}", file.display()));
        let text = std::fs::File::open(file).and_then(text::read);
        let text = text.map_err(|error| wrong(error.to_string()))?;
        let mut seed = Seed::parse(text).map_err(wrong)?;
        file.clone_into(&mut seed.file);
        if let Some(programs) = &seed.programs {
            let found = seed.beside(programs).canonicalize();
            seed.programs = Some(found.map_err(|error| wrong(format!("programs: {error}")))?);
        }
        Ok(seed)
    }

    fn parse(text: String) -> Result<Seed, String> {
        let seed: Option<Seed> = serde_saphyr::from_str_with_options(&text, yaml_value::parser_options())
            .map_err(|error| error.without_snippet().to_string())?;
        Ok(Seed {
            text,
            ..seed.unwrap_or_default()
        })
    }

    /// The folder with the programs that its connectors run.
    pub fn programs(&self) -> Option<&Path> {
        self.programs.as_deref()
    }

    /// Creates everything in a cluster with these URLs of Connect and SQL.
    ///
    /// It is boxed so that it is compiled in this crate, which is optimised for size.
    ///
    /// # Errors
    /// The first entry that is refused, with its location in the file.
    pub fn plant(
        &self,
        bootstrap: String,
        connect: Option<String>,
        sql: Option<String>,
    ) -> Pin<Box<dyn Future<Output = Result<(), Failure>> + '_>> {
        Box::pin(async move {
            let options = Options {
                bootstrap,
                ..Default::default()
            };
            let admin = Admin::new(Cluster::connect(options).await?);
            for topic in &self.topics {
                let created = topic.create(&admin, &self.text).await;
                created.map_err(self.at(format!("topic {}", topic.name)))?;
            }
            for schema in &self.schemas {
                let registered = self.register(schema, admin.cluster()).await;
                registered.map_err(self.at(format!("schema {}", schema.subject)))?;
            }
            self.write_records(admin.cluster()).await?;
            for group in &self.groups {
                let committed = group.commit(&admin).await;
                committed.map_err(self.at(format!("group {}", group.name)))?;
            }
            for Connector { name, config } in &self.connectors {
                // `klamm sql` reads the same variable.
                let user = std::env::var("KLAMM_HTTP_USER").ok();
                let server = Server::new(
                    connect.as_deref().ok_or_else(|| missing("Connect"))?,
                    user.as_deref(),
                );
                let config = config
                    .iter()
                    .map(|(name, value)| (name.clone(), value.setting(&self.text)));
                let set = server.set(name, &config.collect()).await;
                set.map_err(self.at(format!("connector {name}")))?;
            }
            if !self.sql.trim().is_empty() {
                let server = sql.ok_or_else(|| missing("SQL"))?;
                run_sql(server, self.sql.clone())
                    .await
                    .map_err(self.at("sql".to_owned()))?;
            }
            Ok(())
        })
    }

    #[cfg(feature = "registry")]
    async fn register(&self, schema: &Schema, cluster: &Cluster) -> Result<(), Failure> {
        let file = schema.file.as_deref().map(|file| self.beside(file));
        let inline = schema
            .schema
            .as_ref()
            .map(|schema| schema.json_with_numbers(&self.text));
        let text = match (inline, &file) {
            (Some(json), None) => serde_json::from_str(&json).unwrap_or(json),
            (None, Some(file)) => crate::options::read_text(Some(file))?,
            _ => return Err(Failure::Message("it needs either `schema` or `file`".to_owned())),
        };
        let mut candidate = crate::schema::candidate(text, schema.kind.as_deref(), file.as_deref());
        let references = schema.references.clone().map(serde_json::from_value).transpose();
        candidate.references =
            references.map_err(|error| Failure::Message(format!("references: {error}")))?;
        let schemas = klamm_registry::Schemas::of(cluster.options().clone());
        schemas.register(&schema.subject, candidate).await?;
        Ok(())
    }

    #[cfg(not(feature = "registry"))]
    async fn register(&self, _: &Schema, _: &Cluster) -> Result<(), Failure> {
        Err(missing("the registry"))
    }

    async fn write_records(&self, cluster: &Cluster) -> Result<(), Failure> {
        // Each topic has its own limit for batches.
        let mut producers = BTreeMap::new();
        let mut deliveries = Vec::new();
        let mut codec = (!self.schemas.is_empty())
            .then(|| Codec::open(cluster))
            .transpose()?;
        for (number, record) in (1..).zip(&self.records) {
            let send = async {
                let record = self
                    .record(record, codec.as_mut())
                    .await
                    .map_err(Failure::Message)?;
                let topic = record.topic.clone();
                if !producers.contains_key(&topic) {
                    let producer = TopicProducer::start(cluster, &topic, Compression::None).await;
                    producers.insert(topic.clone(), producer);
                }
                let producer = &producers[&topic];
                producer.send(record).await.map_err(|error| match error {
                    SendError::TooLarge => Failure::Message(format!("it {}", producer.size_problem())),
                    SendError::NoPartition(error) => error.into(),
                    SendError::Failed(failure) => failure,
                })
            };
            deliveries.push(send.await.map_err(self.at(format!("record {number}")))?);
        }
        for (number, delivery) in (1..).zip(deliveries) {
            let written = delivery.written().await.map_err(Failure::from);
            written.map_err(self.at(format!("record {number}")))?;
        }
        Ok(())
    }

    async fn record(
        &self,
        record: &YamlValue,
        mut codec: Option<&mut Codec>,
    ) -> Result<ProducerRecord, String> {
        let JsonRecord {
            mut record,
            key,
            value,
            cluster,
        } = JsonRecord::parse(record.json(&self.text).as_bytes())?;
        if record.topic.is_empty() {
            return Err("it has no `topic`".to_owned());
        }
        for (field, content) in [(Field::Key, key), (Field::Value, value)] {
            let subject = field.subject(&record.topic);
            let has_schema = self.schemas.iter().any(|schema| schema.subject == subject);
            match (content, codec.as_deref_mut().filter(|_| has_schema)) {
                (
                    Some(Content::Json(json) | Content::Decoded(json) | Content::Exported(json, _)),
                    Some(codec),
                ) => {
                    codec
                        .encode(&mut record, field, &SchemaChoice::latest(subject), &json)
                        .await?;
                }
                (Some(Content::Decoded(_)), None) => {
                    return Err(format!("the seed has no schema {subject} for it"));
                }
                (content, _) => {
                    let bytes = Content::plain(content, field.name())?;
                    if cluster.is_some() && field.has_schema_id(bytes.as_deref(), &record.headers) {
                        return Err(format!(
                            "its {} has a schema id of another cluster: export it decoded and add the schema {subject} to the \
                             seed, or remove `cluster` to keep the id",
                            field.name()
                        ));
                    }
                    *field.of(&mut record) = bytes;
                }
            }
        }
        Ok(record)
    }

    /// A path that the file names.
    fn beside(&self, path: &Path) -> PathBuf {
        self.file.with_file_name("").join(path)
    }

    /// Prefixes an error with the file's name and a location in it.
    fn at(&self, location: String) -> impl FnOnce(Failure) -> Failure {
        move |failure| {
            Failure::Message(format!(
                "{}: {location}: {}",
                self.file.display(),
                failure.in_words()
            ))
        }
    }
}

impl Topic {
    async fn create(&self, admin: &Admin, file: &str) -> Result<(), Failure> {
        let config = |(name, value): (&String, &YamlValue)| (name.as_str().into(), value.text(file).into());
        let topic = NewTopic {
            name: self.name.as_str().into(),
            partitions: self.partitions,
            replication_factor: self.replication_factor,
            configs: self.config.iter().map(config).collect(),
            ..Default::default()
        };
        for (_, created) in admin.create_topics(&[topic], false).await? {
            created?;
        }
        Ok(())
    }
}

impl Group {
    async fn commit(&self, admin: &Admin) -> Result<(), Failure> {
        let topic = Str::from(self.topic.as_str());
        let partitions = admin.topic(&topic).await?.partitions.into_keys();
        let topic_partitions = partitions.map(|partition| (topic.clone(), partition)).collect();
        let target = klamm_client::admin::OffsetTarget::Offset(self.offset.into());
        let offsets = admin.targets(&topic_partitions, target).await?;
        Ok(admin.commit(&self.name.as_str().into(), &offsets).await?)
    }
}

/// Runs a script with `klamm sql`, in a process of its own: its tables must not appear in this one's output.
async fn run_sql(server: String, script: String) -> Result<(), Failure> {
    let run = move || {
        let mut process = Command::new(std::env::current_exe()?)
            .args(["sql", "--server", &server])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        if let Some(mut input) = process.stdin.take() {
            // Queries have to read the seed's records. The SET shares the first line, so the script keeps its line
            // numbers.
            write!(input, "SET 'auto.offset.reset'='earliest'; {script}")?;
        }
        process.wait_with_output()
    };
    let output = tokio::task::spawn_blocking(run)
        .await
        .map_err(std::io::Error::from)??;
    if output.status.success() {
        return Ok(());
    }
    let message = String::from_utf8_lossy(&output.stderr);
    let lines: Vec<&str> = message
        .lines()
        .map(|line| line.trim_start_matches("klamm: "))
        .collect();
    Err(Failure::Message(lines.join("\n")))
}

fn missing(part: &str) -> Failure {
    Failure::Message(format!(
        "the seed needs {part}, and this binary was built without it"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_read_as_it_was_typed() {
        for (typed, json) in [
            ("007", r#""007""#),
            (
                "{zip: 08001, 01: é, phone: +41791234567}",
                r#"{"01":"é","phone":"+41791234567","zip":"08001"}"#,
            ),
            (
                "[1.10, -3, 1e5, .5, 123456789012345678901234567890]",
                "[1.10,-3,1e5,0.5,123456789012345678901234567890]",
            ),
            (
                "[0x1F, 1_000, 01.10, NO, true, ~, '7']",
                r#"["0x1F","1_000","01.10","NO",true,null,"7"]"#,
            ),
            (
                "-123456789012345678901234567890",
                "-123456789012345678901234567890",
            ),
            ("[&a 2.50, *a, {<<: {b: 1.0}}]", r#"[2.50,2.50,{"b":1.0}]"#),
        ] {
            let seed = Seed::parse(format!("# é\nrecords:\n  - {typed}\n")).unwrap();
            assert_eq!(seed.records[0].json(&seed.text), json);
        }
    }

    #[test]
    fn a_count_may_be_quoted() {
        let seed = Seed::parse("topics: [{name: a, partitions: '3'}]".to_owned()).unwrap();
        assert_eq!(seed.topics[0].partitions, Some(3));
    }

    #[cfg(feature = "registry")]
    #[test]
    fn a_schema_may_have_any_number() {
        let schema = "{enum: [0x1F, 1_000, 1.10, '7', ~], maximum: 99999999999999999999}";
        let seed = Seed::parse(format!("schemas: [{{subject: a, schema: {schema}}}]")).unwrap();
        assert_eq!(
            seed.schemas[0]
                .schema
                .as_ref()
                .unwrap()
                .json_with_numbers(&seed.text),
            r#"{"enum":[31,1000,1.10,"7",null],"maximum":99999999999999999999}"#
        );
    }

    #[test]
    fn a_part_may_be_empty_or_very_long() {
        let empty =
            Seed::parse("topics:\n# - name: a\nschemas:\nrecords:\ngroups:\nconnectors:\nsql:\n".to_owned())
                .unwrap();
        assert!(empty.topics.is_empty() && empty.sql.is_empty());
        let record = "- {topic: t, value: [1, 2, 3, 4, 5, 6, 7, 8, 9]}\n";
        let long = Seed::parse(format!("records:\n{}", record.repeat(20_000))).unwrap();
        assert_eq!(long.records.len(), 20_000);
    }
}
