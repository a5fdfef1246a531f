//! [`Silence`]: the acceptance of a problem for a time.
//!
//! The silences are the entries of a setting for all brokers, so they reach every node, outlast restarts, and need the right to
//! change the cluster's settings. An entry is `PROBLEM:UNTIL_MS` or `PROBLEM:UNTIL_MS:SUBJECT`, with the subject percent-encoded.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The setting with the silences.
pub const SILENCES: &str = "klamm.health.silences";

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'/');

/// A problem that fails no check and raises no alert for a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Silence {
    /// The problem's name.
    pub problem: String,
    /// Without a subject, it covers all findings of the problem.
    pub subject: Option<String>,
    /// Its end, in milliseconds since 1970.
    pub until_ms: i64,
}

impl Silence {
    /// The silences in a value of [`SILENCES`], also those that have ended.
    pub fn all_in(setting: &str) -> impl Iterator<Item = Silence> {
        setting.split(',').filter_map(|entry| {
            let mut fields = entry.trim().splitn(3, ':');
            Some(Silence {
                problem: fields.next()?.to_owned(),
                until_ms: fields.next()?.parse().ok()?,
                subject: fields
                    .next()
                    .map(|subject| percent_decode_str(subject).decode_utf8_lossy().into_owned()),
            })
        })
    }

    /// Its entry in that setting.
    pub fn entry(&self) -> String {
        let Silence {
            problem, until_ms, ..
        } = self;
        match &self.subject {
            Some(subject) => format!("{problem}:{until_ms}:{}", utf8_percent_encode(subject, ESCAPED)),
            None => format!("{problem}:{until_ms}"),
        }
    }

    /// Whether it applies to this problem and subject.
    pub fn covers(&self, problem: &str, subject: Option<&str>) -> bool {
        self.problem == problem && (self.subject.is_none() || self.subject.as_deref() == subject)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_subject_survives_the_setting_and_a_broken_entry_silences_nothing() {
        let silences = [Some("a,b: 100% é"), None].map(|subject| Silence {
            problem: "KlammRecordsMissed".to_owned(),
            subject: subject.map(str::to_owned),
            until_ms: 5,
        });
        let setting = format!(
            "{},KlammDown,KlammDown:soon, {}",
            silences[0].entry(),
            silences[1].entry()
        );
        assert_eq!(Vec::from_iter(Silence::all_in(&setting)), silences);
    }
}
