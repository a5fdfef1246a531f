//! [`TopicSelection`]: the one syntax by which a mirror, a standby and a restore choose topics.
//!
//! | pattern | matches |
//! |---|---|
//! | `orders.v1`, only characters of topic names | that name |
//! | `tmp-*`, such characters and a final `*` | the names that begin with them |
//! | anything else, such as `pii\..*` | the whole names that this Java regular expression matches, as in MirrorMaker |
//!
//! Commas separate patterns. `pii.*` fits both of the last two rows. In an exclusion it is the prefix `pii.`, because
//! links have stored it with that meaning. Otherwise it is a regular expression.

use std::sync::Arc;

use klamm_formats::java_regex::{JavaRegex, StepLimit};

/// The work for compiling a pattern: about 5,000 characters.
const COMPILING_STEPS_MAX: usize = 2 << 20;

/// The work for matching one name. An ordinary pattern needs a thousandth of it.
const MATCHING_STEPS_MAX: usize = 4 << 20;

/// The topics that patterns include and do not exclude. The default selects all topics.
#[derive(Clone, Debug, Default)]
pub struct TopicSelection {
    included: Vec<TopicPattern>,
    excluded: Vec<TopicPattern>,
}

/// A pattern that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{pattern}` is not a topic's name, a prefix with a final *, or a regular expression: {reason}")]
pub struct InvalidPattern {
    /// The pattern.
    pub pattern: String,
    /// What is wrong with it.
    pub reason: String,
}

/// A pattern that probably does not do what its author expects.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants and their fields")]
pub enum SelectionWarning {
    #[error("no topic matches `{pattern}`")]
    IncludesNothing { pattern: String },
    #[error("`{pattern}` excludes nothing, as no topic matches it")]
    ExcludesNothing { pattern: String },
    /// MirrorMaker would exclude `topic` too.
    #[error(
        "`{prefix}*` excludes only the names that begin with `{prefix}`, and so not {topic}. As a regular expression, write `({prefix}*)`"
    )]
    ReadAsPrefix { prefix: String, topic: String },
    #[error("`{pattern}` needs too much computation for the topic {topic}, which is therefore left out")]
    TooCostly { pattern: String, topic: String },
}

#[derive(Clone, Debug)]
struct TopicPattern {
    text: String,
    kind: PatternKind,
}

#[derive(Clone, Debug)]
enum PatternKind {
    Name,
    Prefix(String),
    Regex(Arc<JavaRegex>),
}

impl TopicSelection {
    /// Reads the values of `--topic` and `--exclude-topic`. Without an included pattern, all topics are included.
    ///
    /// # Errors
    /// If a pattern is invalid, or an included value is empty: a script's unset variable must not select all topics.
    pub fn new(
        included: &[impl AsRef<str>],
        excluded: &[impl AsRef<str>],
    ) -> Result<TopicSelection, InvalidPattern> {
        let mut selection = TopicSelection::excluding(excluded)?;
        for list in included {
            let patterns = split_list(list.as_ref());
            if patterns.is_empty() {
                return Err(InvalidPattern {
                    pattern: list.as_ref().to_owned(),
                    reason: "it is empty".to_owned(),
                });
            }
            for text in patterns {
                selection.included.push(match text.ends_with(".*") {
                    true => TopicPattern::regex(text)?,
                    false => TopicPattern::parse(text)?,
                });
            }
        }
        Ok(selection)
    }

    /// Selects all topics but these.
    ///
    /// # Errors
    /// If a pattern is invalid.
    pub fn excluding(excluded: &[impl AsRef<str>]) -> Result<TopicSelection, InvalidPattern> {
        let patterns = excluded.iter().flat_map(|list| split_list(list.as_ref()));
        Ok(TopicSelection {
            included: Vec::new(),
            excluded: patterns.map(TopicPattern::parse).collect::<Result<_, _>>()?,
        })
    }

    /// Whether a topic is included and not excluded. A pattern that is too costly for the name leaves the topic out.
    pub fn selects(&self, topic: &str) -> bool {
        let is_included = |pattern: &TopicPattern| pattern.matches(topic) == Some(true);
        (self.included.is_empty() || self.included.iter().any(is_included))
            && (self.excluded.iter()).all(|pattern| pattern.matches(topic) == Some(false))
    }

    /// Whether a topic is included by its exact name, which may select an internal topic that patterns should not reach.
    pub fn names(&self, topic: &str) -> bool {
        (self.included.iter())
            .any(|pattern| matches!(pattern.kind, PatternKind::Name) && pattern.text == topic)
    }

    /// The included patterns, without lists.
    pub fn included(&self) -> impl Iterator<Item = &str> {
        self.included.iter().map(|pattern| pattern.text.as_str())
    }

    /// The excluded patterns, without lists. [`TopicSelection::excluding`] reads them again.
    pub fn excluded(&self) -> impl Iterator<Item = &str> {
        self.excluded.iter().map(|pattern| pattern.text.as_str())
    }

    /// Whether a pattern is a regular expression.
    pub(crate) fn has_regex(&self) -> bool {
        (self.included.iter().chain(&self.excluded))
            .any(|pattern| matches!(pattern.kind, PatternKind::Regex(_)))
    }

    /// Compares each pattern with the topics that exist. A command prints the warnings before it copies anything.
    pub fn warnings(&self, topics: &[impl AsRef<str>]) -> Vec<SelectionWarning> {
        let topics = || topics.iter().map(AsRef::as_ref);
        let matches_nothing =
            |pattern: &&TopicPattern| topics().all(|topic| pattern.matches(topic) == Some(false));
        let mut warnings = Vec::new();
        for pattern in self.included.iter().filter(matches_nothing) {
            let pattern = pattern.text.clone();
            warnings.push(SelectionWarning::IncludesNothing { pattern });
        }
        for pattern in &self.excluded {
            if let PatternKind::Prefix(prefix) = &pattern.kind
                && let Some(stem) = prefix.strip_suffix('.')
                && let Some(topic) = topics().find(|topic| topic.starts_with(stem) && self.selects(topic))
            {
                let (prefix, topic) = (prefix.clone(), topic.to_owned());
                warnings.push(SelectionWarning::ReadAsPrefix { prefix, topic });
            } else if matches_nothing(&pattern) {
                let pattern = pattern.text.clone();
                warnings.push(SelectionWarning::ExcludesNothing { pattern });
            }
        }
        for pattern in self.included.iter().chain(&self.excluded) {
            if let Some(topic) =
                topics().find(|topic| pattern.matches(topic).is_none() && !self.selects(topic))
            {
                let (pattern, topic) = (pattern.text.clone(), topic.to_owned());
                warnings.push(SelectionWarning::TooCostly { pattern, topic });
            }
        }
        warnings
    }
}

impl TopicPattern {
    fn parse(text: &str) -> Result<TopicPattern, InvalidPattern> {
        let is_plain =
            |text: &str| (text.bytes()).all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        let kind = match text.strip_suffix('*') {
            Some(prefix) if is_plain(prefix) => PatternKind::Prefix(prefix.to_owned()),
            None if is_plain(text) => PatternKind::Name,
            _ => return TopicPattern::regex(text),
        };
        let text = text.to_owned();
        Ok(TopicPattern { text, kind })
    }

    fn regex(text: &str) -> Result<TopicPattern, InvalidPattern> {
        let limit = StepLimit::new(COMPILING_STEPS_MAX);
        let regex = JavaRegex::new(text, &|steps| limit.charge(steps)).map_err(|reason| {
            let repetition = format!("Invalid regular expression pattern: {text:.200}: ");
            InvalidPattern {
                pattern: text.to_owned(),
                reason: reason.strip_prefix(&repetition).unwrap_or(&reason).to_owned(),
            }
        })?;
        Ok(TopicPattern {
            text: text.to_owned(),
            kind: PatternKind::Regex(Arc::new(regex)),
        })
    }

    /// `None` if the pattern needs too much computation for this name.
    fn matches(&self, topic: &str) -> Option<bool> {
        match &self.kind {
            PatternKind::Name => Some(self.text == topic),
            PatternKind::Prefix(prefix) => Some(topic.starts_with(prefix)),
            PatternKind::Regex(regex) => {
                let limit = StepLimit::new(MATCHING_STEPS_MAX);
                regex.matches(topic, &|steps| limit.charge(steps)).ok()
            }
        }
    }
}

/// Splits a list at its commas, except those in brackets, as in `\d{1,3}`.
fn split_list(list: &str) -> Vec<&str> {
    let mut depth = 0_usize;
    let mut is_escaped = false;
    let is_separator = |character: char| {
        match (std::mem::take(&mut is_escaped), character) {
            (false, '\\') => is_escaped = true,
            (false, '(' | '[' | '{') => depth += 1,
            (false, ')' | ']' | '}') => depth = depth.saturating_sub(1),
            (false, ',') => return depth == 0,
            _ => {}
        }
        false
    };
    let patterns = list
        .trim_start_matches('\u{feff}')
        .split(is_separator)
        .map(str::trim);
    patterns.filter(|pattern| !pattern.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOPICS: [&str; 9] = [
        "orders",
        "orders.v1",
        "orders_v1",
        "pii.cards",
        "pii_cards",
        "shard-12",
        "shard-1234",
        "tmp",
        "tmp-a",
    ];

    fn selection(included: &[&str], excluded: &[&str]) -> TopicSelection {
        TopicSelection::new(included, excluded).unwrap()
    }

    fn included_by(pattern: &str) -> String {
        let selection = selection(&[pattern], &[]);
        Vec::from_iter(TOPICS.into_iter().filter(|topic| selection.selects(topic))).join(" ")
    }

    fn excluded_by(pattern: &str) -> String {
        let selection = selection(&[], &[pattern]);
        Vec::from_iter(TOPICS.into_iter().filter(|topic| !selection.selects(topic))).join(" ")
    }

    #[test]
    fn a_pattern_includes_and_excludes_the_same_topics() {
        for (pattern, expected) in [
            ("orders", "orders"),
            ("orders.v1", "orders.v1"),
            ("Orders", ""),
            ("tmp-*", "tmp-a"),
            ("*", &TOPICS.join(" ")),
            (r"pii\..*", "pii.cards"),
            ("(pii.*)", "pii.cards pii_cards"),
            ("orders|tmp", "orders tmp"),
            (r".*[\-\.]v1", "orders.v1"),
            ("(?!orders|pii|shard).*", "tmp tmp-a"),
            ("(?i)ORDERS", "orders"),
            (r"shard-\d{1,3}, tmp", "shard-12 tmp"),
            ("\u{feff}orders ,, tmp-*\r\n", "orders tmp-a"),
        ] {
            assert_eq!(included_by(pattern), expected, "{pattern}");
            assert_eq!(excluded_by(pattern), expected, "{pattern}");
        }
    }

    #[test]
    fn an_exclusion_with_a_final_dot_and_star_stays_a_prefix() {
        assert_eq!(excluded_by("pii.*"), "pii.cards");
        assert_eq!(excluded_by(".*"), "");
        assert_eq!(included_by("pii.*"), "pii.cards pii_cards");
        assert_eq!(included_by(".*"), TOPICS.join(" "));
    }

    #[test]
    fn an_exclusion_wins_and_its_stored_form_means_the_same() {
        let chosen = selection(&["orders*"], &[r"tmp, .*_v\d{1,2}"]);
        assert!(chosen.selects("orders.v1") && !chosen.selects("orders_v1") && !chosen.selects("pii.cards"));
        let stored = Vec::from_iter(chosen.excluded());
        assert_eq!(stored, ["tmp", r".*_v\d{1,2}"]);
        assert!(!TopicSelection::excluding(&stored).unwrap().selects("orders_v1"));
        assert!(chosen.has_regex() && !selection(&["a"], &["pii.*"]).has_regex());
        assert!(selection(&["a,b*"], &[]).names("a") && !chosen.names("orders"));
    }

    #[test]
    fn invalid_patterns_are_refused() {
        for pattern in ["*tmp", "a(", "a)|(b", "[a", "", " , "] {
            let error = TopicSelection::new(&[pattern], &[""]).unwrap_err();
            assert_eq!(error.pattern, pattern);
        }
        assert!(TopicSelection::excluding(&["orders,*tmp"]).is_err());
    }

    #[test]
    fn patterns_that_miss_are_reported() {
        let warnings = selection(&["*", "order"], &["tmp-*", r"cards\..*", "pii.*"]).warnings(&TOPICS);
        assert_eq!(
            Vec::from_iter(warnings.iter().map(ToString::to_string)),
            [
                "no topic matches `order`",
                r"`cards\..*` excludes nothing, as no topic matches it",
                "`pii.*` excludes only the names that begin with `pii.`, and so not pii_cards. As a regular expression, \
                 write `(pii.*)`",
            ]
        );
        assert_eq!(selection(&[], &["pii.*", "pii_*"]).warnings(&TOPICS), []);
    }

    #[test]
    fn a_topic_for_which_an_exclusion_is_too_costly_is_left_out_and_reported() {
        let topic = "a".repeat(200);
        let chosen = selection(&[], &[r"(a*)(a*)(a*)(a*)(a*)\1\2\3\4\5b"]);
        assert!(!chosen.selects(&topic) && chosen.selects("orders"));
        assert!(matches!(
            chosen.warnings(&[topic])[..],
            [SelectionWarning::TooCostly { .. }]
        ));
    }
}
