//! Regular expressions in the settings and signals of connectors. They are Java's, and have to match a whole name.
//! Compiling and matching them has a bounded cost.
//!
//! Two things go beyond Java, because a mask in a stored connector must not stop matching: `\w`, `\d`, `\s` and `\b` know
//! Unicode, and `[[:alpha:]]` is a named class.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::OnceLock;

use klamm_formats::java_regex::{JavaRegex, LiteralIndex, ReplacementToken, StepLimit};

use crate::ConnectError;

/// The work for compiling all patterns of a list: about 10,000 names of tables. It bounds their memory too.
const COMPILING_STEPS_MAX: usize = 256 << 20;

/// The work for matching one name: a thousand times that of an ordinary pattern.
const MATCHING_STEPS_MAX: usize = 4 << 20;

/// Java's names for the classes of POSIX.
const POSIX_CLASSES: [&str; 13] = [
    "ASCII", "Alnum", "Alpha", "Blank", "Cntrl", "Digit", "Graph", "Lower", "Print", "Punct", "Space",
    "Upper", "XDigit",
];

tokio::task_local! {
    /// The first error of [`Regex::is_match`] within [`checked`].
    static MATCH_ERROR: OnceCell<ConnectError>;
}

/// A compiled pattern for names.
#[derive(Debug)]
pub struct Regex {
    text: String,
    compiled: JavaRegex,
    in_any_case: bool,
    /// The same with Unicode's classes. These are dear to compile, and make no difference for names in ASCII.
    unicode: OnceLock<Box<Result<JavaRegex, String>>>,
}

impl Regex {
    fn compiled_for(&self, name: &str) -> Result<&JavaRegex, ConnectError> {
        if name.is_ascii() || !self.text.contains('\\') {
            return Ok(&self.compiled);
        }
        let unicode = self.unicode.get_or_init(|| {
            let limit = StepLimit::new(COMPILING_STEPS_MAX);
            Box::new(compile(
                &format!("(?U){}", self.text),
                self.in_any_case,
                &|steps| limit.charge(steps),
            ))
        });
        (**unicode).as_ref().map_err(|reason| self.error(name, reason))
    }

    /// Whether it matches the whole name.
    ///
    /// # Errors
    /// [`ConnectError::Config`] if that takes too much work.
    pub(crate) fn try_match(&self, name: &str) -> Result<bool, ConnectError> {
        let limit = StepLimit::new(MATCHING_STEPS_MAX);
        let matched = self
            .compiled_for(name)?
            .matches(name, &|steps| limit.charge(steps));
        matched.map_err(|reason| self.error(name, &reason))
    }

    /// Like [`Regex::try_match`], for the filters of sources. An error counts as no match here, and then fails the
    /// surrounding [`checked`]. So no record is written that a filter or a mask should have changed.
    pub fn is_match(&self, name: &str) -> bool {
        self.try_match(name).unwrap_or_else(|error| {
            let message = error.to_string();
            if MATCH_ERROR.try_with(|first| drop(first.set(error))).is_err() {
                tracing::warn!("{message}");
            }
            false
        })
    }

    /// Parses a replacement with `$1` or `${name}`.
    pub fn replacement(&self, text: &str) -> Result<Vec<ReplacementToken>, String> {
        let limit = StepLimit::new(MATCHING_STEPS_MAX);
        self.compiled.replacement(text, &|steps| limit.charge(steps))
    }

    /// The new name; `None` if the pattern does not match the whole name. As in Kafka's `RegexRouter`, the replaced
    /// part is the first match of a search, which a reluctant pattern may end early.
    pub fn rename(
        &self,
        name: &str,
        replacement: &[ReplacementToken],
    ) -> Result<Option<String>, ConnectError> {
        if !self.try_match(name)? {
            return Ok(None);
        }
        let limit = StepLimit::new(MATCHING_STEPS_MAX);
        let renamed = self
            .compiled_for(name)?
            .replace_first(name, replacement, &|steps| limit.charge(steps));
        renamed.map(Some).map_err(|reason| self.error(name, &reason))
    }

    fn error(&self, name: &str, reason: &str) -> ConnectError {
        let text = &self.text;
        ConnectError::Config(format!(
            "the pattern {text:.200} cannot be matched with {name:.200}: {reason}"
        ))
    }
}

/// Runs a step of a task, and fails it if a call of [`Regex::is_match`] has given up.
pub(crate) async fn checked<T>(
    step: impl Future<Output = Result<T, ConnectError>>,
) -> Result<T, ConnectError> {
    let step = Box::pin(step);
    let checking = async {
        let result = step.await;
        MATCH_ERROR
            .with(|first| first.get().map(|error| ConnectError::Config(error.to_string())))
            .map_or(result, Err)
    };
    MATCH_ERROR.scope(OnceCell::new(), checking).await
}

/// A list of patterns, in which a look-up costs about as much as one pattern.
#[derive(Debug)]
pub struct RegexList {
    patterns: Vec<Regex>,
    index: LiteralIndex,
}

impl From<Vec<Regex>> for RegexList {
    fn from(patterns: Vec<Regex>) -> RegexList {
        let index = LiteralIndex::new(patterns.iter().map(|pattern| &pattern.compiled));
        RegexList { patterns, index }
    }
}

impl RegexList {
    /// Whether it has no pattern.
    pub fn is_empty(&self) -> bool {
        self.patterns.is_empty()
    }

    /// The positions of the patterns that [match](Regex::is_match) a name, in ascending order.
    pub fn matching(&self, name: &str) -> impl Iterator<Item = usize> {
        let candidates = if self.is_empty() {
            Vec::new()
        } else {
            self.index.candidates(name)
        };
        candidates
            .into_iter()
            .filter(move |at| self.patterns[*at].is_match(name))
    }

    /// Whether any pattern matches a name.
    pub fn is_match(&self, name: &str) -> bool {
        self.matching(name).next().is_some()
    }
}

/// The patterns for names in one setting. A misspelt entry has no effect, so the list reports those that match nothing.
#[derive(Debug)]
pub struct NameList {
    setting: String,
    patterns: RegexList,
    /// An entry also matches its own text, since a name may have a sign such as `$`.
    by_text: BTreeMap<String, usize>,
}

impl NameList {
    /// Compiles the entries of a setting. They match in upper or lower case.
    ///
    /// # Errors
    /// [`ConnectError::Config`] for an invalid pattern.
    pub fn new(setting: &str, entries: &[impl AsRef<str>]) -> Result<NameList, ConnectError> {
        let patterns = whole_in_any_case(entries)
            .map_err(|error| ConnectError::Config(format!("{setting}: {error}")))?;
        let texts = entries.iter().map(|entry| entry.as_ref().to_owned());
        Ok(NameList {
            setting: setting.to_owned(),
            patterns: patterns.into(),
            by_text: texts.zip(0..).collect(),
        })
    }

    /// The name of its setting.
    pub fn setting(&self) -> &str {
        &self.setting
    }

    /// Whether it has no entry.
    pub fn is_empty(&self) -> bool {
        self.patterns.is_empty()
    }

    /// The entries, as they were given.
    pub fn entries(&self) -> impl Iterator<Item = &str> {
        self.patterns.patterns.iter().map(|pattern| pattern.text.as_str())
    }

    fn matching(&self, name: &str) -> impl Iterator<Item = usize> {
        self.patterns
            .matching(name)
            .chain(self.by_text.get(name).copied())
    }

    /// Whether any entry matches a name.
    pub fn is_match(&self, name: &str) -> bool {
        self.matching(name).next().is_some()
    }

    /// The index of the first entry that matches a name.
    pub fn position(&self, name: &str) -> Option<usize> {
        self.matching(name).min()
    }

    /// The entries that match none of these names.
    pub fn unmatched(&self, names: &[impl AsRef<str>]) -> Vec<&str> {
        let mut counts = vec![0_usize; self.patterns.patterns.len()];
        for index in names.iter().flat_map(|name| self.matching(name.as_ref())) {
            counts[index] += 1;
        }
        let unmatched = self.entries().zip(counts).filter(|(_, count)| *count == 0);
        unmatched.map(|(entry, _)| entry).collect()
    }

    /// A sentence about the entries that match none of these names. `what` is their kind, such as "table".
    pub fn report(&self, names: &[impl AsRef<str>], what: &str) -> Option<String> {
        let unmatched = self.unmatched(names).join(", ");
        (!unmatched.is_empty()).then(|| format!("{}: {unmatched:.500} matches no {what}", self.setting))
    }
}

/// Compiles a pattern.
pub fn whole(pattern: &str) -> Result<Regex, String> {
    Ok(compiled(&[pattern], false)?.remove(0))
}

/// Compiles a list of patterns.
pub(crate) fn whole_list(patterns: &[impl AsRef<str>]) -> Result<Vec<Regex>, String> {
    compiled(patterns, false)
}

/// Compiles a list of patterns that match in upper or lower case.
pub fn whole_in_any_case(patterns: &[impl AsRef<str>]) -> Result<Vec<Regex>, String> {
    compiled(patterns, true)
}

fn compiled(patterns: &[impl AsRef<str>], in_any_case: bool) -> Result<Vec<Regex>, String> {
    let limit = StepLimit::new(COMPILING_STEPS_MAX);
    let charge = |steps| {
        limit.charge(steps).map_err(|_| {
            "the patterns would take too long to compile: use fewer patterns, or fewer classes of characters".to_owned()
        })
    };
    let regex = |text: &str| {
        Ok(Regex {
            text: text.to_owned(),
            compiled: compile(text, in_any_case, &charge)?,
            in_any_case,
            unicode: OnceLock::new(),
        })
    };
    patterns.iter().map(AsRef::as_ref).map(regex).collect()
}

fn compile(
    text: &str,
    in_any_case: bool,
    charge: &dyn Fn(usize) -> Result<(), String>,
) -> Result<JavaRegex, String> {
    let mut text = text.to_owned();
    if text.contains("[:") {
        for class in POSIX_CLASSES {
            let name = class.to_lowercase();
            text = text.replace(&format!("[:{name}:]"), &format!(r"\p{{{class}}}"));
            text = text.replace(&format!("[:^{name}:]"), &format!(r"\P{{{class}}}"));
        }
        text = text.replace("[:word:]", r"\w");
    }
    match in_any_case {
        true => JavaRegex::ignoring_case(&text, charge),
        false => JavaRegex::new(&text, charge),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_whole_names_and_a_long_one_is_refused() {
        let either = whole_in_any_case(&["a|b|ä"]).unwrap().remove(0);
        assert!(either.is_match("B") && either.is_match("Ä") && !either.is_match("ab"));
        assert!(!whole("a|b").unwrap().is_match("B"));
        assert!(whole("a|ab").unwrap().is_match("ab"));
        assert!(whole(&r"\w".repeat(200_000)).is_err());
    }

    #[test]
    fn a_mask_of_release_0_2_still_matches_its_columns() {
        let list =
            RegexList::from(whole_in_any_case(&[r"shop\.kunden\.\w+", r".*\.card_[[:digit:]]+"]).unwrap());
        let names = ["shop.kunden.straße", "shop.kunden.a–b", "a.card_12", "a.card_d"];
        assert_eq!(names.map(|name| list.is_match(name)), [true, false, true, false]);
    }

    #[test]
    fn a_list_has_look_around() {
        let list = RegexList::from(whole_in_any_case(&[r"shop\.(?!_).*", r".*(?<!_old)\.log"]).unwrap());
        let names = ["shop.orders", "shop._orders_gho", "app.log", "app_old.log"];
        assert_eq!(names.map(|name| list.is_match(name)), [true, false, true, false]);
    }

    #[test]
    fn patterns_that_would_take_long_to_compile_are_refused() {
        for (pattern, count) in [("a{40000}", 100), (&*r"\w{0}".repeat(100), 1000)] {
            let error = whole_in_any_case(&vec![pattern; count]).unwrap_err();
            assert!(error.contains("too long to compile"), "{pattern}: {error}");
        }
    }

    #[test]
    fn in_a_list_of_3000_tables_a_name_is_compared_with_few() {
        for form in [
            "shop.tenant_orders_#",
            r"tenant_#\.customer_orders",
            r"(.*)\.orders_#_[0-9]+",
        ] {
            let texts: Vec<_> = (0..3000).map(|n| form.replace('#', &n.to_string())).collect();
            let list = RegexList::from(whole_in_any_case(&texts).unwrap());
            let names = [
                "SHOP.tenant_orders_2999",
                "tenant_2999.customer_orders",
                "a.Orders_2999_7",
            ];
            assert!(
                names.iter().all(|name| list.index.candidates(name).len() <= 4),
                "{form}"
            );
            assert_eq!(
                Vec::from_iter(names.iter().flat_map(|name| list.matching(name))),
                [2999]
            );
        }
    }

    #[test]
    fn a_name_is_replaced_as_in_java() {
        let renamed = |pattern, replacement, name| {
            let pattern = whole(pattern).unwrap();
            pattern
                .rename(name, &pattern.replacement(replacement).unwrap())
                .unwrap()
        };
        assert_eq!(
            renamed(r"(?<db>\w+)\.(?!_)(.*)", "$2x_${db}", "a.b").unwrap(),
            "bx_a"
        );
        assert_eq!(renamed("(.+?)", "<$1>", "abc").unwrap(), "<a>bc");
        assert_eq!(renamed("b", "c", "abc"), None);
        assert!(whole("(a)").unwrap().replacement("$2").is_err());
    }

    #[tokio::test]
    async fn a_match_that_gives_up_fails_the_step_of_its_task() {
        let (pattern, name) = (whole(r"(a|a)*\1b").unwrap(), "a".repeat(40));
        assert!(checked(async { Ok(pattern.is_match("aab")) }).await.unwrap());
        let error = checked(async { Ok(pattern.is_match(&name)) }).await.unwrap_err();
        assert!(
            error.to_string().contains("cannot be matched with aaa"),
            "{error}"
        );
    }
}
