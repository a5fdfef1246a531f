//! The constraints that the library lacks or gets wrong: patterns with look-around or Java's syntax, exact arithmetic, and some formats.
//!
//! The library's only extension is a `format`, whose function gets nothing but the value. So each check of a schema has a
//! numbered format, and its function finds the check in a variable of the validating thread.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};

use bigdecimal::{BigDecimal, Zero};
use boon::{Format, InstanceToken, SchemaIndex, Schemas, ValidationError};
use serde_json::{Map, Value};

use super::long_numbers::LongNumbers;
use crate::ValueError;
use crate::java_regex::{JavaRegex, StepLimit};

/// How many different checks a schema may have.
pub(crate) const OWN_CHECKS_MAX: usize = 256;

/// From here on, the library's doubles cannot tell an integer from the next one.
const EXACT_DOUBLE_MAX: f64 = 9_007_199_254_740_992.0;

/// One constraint, which holds for values of other types.
pub(crate) enum OwnCheck {
    Pattern(String, Arc<JavaRegex>),
    /// A format's name, and its test.
    Format(String, fn(&str) -> bool),
    /// The format `regex`.
    PatternSyntax,
    /// `multipleOf` and the bounds, each with its keyword and its digits.
    Number(Vec<(&'static str, String)>),
    /// `patternProperties` and `additionalProperties`, with the indexes of their subschemas.
    Members {
        patterns: Vec<(Arc<JavaRegex>, usize)>,
        declared: BTreeSet<String>,
        additional: Option<usize>,
    },
}

/// A compiled schema with its own checks.
pub(crate) struct CheckedSchemas {
    pub schemas: Schemas,
    pub checks: Vec<OwnCheck>,
    /// The library's index for each subschema that a check applies.
    pub applied: BTreeMap<usize, SchemaIndex>,
}

/// The validation that a thread is running.
struct ActiveValidation {
    schemas: Arc<CheckedSchemas>,
    /// Those of the value.
    long_numbers: LongNumbers,
    pattern_steps: StepLimit,
    /// A search that was cut off is no mismatch, which `not` would turn into a success.
    is_cut_off: Cell<bool>,
}

thread_local! {
    static ACTIVE: RefCell<Option<Rc<ActiveValidation>>> = const { RefCell::new(None) };
}

impl CheckedSchemas {
    /// Runs a validation in which Java's patterns may take this many steps; `None` if they need more.
    pub(crate) fn run<T>(
        self: &Arc<Self>,
        pattern_steps: usize,
        long_numbers: &LongNumbers,
        validate: impl FnOnce() -> T,
    ) -> Option<T> {
        if self.checks.is_empty() {
            return Some(validate());
        }
        let active = Rc::new(ActiveValidation {
            schemas: Arc::clone(self),
            long_numbers: long_numbers.clone(),
            pattern_steps: StepLimit::new(pattern_steps),
            is_cut_off: Cell::new(false),
        });
        ACTIVE.set(Some(Rc::clone(&active)));
        let result = validate();
        ACTIVE.set(None);
        (!active.is_cut_off.get()).then_some(result)
    }
}

impl ActiveValidation {
    fn check(&self, index: usize, value: &Value) -> Result<(), ValueError> {
        match (&self.schemas.checks[index], value) {
            (OwnCheck::Pattern(pattern, regex), Value::String(text)) if !self.finds(regex, text) => {
                Err(format!("'{text:.100}' does not match pattern '{pattern:.150}'").into())
            }
            (OwnCheck::Format(name, is_valid), Value::String(text)) if !is_valid(text) => {
                Err(format!("'{text:.100}' is not a valid {name}").into())
            }
            (OwnCheck::PatternSyntax, Value::String(text)) => self.check_syntax(text),
            (OwnCheck::Number(limits), _) if let Some(digits) = self.long_numbers.digits(value) => {
                check_number(limits, &digits)
            }
            (
                OwnCheck::Members {
                    patterns,
                    declared,
                    additional,
                },
                Value::Object(members),
            ) => members.iter().try_for_each(|(name, member)| {
                let matching = patterns.iter().filter(|(regex, _)| self.finds(regex, name));
                let mut subschemas = Vec::from_iter(matching.map(|(_, subschema)| *subschema));
                if subschemas.is_empty() && !declared.contains(name) {
                    subschemas.extend(additional);
                }
                subschemas.iter().try_for_each(|subschema| {
                    let CheckedSchemas { schemas, applied, .. } = &*self.schemas;
                    let result = schemas.validate(member, applied[subschema]);
                    result.map_err(|error| first_cause(&error).at(&format!("{name:.100}")))
                })
            }),
            _ => Ok(()),
        }
    }

    fn check_syntax(&self, pattern: &str) -> Result<(), ValueError> {
        let charge = |steps| {
            let charged = self.pattern_steps.charge(steps);
            charged.inspect_err(|_| self.is_cut_off.set(true))
        };
        Ok(JavaRegex::new(pattern, &charge).map(drop)?)
    }

    fn finds(&self, regex: &JavaRegex, text: &str) -> bool {
        if self.is_cut_off.get() {
            return false;
        }
        let charge = |steps| self.pattern_steps.charge(steps);
        let found = regex.search(text, &charge).find();
        self.is_cut_off.set(found.is_err());
        matches!(found, Ok(Some(_)))
    }
}

/// The constraints of a subschema on numbers, unless the library gets them right. It divides doubles, by which 19.99 is no
/// multiple of 0.01, and knows only its draft's form of an exclusive bound.
pub(crate) fn number_limits(
    keywords: &Map<String, Value>,
    long_numbers: &LongNumbers,
    is_draft_4: bool,
) -> Option<Vec<(&'static str, String)>> {
    let number = |keyword: &str| keywords.get(keyword).filter(|value| value.is_number());
    let mut limits = Vec::from_iter(number("multipleOf").map(|factor| ("multipleOf", factor)));
    let mut is_needed = !limits.is_empty();
    for (bound, exclusive) in [("minimum", "exclusiveMinimum"), ("maximum", "exclusiveMaximum")] {
        let flag = keywords.get(exclusive);
        is_needed |= flag.is_some_and(|flag| flag.is_boolean() != is_draft_4);
        let is_exclusive = flag.is_some_and(|flag| *flag == true);
        limits.extend(number(bound).map(|limit| (if is_exclusive { exclusive } else { bound }, limit)));
        limits.extend(number(exclusive).map(|limit| (exclusive, limit)));
    }
    let is_inexact = |limit: &Value| {
        long_numbers.has(limit)
            || limit
                .as_f64()
                .is_some_and(|limit| limit.abs() >= EXACT_DOUBLE_MAX)
    };
    is_needed |= limits.iter().any(|(_, limit)| is_inexact(limit));
    let with_digits = limits
        .into_iter()
        .filter_map(|(keyword, limit)| Some((keyword, long_numbers.digits(limit)?)));
    is_needed.then(|| with_digits.collect())
}

fn check_number(limits: &[(&str, String)], number: &str) -> Result<(), ValueError> {
    let exact = |digits: &str| digits.parse::<BigDecimal>().unwrap_or_default();
    let value = exact(number);
    for (keyword, written) in limits {
        let limit = exact(written);
        let (holds, relation) = match *keyword {
            "minimum" => (value >= limit, ">="),
            "maximum" => (value <= limit, "<="),
            "exclusiveMinimum" => (value > limit, ">"),
            "exclusiveMaximum" => (value < limit, "<"),
            _ => (limit.is_zero() || (&value % &limit).is_zero(), "a multiple of "),
        };
        if !holds {
            return Err(format!("must be {relation}{written}, but got {number}").into());
        }
    }
    Ok(())
}

type FormatFn = fn(&Value) -> Result<(), Box<dyn Error>>;

fn run_check<const ROW: usize, const COLUMN: usize>(value: &Value) -> Result<(), Box<dyn Error>> {
    run_active(16 * ROW + COLUMN, value)
}

#[inline(never)]
fn run_active(index: usize, value: &Value) -> Result<(), Box<dyn Error>> {
    let active = ACTIVE.with_borrow(Option::clone).ok_or("no validation runs")?;
    Ok(active.check(index, value)?)
}

/// The format that runs the check with this index.
pub(crate) fn format_of(index: usize) -> Format {
    macro_rules! table {
        ($($row:literal)*) => { [$(table!($row: 0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15)),*] };
        ($row:literal: $($column:literal)*) => { [$(run_check::<$row, $column>),*] };
    }
    static FUNCTIONS: [[FormatFn; 16]; OWN_CHECKS_MAX / 16] = table!(0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15);
    static NAMES: LazyLock<Vec<String>> =
        LazyLock::new(|| Vec::from_iter((0..OWN_CHECKS_MAX).map(|index| format!("klamm-{index}"))));
    Format {
        name: NAMES[index].as_str(),
        func: FUNCTIONS[index / 16][index % 16],
    }
}

/// The innermost error. Among the branches of a union, it is the one that has come furthest into the value.
pub(crate) fn first_cause(error: &ValidationError<'_, '_>) -> ValueError {
    let causes = error.causes.iter().map(first_cause);
    causes
        .min_by_key(|cause| std::cmp::Reverse(cause.path.len()))
        .unwrap_or_else(|| {
            let own = match &error.kind {
                boon::ErrorKind::Format { err, .. } => err.downcast_ref::<ValueError>().cloned(),
                boon::ErrorKind::FalseSchema => Some("the schema allows no value here".into()),
                _ => None,
            };
            let problem = own.unwrap_or_else(|| format!("{:.300}", error.kind.to_string()).into());
            let steps = error.instance_location.tokens.iter().rev();
            steps.fold(problem, |problem, step| match step {
                InstanceToken::Prop(name) => problem.at(&format!("{name:.100}")),
                InstanceToken::Item(index) => problem.at_index(*index),
            })
        })
}
