//! The topics and partitions that a command line names.

use std::collections::BTreeSet;

use klamm_client::{Admin, is_internal_topic};
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use regex::Regex;

use crate::Failure;

/// The option that makes patterns of the names of topics.
#[derive(Debug, clap::Args)]
pub(crate) struct PatternArgs {
    /// Treat each TOPIC as a regular expression that matches whole names. Internal topics never match.
    #[arg(long, short = 'r')]
    regex: bool,
}

impl PatternArgs {
    /// The named topics, or those that match now.
    pub(crate) async fn topics(&self, admin: &Admin, names: &[String]) -> Result<Vec<Str>, Failure> {
        if !self.regex {
            return Ok(names.iter().map(|name| name.as_str().into()).collect());
        }
        let mut all = admin.topics().await?;
        all.retain(|name, _| !is_internal_topic(name));
        let mut found = BTreeSet::new();
        for name in names {
            let pattern = whole(name)?;
            let mut matching = all.keys().filter(|topic| pattern.is_match(topic)).peekable();
            if matching.peek().is_none() {
                return Err(Failure::Message(format!(
                    "no topic matches {name}\na pattern has to match the whole name, as orders.* does, \
                     and skips internal topics"
                )));
            }
            found.extend(matching.cloned());
        }
        Ok(found.into_iter().collect())
    }
}

/// A pattern that has to match a whole name.
pub(crate) fn whole(pattern: &str) -> Result<Regex, Failure> {
    // On its own first: `a)|(b` would break out of the brackets.
    let whole = Regex::new(pattern).and_then(|_| Regex::new(&format!("^(?:{pattern})$")));
    whole.map_err(|error| Failure::Message(error.to_string()))
}

/// All partitions of a topic, or the chosen one.
pub(crate) async fn partitions(
    admin: &Admin,
    name: &Str,
    chosen: Option<i32>,
) -> Result<BTreeSet<TopicPartition>, Failure> {
    let all = admin.topic(name).await?.partitions;
    if let Some(partition) = chosen.filter(|partition| !all.contains_key(partition)) {
        return Err(Failure::Message(format!(
            "topic {name} has no partition {partition}\n`klamm topic describe {name}` lists its partitions"
        )));
    }
    let numbers = all
        .into_keys()
        .filter(|number| chosen.is_none_or(|chosen| chosen == *number));
    Ok(numbers.map(|number| (name.clone(), number)).collect())
}
