//! The context for functions: the time, random numbers, and compiled patterns.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use klamm_formats::java_regex::JavaRegex;
use klamm_formats::time::Pattern;

use crate::value::Value;

/// How many patterns of each kind are kept.
const PATTERNS_MAX: usize = 16;

/// The work limit for all expressions that one input record causes, in steps of about a nanosecond. Without a limit,
/// nested lambdas could multiply the work without bound.
pub(crate) const STEPS_MAX: usize = 2 << 30;

/// The base cost of a function call in steps, regardless of its arguments.
const CALL_STEPS: usize = 100;

/// The maximum number of function errors that are kept for one record.
const ERRORS_MAX: usize = 100;

/// The reason why an expression has no value for a row. The value becomes NULL, and EXPLAIN shows a sample of
/// such reasons.
pub(crate) type EvalError = String;

/// The evaluation context of one task. The caller passes in the time and the random seed, so a replay gives the same
/// results.
#[derive(Debug)]
pub(crate) struct EvalContext {
    now_ms: Cell<i64>,
    rng_state: Cell<u64>,
    patterns: RefCell<Vec<(String, Arc<Pattern>)>>,
    regexes: RefCell<Vec<(String, Arc<JavaRegex>)>>,
    /// The remaining steps of [`STEPS_MAX`].
    steps: Cell<usize>,
    /// Set when the query is cancelled and its results are no longer needed.
    pub ended: Arc<AtomicBool>,
    /// Errors of functions whose result became NULL.
    faults: RefCell<Vec<EvalError>>,
}

impl EvalContext {
    pub(crate) fn new(seed: u64) -> EvalContext {
        EvalContext {
            now_ms: Cell::new(0),
            rng_state: Cell::new(seed | 1),
            patterns: RefCell::default(),
            regexes: RefCell::default(),
            steps: Cell::new(STEPS_MAX),
            ended: Arc::default(),
            faults: RefCell::default(),
        }
    }

    /// Records why a function's result became NULL.
    pub(crate) fn note(&self, error: EvalError) {
        let mut faults = self.faults.borrow_mut();
        if faults.len() < ERRORS_MAX {
            // Truncate the message, because it may quote a value of any size.
            faults.push(format!("{error:.1000}"));
        }
    }

    /// Takes the errors recorded since the last call.
    pub(crate) fn take_errors(&self) -> Vec<EvalError> {
        self.faults.take()
    }

    /// Resets the work limit and sets the current time for the next record.
    pub(crate) fn begin(&self, now_ms: i64) {
        self.now_ms.set(now_ms);
        self.steps.set(STEPS_MAX);
    }

    /// Charges a function call by the size of its arguments.
    ///
    /// # Errors
    /// Fails if the record exceeds the work limit.
    pub(crate) fn call(&self, bytes: usize) -> Result<(), EvalError> {
        self.work(CALL_STEPS.saturating_add(bytes))
    }

    /// Charges the work of traversing a whole value.
    ///
    /// # Errors
    /// Fails if the record exceeds the work limit.
    pub(crate) fn charge_value(&self, value: &Value) -> Result<(), EvalError> {
        self.work(0)?;
        let mut left = self.steps.get();
        let is_left = value.fits(&mut left);
        self.steps.set(if is_left { left } else { 0 });
        is_left.then_some(()).ok_or_else(work_limit_error)
    }

    /// Charges a number of steps before the work is done.
    ///
    /// # Errors
    /// Fails if the record exceeds the work limit.
    pub(crate) fn work(&self, steps: usize) -> Result<(), EvalError> {
        if self.ended.load(Ordering::Relaxed) {
            return Err("the query has ended".to_owned());
        }
        let left = self.steps.get().checked_sub(steps);
        self.steps.set(left.unwrap_or(0));
        left.map(drop).ok_or_else(work_limit_error)
    }

    pub(crate) fn now_ms(&self) -> i64 {
        self.now_ms.get()
    }

    /// The next 64 random bits (xorshift*).
    pub(crate) fn random(&self) -> u64 {
        let mut x = self.rng_state.get();
        x ^= x >> 12;
        x ^= x << 25;
        x ^= x >> 27;
        self.rng_state.set(x);
        x.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }

    pub(crate) fn pattern(&self, text: &str) -> Result<Arc<Pattern>, EvalError> {
        get_or_compile(&self.patterns, text, || Pattern::new(text))
    }

    pub(crate) fn regex(&self, pattern: &str) -> Result<Arc<JavaRegex>, EvalError> {
        get_or_compile(&self.regexes, pattern, || {
            JavaRegex::new(pattern, &|steps| self.work(steps))
        })
    }
}

fn work_limit_error() -> EvalError {
    "the record needs too much computation".to_owned()
}

/// Compiles a text, or returns the result from an earlier call.
fn get_or_compile<T>(
    all: &RefCell<Vec<(String, Arc<T>)>>,
    text: &str,
    make: impl FnOnce() -> Result<T, EvalError>,
) -> Result<Arc<T>, EvalError> {
    let mut all = all.borrow_mut();
    if let Some((_, found)) = all.iter().find(|(known, _)| known == text) {
        return Ok(Arc::clone(found));
    }
    let made = Arc::new(make()?);
    if all.len() == PATTERNS_MAX {
        all.remove(0);
    }
    all.push((text.to_owned(), Arc::clone(&made)));
    Ok(made)
}
