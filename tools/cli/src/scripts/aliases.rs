//! The options of the originals that no script declares: other names, options without effect, and refused ones.

use std::ffi::OsString;

use self::OptionHandling::{AliasOf, Ignored, IgnoredFlag, Refused};

#[derive(Clone, Copy)]
enum OptionHandling {
    /// Another name of this option, which may bring its value along.
    AliasOf(&'static str),
    /// An option with a value that only tunes Java's client. It is ignored, as the result is the same.
    Ignored,
    /// An option without a value that is ignored for the same reason.
    IgnoredFlag,
    /// An unsupported option, with what to do instead.
    Refused(&'static str),
}

const ZOOKEEPER: OptionHandling =
    Refused("Klamm keeps nothing in ZooKeeper; name a broker with --bootstrap-server HOST:PORT");

/// The options that every script has.
const COMMON: &[(&str, OptionHandling)] = &[
    ("zookeeper", ZOOKEEPER),
    (
        "bootstrap-controller",
        Refused("name a broker with --bootstrap-server HOST:PORT"),
    ),
];

fn options_of(name: &str) -> &'static [(&'static str, OptionHandling)] {
    match name {
        "kafka-topics" => &[
            ("partition-size-limit-per-response", Ignored),
            (
                "delete-config",
                Refused("use kafka-configs --alter --delete-config"),
            ),
            ("topic-id", Refused("name the topic with --topic")),
        ],
        "kafka-cluster" => &[("config", AliasOf("command-config"))],
        "kafka-configs" => &[
            ("entity-default", AliasOf("entity-name=<default>")),
            ("broker-defaults", AliasOf("broker=<default>")),
            ("client-defaults", AliasOf("client=<default>")),
            ("ip-defaults", AliasOf("ip=<default>")),
            ("user-defaults", AliasOf("user=<default>")),
        ],
        "kafka-console-consumer" => &[
            ("consumer.config", AliasOf("command-config")),
            ("consumer-property", AliasOf("command-property")),
            ("property", AliasOf("formatter-property")),
            ("whitelist", AliasOf("include")),
            ("enable-systest-events", Refused("it is for Kafka's own tests")),
        ],
        "kafka-console-producer" => &[
            ("broker-list", AliasOf("bootstrap-server")),
            ("producer.config", AliasOf("command-config")),
            ("producer-property", AliasOf("command-property")),
            ("property", AliasOf("reader-property")),
            ("batch-size", Ignored),
            ("max-block-ms", Ignored),
            ("max-memory-bytes", Ignored),
            ("max-partition-memory-bytes", Ignored),
            ("message-send-max-retries", Ignored),
            ("metadata-expiry-ms", Ignored),
            // Every record waits for all replicas that are in sync.
            ("request-required-acks", Ignored),
            ("request-timeout-ms", Ignored),
            ("retry-backoff-ms", Ignored),
            ("socket-buffer-size", Ignored),
            ("sync", IgnoredFlag),
            ("timeout", Ignored),
            ("line-reader", Refused("`klamm produce --help` has other formats")),
        ],
        "kafka-consumer-groups" => &[
            ("timeout", Ignored),
            (
                "validate-regex",
                Refused("`klamm topic list PATTERN` shows what a pattern matches"),
            ),
        ],
        "cub" => &[
            ("bootstrap_broker_list", AliasOf("bootstrap-server")),
            ("config", AliasOf("command-config")),
            // It chooses among the listeners that ZooKeeper names.
            ("s", Ignored),
            ("security-protocol", Ignored),
            ("z", ZOOKEEPER),
            ("zookeeper_connect", ZOOKEEPER),
        ],
        _ => &[],
    }
}

/// The arguments as `script` declares them. As in Java, a long option may have a single dash.
///
/// # Errors
/// The first option that is refused.
pub(crate) fn normalize(
    script: &clap::Command,
    mut arguments: impl Iterator<Item = OsString>,
) -> Result<Vec<OsString>, String> {
    let mut words = Vec::new();
    while let Some(word) = arguments.next() {
        let Some(option) = word.to_str().and_then(|word| word.strip_prefix('-')) else {
            words.push(word);
            continue;
        };
        let option = option.strip_prefix('-').unwrap_or(option);
        let (name, value) = option.split_at(option.find('=').unwrap_or(option.len()));
        let mut known = options_of(script.get_name()).iter().chain(COMMON);
        match known.find(|(known, _)| *known == name).map(|(_, state)| *state) {
            Some(AliasOf(other)) => words.push(format!("--{other}{value}").into()),
            Some(Ignored) if value.is_empty() => drop(arguments.next()),
            Some(Ignored | IgnoredFlag) => {}
            Some(Refused(advice)) => {
                let dashes = if name.len() == 1 { "-" } else { "--" };
                return Err(format!(
                    "{} {dashes}{name} is not supported: {advice}",
                    script.get_name()
                ));
            }
            None if script.get_arguments().any(|own| own.get_long() == Some(name)) => {
                words.push(format!("--{option}").into());
            }
            None => words.push(word),
        }
    }
    Ok(words)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::super::Script;
    use super::*;

    /// The options that `--help` of Kafka 4.3.1 lists, besides the four that all scripts have.
    const ORIGINALS: [(&str, &str); 5] = [
        (
            "kafka-topics",
            "alter at-min-isr-partitions config create delete delete-config describe exclude-internal if-exists \
             if-not-exists list partition-size-limit-per-response partitions replica-assignment replication-factor \
             topic topic-id topics-with-overrides unavailable-partitions under-min-isr-partitions \
             under-replicated-partitions",
        ),
        (
            "kafka-console-producer",
            "batch-size command-property compression-codec line-reader max-block-ms max-memory-bytes \
             max-partition-memory-bytes message-send-max-retries metadata-expiry-ms producer-property producer.config \
             property reader-config reader-property request-required-acks request-timeout-ms retry-backoff-ms \
             socket-buffer-size sync timeout topic",
        ),
        (
            "kafka-console-consumer",
            "command-property consumer-property consumer.config enable-systest-events formatter formatter-config \
             formatter-property from-beginning group include isolation-level key-deserializer max-messages offset \
             partition property skip-message-on-error timeout-ms topic value-deserializer",
        ),
        (
            "kafka-consumer-groups",
            "all-groups all-topics by-duration delete delete-offsets describe dry-run execute export from-file group \
             list members offsets reset-offsets shift-by state timeout to-current to-datetime to-earliest to-latest \
             to-offset topic type validate-regex verbose",
        ),
        (
            "kafka-configs",
            "add-config add-config-file all alter bootstrap-controller broker broker-defaults broker-logger client \
             client-defaults client-metrics delete-config describe entity-default entity-name entity-type group ip \
             ip-defaults topic user user-defaults",
        ),
    ];

    #[test]
    fn every_option_of_the_originals_is_supported_without_effect_or_refused() {
        let all = Script::command();
        all.clone().debug_assert();
        for (name, options) in ORIGINALS {
            let script = all.find_subcommand(name).unwrap();
            let is_declared = |option: &str| script.get_arguments().any(|own| own.get_long() == Some(option));
            for option in options.split_whitespace() {
                let state = options_of(name)
                    .iter()
                    .chain(COMMON)
                    .find(|(known, _)| *known == option);
                match state {
                    None => assert!(is_declared(option), "{name} --{option}"),
                    Some((_, AliasOf(other))) => {
                        assert!(is_declared(other.split('=').next().unwrap()), "{other}")
                    }
                    Some(_) => assert!(!is_declared(option), "{name} --{option}"),
                }
            }
        }
    }

    #[test]
    fn other_spellings_become_the_declared_ones() {
        let spelt = |line: &str| {
            let all = Script::command();
            let script = all.find_subcommand("kafka-console-producer").unwrap();
            normalize(script, line.split(' ').map(OsString::from)).map(|words| words.join(" ".as_ref()))
        };
        let line = "--broker-list=a:1 --request-required-acks -1 --sync -topic t --timeout=5 --property a=b";
        assert_eq!(
            spelt(line).unwrap(),
            "--bootstrap-server=a:1 --topic t --reader-property a=b"
        );
        assert!(
            spelt("--zookeeper=a:1")
                .unwrap_err()
                .contains("--zookeeper is not supported")
        );
    }
}
