//! Turns what earlier releases have stored into the present form, as it is read. Nothing is written back, so a cluster can
//! roll back. No other module knows those forms.

use serde::Deserialize;
use serde_json::Value;

use crate::metastore::CommandRules;
use crate::settings::DefaultGrace;

/// The `klammVersion` of new commands.
pub(crate) const COMMAND_VERSION: u64 = 6;

/// The fields that may have a command's owner. The last present one counts: 0.4.0 and 0.5.0 have stored some owners in the
/// later fields, with a text in the earlier ones that kept older nodes from starting the query.
const OWNER_FIELDS: [&str; 3] = ["klammOwner", "klammRunsAs", "klammQueryOwner"];

/// The rules for the replay of a command with this `klammVersion`. The first release has stored none, and neither does ksqlDB.
pub(crate) fn command_rules(version: Option<u64>) -> CommandRules {
    let mut rules = CommandRules {
        is_new: false,
        checks_replacements: version.is_some(),
        ..CommandRules::default()
    };
    if version < Some(6) {
        rules.defaults.lacks_cache = true;
        rules.defaults.writes_null_as_zero = true;
        // Users have erased rows in that way, and those must not return.
        rules.defaults.obeys_foreign_tombstones = true;
        rules.defaults.grace = DefaultGrace::RestOfDayOrNone;
    }
    if version < Some(5) {
        rules.defaults.grace = DefaultGrace::DayOrNone;
        rules.defaults.collect_max = Some(1000);
    }
    if version < Some(3) {
        rules.checks_topics = false;
        rules.queries_max = 100;
    }
    rules
}

/// The owner that a stored command names, as JSON.
pub(crate) fn owner_of(command: &Value) -> Option<String> {
    let owner = OWNER_FIELDS.iter().rev().find_map(|name| command.get(name));
    owner.filter(|owner| !owner.is_null()).map(Value::to_string)
}

/// The times in an offset's metadata that 0.5.0 has stored beside the usual ones, in which it counted rows from the future.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PresentTimes {
    /// Replaces `latestMs`.
    latest_present_ms: Option<i64>,
    /// Bounds the partition's own time, as `limitMs` does.
    greatest_present_ms: Option<i64>,
}

impl PresentTimes {
    pub(crate) fn convert(self, latest_ms: &mut Option<i64>, limit_ms: &mut Option<i64>) {
        *latest_ms = self.latest_present_ms.or(*latest_ms);
        *limit_ms = limit_ms.iter().copied().chain(self.greatest_present_ms).min();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_owner_is_read_from_the_commands_of_every_release() {
        let needs = "this query needs Klamm 0.5.0";
        for owner in [json!({"name": "alice"}), Value::Null] {
            for command in [
                json!({"klammOwner": owner}),
                json!({"klammOwner": needs, "klammRunsAs": owner}),
                json!({"klammOwner": needs, "klammRunsAs": needs, "klammQueryOwner": owner}),
            ] {
                let expected = (!owner.is_null()).then(|| owner.to_string());
                assert_eq!(owner_of(&command), expected, "{command}");
            }
        }
    }
}
