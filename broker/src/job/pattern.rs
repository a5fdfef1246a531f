//! Regular expressions of clients, for transactional ids and topic names. Matching takes time in proportion to the
//! length of the names.

use std::sync::Arc;

use klamm_consensus::MetadataImage;
use klamm_protocol::Str;
use klamm_security::acl::{Operation, ResourceType};
use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson;
use regex_automata::util::syntax;
use regex_automata::{Anchored, Input, MatchError, MatchKind};

use super::re2;
use crate::base::limits::{
    PATTERN_BRACKETS_MAX, PATTERN_BYTES_MAX, PATTERN_CLASSES_MAX, SEARCH_BYTES_MAX, SUBSCRIBED_TOPICS_MAX,
};
use crate::config::BrokerConfig;
use crate::{ConnectionInfo, RequestId};

/// How often the search's cache may fill up. After that, each character would cost as much as the pattern is large, so
/// the search ends: `[ab]*a[ab]{400}c` would take seconds for a few long ids.
const CACHES_MAX: usize = 1;

/// A job that has found more names than this runs to its end. While it waits for its next turn, its names take memory.
const NAMES_KEPT_MAX: usize = 1_000;

/// A [small](Pattern::small) pattern gets this much less memory, and has at most this many bytes.
const SMALL_DIVISOR: usize = 8;
const SMALL_TEXT_BYTES: usize = 1024;

type PatternError = Box<dyn std::error::Error>;

/// A pattern that has to match a whole name.
pub(crate) struct Pattern {
    automaton: DFA,
    cache: Cache,
}

impl Pattern {
    /// Parses a pattern, in a few milliseconds at most.
    ///
    /// # Errors
    /// It is invalid or too large.
    pub(crate) fn new(text: &str) -> Result<Pattern, PatternError> {
        // Ignoring case in all of Unicode takes some 9 ms for each wide class.
        let is_unicode = !flags(text).any(|flag| flag == 'i');
        Pattern::parse(text, is_unicode, 1)
    }

    /// The same for patterns of which the broker keeps many. Their classes know only ASCII.
    ///
    /// # Errors
    /// It is invalid or too large.
    pub(crate) fn small(text: &str) -> Result<Pattern, PatternError> {
        if text.len() > SMALL_TEXT_BYTES {
            return Err(format!("a pattern may have at most {SMALL_TEXT_BYTES} bytes").into());
        }
        Pattern::parse(text, false, SMALL_DIVISOR)
    }

    fn parse(text: &str, is_unicode: bool, divisor: usize) -> Result<Pattern, PatternError> {
        let text = &re2::translated(text);
        // The first would turn Unicode on again, and the second could hide other flags.
        if let Some(flag) = flags(text).find(|flag| matches!(flag, 'u' | 'x')) {
            return Err(format!("the flag {flag} is not supported").into());
        }
        if text.matches('[').count() > PATTERN_BRACKETS_MAX {
            return Err(
                format!("a pattern may have at most {PATTERN_BRACKETS_MAX} classes in brackets").into(),
            );
        }
        let is_class = |pair: &&[u8]| pair[0] == b'\\' && pair[1].is_ascii_alphabetic();
        if is_unicode && text.as_bytes().windows(2).filter(is_class).count() > PATTERN_CLASSES_MAX {
            return Err(
                format!("a pattern may have at most {PATTERN_CLASSES_MAX} classes such as \\w").into(),
            );
        }
        let size = thompson::Config::new()
            .utf8(is_unicode)
            .nfa_size_limit(Some(PATTERN_BYTES_MAX / divisor));
        let search = DFA::config()
            .match_kind(MatchKind::All)
            .unicode_word_boundary(true)
            .cache_capacity(SEARCH_BYTES_MAX / divisor)
            .minimum_cache_clear_count(Some(CACHES_MAX));
        let automaton = DFA::builder()
            .syntax(syntax::Config::new().unicode(is_unicode).utf8(is_unicode))
            .thompson(size)
            .configure(search)
            .build(&format!("^(?:{text})$"))
            .map_err(|error| cause(&error))?;
        let cache = automaton.create_cache();
        Ok(Pattern { automaton, cache })
    }

    /// Whether the pattern matches the whole name.
    ///
    /// # Errors
    /// The search would take too long.
    pub(crate) fn matches(&mut self, id: &str) -> Result<bool, MatchError> {
        let input = Input::new(id).anchored(Anchored::Yes);
        let found = self.automaton.try_search_fwd(&mut self.cache, &input)?;
        Ok(found.is_some())
    }
}

/// What the parser has found, without its drawing of the pattern. The outer errors only say that building has failed.
fn cause(mut error: &dyn std::error::Error) -> String {
    while let Some(inner) = error.source() {
        error = inner;
    }
    let text = error.to_string();
    let last = text.lines().next_back().unwrap_or_default();
    last.trim_start_matches("error: ").to_owned()
}

/// The flags that a pattern sets or clears, as in `(?i)` and `(?s-m:`. Text that only looks like that counts too.
fn flags(text: &str) -> impl Iterator<Item = char> {
    text.split("(?").skip(1).flat_map(|rest| {
        let after = rest.trim_start_matches(|letter: char| letter.is_ascii_alphabetic() || letter == '-');
        let length = if after.starts_with([')', ':']) {
            rest.len() - after.len()
        } else {
            0
        };
        rest[..length].chars()
    })
}

/// Regular expressions of a group that have to be matched with all topic names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TopicSearch {
    /// The group.
    pub group: Str,
    /// When it asked, in [`Now::elapsed_ms`](crate::Now::elapsed_ms). The group only uses the response to its latest
    /// request.
    pub since_ms: u64,
    /// The expressions.
    pub patterns: Vec<Str>,
    /// The heartbeat that caused this. Only topics that its client may describe can match.
    pub requester: RequestId,
}

/// An expression and the names of the topics that it matches, sorted.
pub(crate) type Matched = (Str, Vec<Str>);

/// A job that matches a group's regular expressions with all topic names.
pub struct MatchTopics {
    pub(crate) search: TopicSearch,
    pub(crate) image: Arc<MetadataImage>,
    pub(crate) config: Arc<BrokerConfig>,
    /// The client whose rights count for the group.
    pub(crate) client: Arc<ConnectionInfo>,
    pub(crate) found: Vec<Matched>,
}

impl MatchTopics {
    /// Matches at least one expression with all topics. Returns whether none is left.
    pub(super) fn step(&mut self) -> bool {
        while let Some(text) = self.search.patterns.pop() {
            let group = &self.search.group;
            match self.matches(&text) {
                Ok(topics) if self.names() + topics.len() > SUBSCRIBED_TOPICS_MAX => {
                    tracing::warn!(%group, expression = %text, "a group's regular expressions match too many topics: this one gets none");
                    self.found.push((text, Vec::new()));
                }
                Ok(topics) => self.found.push((text, topics)),
                Err(error) => {
                    tracing::warn!(%group, expression = %text, %error, "a regular expression cannot be matched with topics");
                }
            }
            if self.names() <= NAMES_KEPT_MAX {
                break;
            }
        }
        self.search.patterns.is_empty()
    }

    /// The number of names found so far.
    fn names(&self) -> usize {
        self.found.iter().map(|(_, topics)| topics.len()).sum()
    }

    fn matches(&self, text: &str) -> Result<Vec<Str>, PatternError> {
        let mut pattern = Pattern::new(text)?;
        let mut topics = Vec::new();
        for topic in self.image.topics() {
            if pattern.matches(&topic.name)? && self.may_see(&topic.name) {
                topics.push(topic.name.clone());
            }
        }
        topics.sort_unstable();
        Ok(topics)
    }

    fn may_see(&self, topic: &str) -> bool {
        let (rules, topic) = (&self.image.security.acls, (ResourceType::Topic, topic));
        let authorizer = self.config.security.authorizer.as_ref();
        authorizer
            .is_none_or(|authorizer| authorizer.permits(rules, &self.client, Operation::Describe, topic))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_whole_ids() {
        let matches = |pattern, id| Pattern::new(pattern).unwrap().matches(id).unwrap();
        for (pattern, id, expected) in [
            ("app-.*", "app-1", true),
            ("app-.*", "my-app-1", false),
            ("a|ab", "ab", true),
            ("a|ab", "abc", false),
            ("[\\w-]+", "Zürich-7", true),
            ("a.c", "aéc", true),
            ("", "", true),
            (r"j[\w-.]+", "ja-b.c", true),
            (r"j[\w-.]+", "ja,b", false),
            (r"\d-\p{Lu}{2,}\x{2e}", "1-AB.", true),
            (r"\Qa.b[\E+", "a.b[[", true),
            (r"\Qa.b", "axb", false),
            (r"\\Q\{", r"\Q{", true),
            ("ja|x{id}", "x{id}", true),
            ("a{,2}b{2}", "a{,2}bb", true),
        ] {
            assert_eq!(matches(pattern, id), expected, "{pattern} {id}");
        }
        assert_eq!(Pattern::new("(").err().unwrap().to_string(), "unclosed group");
        assert!(Pattern::new(r"\p{L").is_err());
        assert!(Pattern::new("((a{1000}){1000}){1000}").is_err());
    }

    #[test]
    fn a_search_that_would_take_long_is_given_up() {
        let mut random = crate::base::random::Random::new(7);
        let id: String = (0..30_000)
            .map(|_| if random.next() & 1 == 0 { 'a' } else { 'b' })
            .collect();
        assert!(Pattern::new("[ab]*a[ab]{400}c").unwrap().matches(&id).is_err());
        assert_eq!(Pattern::new("[ab]*").unwrap().matches(&id), Ok(true));
    }

    #[test]
    fn no_pattern_ignores_case_in_all_of_unicode_or_has_very_many_classes() {
        let mut pattern = Pattern::new(r"(?i)orders-[a-z]+\.\d+.*ü").unwrap();
        assert_eq!(pattern.matches("ORDERS-Eu.7 Zü"), Ok(true));
        assert_eq!(pattern.matches("ORDERS-Eu.7 ZÜ"), Ok(false));
        let nested = format!(r"(?i)[{}a]", r"\x01-\U0010FFFF&&".repeat(200));
        assert!(Pattern::new(&nested).is_err());
        for slow in [
            r"(?i)\p{Any}",
            r"(?s:(?si:\pL))",
            r"(?iu)[\s\S]",
            r"(?x)( ?i)[\s\S]",
        ] {
            assert!(Pattern::new(slow).is_err(), "{slow}");
        }
        assert!(Pattern::new(r"(?P<unit>\p{L}+)").is_ok());
        assert!(Pattern::new(&r"\d".repeat(100)).is_ok());
        assert!(Pattern::new(&format!("[a{}]", "[b]".repeat(500))).is_err());
        assert!(Pattern::new(&format!("[{}]", r"\w".repeat(1_000))).is_err());
    }

    #[test]
    fn a_small_pattern_is_enough_for_names_of_clients() {
        let mut pattern = Pattern::small(r"(?i)[\w.-]{1,64}-(app|worker)-\d+.*").unwrap();
        assert_eq!(pattern.matches("Orders.eu-APP-7 Zürich"), Ok(true));
        assert!(Pattern::small(&"a|".repeat(600)).is_err());
        assert!(Pattern::small("a{5000}").is_err());
    }
}
