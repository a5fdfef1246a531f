//! The properties that ksqlDB lets a session set. Each is supported, ignored or rejected.

use super::{JOIN_REPARTITION, THREADS_MAX, UPLOAD_ALLOWANCE, strip_prefixes};

/// The allowed values of a supported property.
#[derive(Clone, Copy)]
enum AllowedValues {
    Words(&'static [&'static str]),
    /// Whole numbers from this one on.
    From(i64),
    Text,
}

const FORMATS: AllowedValues = AllowedValues::Words(&[
    "AVRO",
    "DELIMITED",
    "JSON",
    "JSON_SR",
    "KAFKA",
    "NONE",
    "PROTOBUF",
    "PROTOBUF_NOSR",
]);

const BOOLEAN: AllowedValues = AllowedValues::Words(&["true", "false"]);

const SUPPORTED: [(&str, AllowedValues); 18] = [
    ("auto.offset.reset", AllowedValues::Words(&["earliest", "latest"])),
    ("cache.max.bytes.buffering", AllowedValues::From(0)),
    (JOIN_REPARTITION, BOOLEAN),
    (UPLOAD_ALLOWANCE, AllowedValues::From(0)),
    ("ksql.fail.on.production.error", BOOLEAN),
    ("ksql.functions.collect_list.limit", AllowedValues::From(i64::MIN)),
    ("ksql.functions.collect_set.limit", AllowedValues::From(i64::MIN)),
    ("ksql.output.topic.name.prefix", AllowedValues::Text),
    ("ksql.persistence.default.format.key", FORMATS),
    ("ksql.persistence.default.format.value", FORMATS),
    ("ksql.persistence.wrap.single.values", BOOLEAN),
    ("ksql.query.pull.limit.clause.enabled", BOOLEAN),
    ("ksql.query.pull.range.scan.enabled", BOOLEAN),
    ("ksql.query.pull.stream.enabled", BOOLEAN),
    ("ksql.query.pull.table.scan.enabled", BOOLEAN),
    ("num.standby.replicas", AllowedValues::From(0)),
    ("num.stream.threads", AllowedValues::From(1)),
    ("statestore.cache.max.bytes", AllowedValues::From(0)),
];

/// Properties that would change results, with the one value that describes this server.
const FIXED: [(&str, &str); 11] = [
    ("isolation.level", "read_committed"),
    ("ksql.cast.strings.preserve.nulls", "true"),
    ("ksql.create.or.replace.enabled", "true"),
    ("ksql.fail.on.deserialization.error", "false"),
    ("ksql.headers.columns.enabled", "true"),
    ("ksql.insert.into.values.enabled", "true"),
    ("ksql.lambdas.enabled", "true"),
    ("ksql.nested.error.set.null", "true"),
    ("ksql.suppress.enabled", "true"),
    ("ksql.timestamp.throw.on.invalid", "false"),
    ("ksql.variable.substitution.enable", "true"),
];

/// A reason, and the property names to which it applies. A name that ends with a dot matches all names with that
/// prefix.
type PropertyGroup = (&'static str, &'static str);

const WITHOUT_EFFECT: [PropertyGroup; 6] = [
    (
        "queries always count each record once",
        "processing.guarantee acks enable.idempotence",
    ),
    (
        "results are committed within about 100 ms, or a second over a backlog",
        "commit.interval.ms ksql.suppress.buffer.size.bytes \
         ksql.query.persistent.max.bytes.buffering.total ksql.query.transient.max.bytes.buffering.total",
    ),
    (
        "a result may be as large as its topic's max.message.bytes",
        "max.request.size",
    ),
    (
        "a task always waits for a partition that has more to fetch",
        "max.task.idle.ms",
    ),
    (
        "every node answers all queries of clients itself",
        "ksql.query.pull. ksql.query.push. ksql.pull.queries.enable ksql.source.table.materialization.enabled request.ksql.",
    ),
    (
        "the server tunes its clients, tasks and internal topics itself",
        "acceptable.recovery.lag batch.size buffer.memory buffered.records.per.partition client.id compression.type \
         connections.max.idle.ms default.api.timeout.ms delivery.timeout.ms fetch.max.bytes fetch.max.wait.ms \
         fetch.min.bytes heartbeat.interval.ms linger.ms max.block.ms max.in.flight.requests.per.connection \
         max.partition.fetch.bytes max.poll.interval.ms max.poll.records max.warmup.replicas \
         metadata.max.age.ms metrics.recording.level poll.ms probing.rebalance.interval.ms receive.buffer.bytes \
         reconnect.backoff.max.ms reconnect.backoff.ms replication.factor request.timeout.ms retries retry.backoff.ms \
         send.buffer.bytes session.timeout.ms state.cleanup.delay.ms task.timeout.ms topic. topology.optimization \
         transaction.timeout.ms windowstore.changelog.additional.retention.ms ksql.internal.topic. ksql.query.retry. \
         ksql.runtime.feature.shared.enabled ksql.sink.window.change.log.additional.retention",
    ),
];

const REFUSED: [PropertyGroup; 2] = [
    (
        "it is chosen when the server starts",
        "application.id bootstrap.servers group.id sasl. security.protocol ssl. state.dir ksql.connect. \
         ksql.hidden.topics ksql.readonly.topics ksql.schema.registry. ksql.service.id",
    ),
    (
        "the server runs no Java classes",
        "default.deserialization.exception.handler default.production.exception.handler default.timestamp.extractor \
         interceptor.classes partitioner.class rocksdb.config.setter ksql.extension.dir ksql.udf. ksql.udfs.enabled",
    ),
];

/// Checks the property of a SET, or without a value that of an UNSET. Returns a warning if it has no effect.
///
/// # Errors
/// If the name is unknown, or the server cannot do what the value says.
pub fn check_property(name: &str, value: Option<&str>) -> Result<Option<String>, String> {
    let short = strip_prefixes(name);
    let reason = |groups: &[PropertyGroup]| {
        let is_it = |known: &str| known == short || (known.ends_with('.') && short.starts_with(known));
        let found = groups.iter().find(|(_, names)| names.split(' ').any(is_it));
        found.map(|(reason, _)| *reason)
    };
    if let Some((_, values)) = SUPPORTED.iter().find(|(known, _)| *known == short) {
        return value.map_or(Ok(None), |value| check_value(name, value, *values));
    }
    if let Some((_, only)) = FIXED.iter().find(|(known, _)| *known == short) {
        return match value {
            Some(value) if !value.eq_ignore_ascii_case(only) => Err(format!(
                "Invalid value {value} for configuration {name}: only '{only}' is supported"
            )),
            _ => Ok(None),
        };
    }
    if let Some(reason) = reason(&WITHOUT_EFFECT) {
        return Ok(value.map(|_| format!("'{name}' has no effect: {reason}")));
    }
    if let Some(reason) = reason(&REFUSED) {
        return Err(format!("Cannot override property '{name}': {reason}"));
    }
    let hint = closest_name(&short.to_lowercase()).map(|known| format!(". Did you mean '{known}'?"));
    Err(format!("Unknown property: {name}{}", hint.unwrap_or_default()))
}

/// Checks a property that a request carries. Client libraries send their own properties with every request, so the only
/// error is a wrong value for a supported property.
///
/// # Errors
/// The message quotes that value.
pub(crate) fn check_request_property(name: &str, value: &str) -> Result<Option<String>, String> {
    match check_property(name, Some(value)) {
        Err(error) if SUPPORTED.iter().any(|(known, _)| *known == strip_prefixes(name)) => Err(error),
        checked => Ok(checked
            .err()
            .map(|error| format!("A property is ignored. {error}"))),
    }
}

fn check_value(name: &str, value: &str, values: AllowedValues) -> Result<Option<String>, String> {
    let invalid = |why: String| Err(format!("Invalid value {value} for configuration {name}: {why}"));
    match (values, value.parse::<i64>()) {
        (AllowedValues::Words(words), _) if !words.iter().any(|word| word.eq_ignore_ascii_case(value)) => {
            invalid(format!("String must be one of: {}", words.join(", ")))
        }
        (AllowedValues::From(_), Err(_)) => invalid("Not a number".to_owned()),
        (AllowedValues::From(least), Ok(number)) if number < least => {
            invalid(format!("Value must be at least {least}"))
        }
        (_, Ok(number)) if strip_prefixes(name) == "num.stream.threads" && number > THREADS_MAX as i64 => Ok(
            Some(format!("A query has at most {THREADS_MAX} threads on a node")),
        ),
        _ => Ok(None),
    }
}

/// Suggests a supported property whose name differs from `name` only in a few adjacent letters.
fn closest_name(name: &str) -> Option<&'static str> {
    let is_near = |known: &&str| {
        let is_same = |(a, b): &(u8, u8)| a == b;
        let head = known.bytes().zip(name.bytes()).take_while(is_same).count();
        let tail = known
            .bytes()
            .rev()
            .zip(name.bytes().rev())
            .take_while(is_same)
            .count();
        head + tail + 2 >= known.len().max(name.len())
    };
    SUPPORTED.iter().map(|(known, _)| *known).find(is_near)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_property_is_served_without_effect_or_refused() {
        let set = |name, value| check_property(name, Some(value));
        assert_eq!(
            set("ksql.streams.consumer.auto.offset.reset", "EARLIEST"),
            Ok(None)
        );
        assert_eq!(set("ksql.create.or.replace.enabled", "true"), Ok(None));
        for name in [
            "commit.interval.ms",
            "ksql.query.pull.max.allowed.offset.lag",
            "producer.linger.ms",
        ] {
            assert!(set(name, "0").unwrap().unwrap().contains("has no effect"));
        }
        for (name, value, why) in [
            ("auto.offset.reset", "earlyest", "one of: earliest, latest"),
            (
                "auto.ofset.reset",
                "earliest",
                "Did you mean 'auto.offset.reset'?",
            ),
            ("num.stream.threads", "two", "Not a number"),
            ("num.standby.replicas", "-1", "at least 0"),
            ("ksql.persistence.default.format.value", "XML", "one of: AVRO"),
            ("ksql.fail.on.deserialization.error", "true", "only 'false'"),
            ("bootstrap.servers", "other:9092", "Cannot override"),
            ("ksql.connect.url", "http://other", "when the server starts"),
        ] {
            let refused = set(name, value).unwrap_err();
            assert!(refused.contains(why), "{refused}");
        }
    }

    #[test]
    fn a_request_may_have_unknown_properties_but_no_wrong_values() {
        assert!(check_request_property("own", "1").unwrap().is_some());
        assert!(check_request_property("auto.offset.reset", "earlyest").is_err());
    }
}
