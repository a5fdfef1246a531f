//! [`InstanceSettings`] and [`InstanceCommand`]: the parsed requests to a consumer instance.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_client::admin::TimeSpec;
use klamm_client::check_topic_name;
use klamm_client::consumer::StartPosition;
use klamm_formats::json::raw;
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;

use super::pattern::TopicPattern;
use crate::config::Dialect;
use crate::embedded::{self, EmbeddedFormat};
use crate::failure::{BAD_SETTING, DENIED, ProxyError, WRONG_STATE};
use crate::limits;
use crate::request::{BufferedRequest, JsonObject, missing, wrong};

pub(crate) struct InstanceSettings {
    pub dialect: Dialect,
    pub format: EmbeddedFormat,
    pub start: TimeSpec,
    pub auto_commit: bool,
    pub read_committed: bool,
    /// A read waits for this many bytes.
    pub min_bytes: usize,
    /// The timeout of a read that names none.
    pub wait: Duration,
}

impl InstanceSettings {
    pub(crate) fn of(body: &JsonObject<'_>, dialect: Dialect) -> Result<InstanceSettings, ProxyError> {
        InstanceSettings::read(body, dialect).map_err(|failure| ProxyError {
            code: BAD_SETTING,
            ..failure
        })
    }

    fn read(body: &JsonObject<'_>, dialect: Dialect) -> Result<InstanceSettings, ProxyError> {
        let word = |name| body.word(name).map(|word| word.to_ascii_lowercase());
        // -1 means the default.
        let count = |name| match body.long(name)? {
            Some(..-1) => Err(wrong(name, "0 or more")),
            count => Ok(count.and_then(|count| u64::try_from(count).ok())),
        };
        // In Strimzi's bridge, this setting limits the requests to the brokers.
        let wait_ms = match dialect {
            Dialect::Confluent => count("consumer.request.timeout.ms")?.unwrap_or(1000),
            Dialect::Strimzi => 100,
        };
        let format = word("format").map_or(Some(EmbeddedFormat::Binary), |name| EmbeddedFormat::named(&name));
        // Accept the other dialect's name too: ignoring it would auto-commit against the client's setting.
        let auto_commit = body
            .flag("auto.commit.enable")?
            .or(body.flag("enable.auto.commit")?);
        Ok(InstanceSettings {
            dialect,
            format: format.ok_or_else(|| wrong("format", embedded::NAMES))?,
            start: match word("auto.offset.reset").as_deref() {
                Some("earliest" | "smallest") => TimeSpec::Earliest,
                Some("latest" | "largest") | None => TimeSpec::Latest,
                Some(_) => return Err(wrong("auto.offset.reset", "earliest or latest")),
            },
            auto_commit: auto_commit.unwrap_or(true),
            read_committed: match word("isolation.level").as_deref() {
                Some("read_committed") | None => true,
                Some("read_uncommitted") => false,
                Some(_) => return Err(wrong("isolation.level", "read_committed or read_uncommitted")),
            },
            min_bytes: count("fetch.min.bytes")?.map_or(1, bytes),
            wait: wait(wait_ms),
        })
    }
}

fn bytes(request: u64) -> usize {
    usize::try_from(request)
        .unwrap_or(usize::MAX)
        .clamp(1, limits::RESPONSE_BYTES)
}

fn wait(requested_ms: u64) -> Duration {
    Duration::from_millis(requested_ms).min(limits::READ_WAIT)
}

pub(crate) struct ReadRequest {
    pub wait: Option<Duration>,
    pub max_bytes: usize,
    /// The media types in `Accept`.
    pub accepted: Vec<String>,
}

pub(crate) enum InstanceCommand {
    /// To these topics, or to those that match.
    Subscribe(Vec<Str>, Option<TopicPattern>),
    Subscription,
    Unsubscribe,
    Assign(Vec<TopicPartition>),
    Assignment,
    Read(ReadRequest),
    /// The offsets to store, with their metadata; `None` for those after the delivered records.
    Commit(Option<BTreeMap<TopicPartition, (i64, Str)>>),
    Committed(Vec<TopicPartition>),
    Seek(Vec<(TopicPartition, StartPosition)>),
    Delete,
}

impl InstanceCommand {
    /// The call for a path below that of an instance.
    pub(crate) fn of(
        request: &BufferedRequest,
        path: &[&str],
        dialect: Dialect,
    ) -> Result<InstanceCommand, ProxyError> {
        let body = request.object()?;
        let to_edge = |spec| {
            let all = topic_partitions(&body)?.into_iter();
            Ok(InstanceCommand::Seek(
                all.map(|topic_partition| (topic_partition, StartPosition::Time(spec)))
                    .collect(),
            ))
        };
        match (request.head.method.as_str(), path) {
            ("DELETE", []) => Ok(InstanceCommand::Delete),
            ("POST", ["subscription"]) => subscription(&body),
            ("GET", ["subscription"]) => Ok(InstanceCommand::Subscription),
            ("DELETE", ["subscription"]) => Ok(InstanceCommand::Unsubscribe),
            ("POST", ["assignments"]) => topic_partitions(&body).map(InstanceCommand::Assign),
            ("GET", ["assignments"]) => Ok(InstanceCommand::Assignment),
            ("GET", ["records"]) if request.is_from_link() => Err(ProxyError::new(
                DENIED,
                "a read takes records from the instance, so links and images of other sites may not cause one",
            )),
            ("GET", ["records"]) => Ok(InstanceCommand::Read(ReadRequest {
                wait: request.count("timeout")?.map(wait),
                max_bytes: request.count("max_bytes")?.map_or(limits::RESPONSE_BYTES, bytes),
                accepted: request.accepted(),
            })),
            ("POST", ["offsets"]) => commit(&body, dialect),
            ("GET", ["offsets"]) => topic_partitions(&body).map(InstanceCommand::Committed),
            ("POST", ["positions"]) => seek(&body),
            ("POST", ["positions", "beginning"]) => to_edge(TimeSpec::Earliest),
            ("POST", ["positions", "end"]) => to_edge(TimeSpec::Latest),
            _ => Err(request.no_such_route()),
        }
    }
}

fn subscription(body: &JsonObject<'_>) -> Result<InstanceCommand, ProxyError> {
    let name = |text| raw::string(text).map(|name| Str::from(&*name));
    let topics: Option<Vec<Str>> = body.list("topics")?.into_iter().map(name).collect();
    let topics = topics.ok_or_else(|| wrong("topics", "an array of names"))?;
    topics.iter().try_for_each(|topic| check_topic_name(topic))?;
    match (body.text("topic_pattern")?, body.get("topics")) {
        (None, None) => Err(missing("topics or topic_pattern")),
        (None, Some(_)) if topics.is_empty() => Ok(InstanceCommand::Unsubscribe),
        (None, Some(_)) => Ok(InstanceCommand::Subscribe(topics, None)),
        (Some(_), _) if !topics.is_empty() => Err(ProxyError::new(
            WRONG_STATE,
            "a subscription has topics or a topic_pattern, not both",
        )),
        (Some(pattern), _) => Ok(InstanceCommand::Subscribe(
            Vec::new(),
            Some(TopicPattern::new(&pattern)?),
        )),
    }
}

/// The objects of an array, each with the partition that it names.
fn entries<'a>(
    body: &JsonObject<'a>,
    name: &str,
) -> Result<Vec<(TopicPartition, JsonObject<'a>)>, ProxyError> {
    let entry = |text| {
        let entry = JsonObject::of(text, "an element")?;
        let topic = entry.text("topic")?.ok_or_else(|| missing("topic"))?;
        check_topic_name(&topic)?;
        let partition = entry.int("partition")?.ok_or_else(|| missing("partition"))?;
        Ok(((Str::from(&*topic), partition), entry))
    };
    let all: Result<_, ProxyError> = body.list(name)?.into_iter().map(entry).collect();
    all.map_err(|failure| failure.at(name))
}

fn topic_partitions(body: &JsonObject<'_>) -> Result<Vec<TopicPartition>, ProxyError> {
    body.get("partitions").ok_or_else(|| missing("partitions"))?;
    Ok(entries(body, "partitions")?
        .into_iter()
        .map(|(topic_partition, _)| topic_partition)
        .collect())
}

fn offset(entry: &JsonObject<'_>, least: i64) -> Result<i64, ProxyError> {
    let offset = entry
        .long("offset")?
        .filter(|offset| (least..i64::MAX).contains(offset));
    offset.ok_or_else(|| wrong("offset", "the offset of a record"))
}

fn commit(body: &JsonObject<'_>, dialect: Dialect) -> Result<InstanceCommand, ProxyError> {
    // A misspelt name would commit all delivered records.
    body.only(&["offsets"])?;
    // Confluent's clients name the last record that they have processed, and Strimzi's the next one.
    let step = i64::from(dialect == Dialect::Confluent);
    let mut offsets = BTreeMap::new();
    for (topic_partition, entry) in entries(body, "offsets")? {
        let metadata = Str::from(&*entry.text("metadata")?.unwrap_or_default());
        offsets.insert(topic_partition, (offset(&entry, -step)? + step, metadata));
    }
    // An empty list is from a client that has processed nothing.
    Ok(InstanceCommand::Commit(body.get("offsets").map(|_| offsets)))
}

fn seek(body: &JsonObject<'_>) -> Result<InstanceCommand, ProxyError> {
    body.only(&["offsets", "timestamps"])?;
    let mut targets = Vec::new();
    for (topic_partition, entry) in entries(body, "offsets")? {
        targets.push((topic_partition, StartPosition::Offset(offset(&entry, 0)?)));
    }
    for (topic_partition, entry) in entries(body, "timestamps")? {
        let since = entry
            .instant_ms("timestamp")?
            .ok_or_else(|| missing("timestamp"))?;
        targets.push((topic_partition, StartPosition::Time(TimeSpec::Since(since))));
    }
    Ok(InstanceCommand::Seek(targets))
}
