//! [`ValueMeter`]: counts the memory of decoded values while they are built, and stops their decoder at a limit.
//!
//! The size of a record says little about its values: a null of Avro takes one byte, and 40 once it is decoded. So each
//! decoder calls [`charge_bytes`] before it allocates. The charge goes to the meter that is running on this thread, and
//! costs one branch without one. Temporary memory is not refunded, so the count is an upper estimate.
//!
//! A decoder may report a refused charge as any error, or try another reading. Only the meter's own result tells a record
//! that is too large from a malformed one. The meter does not know the limit: its [`MemoryCheck`] decides.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use thiserror::Error;

use crate::data::{Value, nulls};
use crate::error::ValueError;

/// The bytes between two calls of a [`MemoryCheck`]. Most records need none.
const CHECK_INTERVAL_BYTES: usize = 64 << 10;

/// The allocator's header and padding for one block.
const BLOCK_OVERHEAD_BYTES: usize = 24;

/// The capacity of a `Vec` after its first push.
const FIRST_CAPACITY: usize = 4;

/// One key or value in the trees of `serde_json` and `prost-reflect`, with the spare capacity of its list or map.
pub(crate) const TREE_VALUE_BYTES: usize = 96;

/// The first node of a map in those trees.
pub(crate) const TREE_MAP_BYTES: usize = 640;

thread_local! {
    /// Whether [`RUNNING`] has a check. It has no destructor, and is therefore quicker to read.
    static IS_RUNNING: Cell<bool> = const { Cell::new(false) };
    static RUNNING: RefCell<ValueMeter> = const { RefCell::new(ValueMeter::new(None)) };
}

/// Decides whether values may take this many bytes in all. Its error names the limit. It must not decode anything.
pub type MemoryCheck = fn(usize) -> Result<(), String>;

/// A meter has refused a charge. [`ValueMeter::measure_call`] returns the reason.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[error("there is no memory for the value")]
pub struct ChargeRefused;

impl From<ChargeRefused> for String {
    fn from(refused: ChargeRefused) -> String {
        refused.to_string()
    }
}

impl From<ChargeRefused> for ValueError {
    fn from(refused: ChargeRefused) -> ValueError {
        refused.to_string().into()
    }
}

/// Counts the decoded values of one record.
#[derive(Debug)]
pub struct ValueMeter {
    check: Option<MemoryCheck>,
    charged_bytes: usize,
    next_check_bytes: usize,
    /// The check's error. All charges after it are refused too.
    refusal: Option<String>,
}

impl ValueMeter {
    /// Without a check, the meter counts nothing and refuses nothing.
    pub const fn new(check: Option<MemoryCheck>) -> ValueMeter {
        ValueMeter {
            check,
            charged_bytes: 0,
            next_check_bytes: CHECK_INTERVAL_BYTES,
            refusal: None,
        }
    }

    /// The sum of the charges, up to and including the first that was refused.
    pub fn charged_bytes(&self) -> usize {
        self.charged_bytes
    }

    /// Runs `decode` with this meter.
    ///
    /// # Errors
    /// The check's error. The caller must then discard all that `decode` has changed, as it may be incomplete.
    #[inline]
    pub fn measure_call<T>(&mut self, decode: impl FnOnce() -> T) -> Result<T, String> {
        let scope = self.check.is_some().then(|| MeterScope::enter(self));
        let decoded = decode();
        drop(scope);
        match &self.refusal {
            None => Ok(decoded),
            Some(refusal) => Err(refusal.clone()),
        }
    }

    /// Like [`ValueMeter::measure_call`], for a decoder that may wait for a schema. Other tasks are not counted meanwhile.
    ///
    /// # Errors
    /// The check's error.
    pub async fn measure_future<F: Future>(&mut self, mut decode: Pin<&mut F>) -> Result<F::Output, String> {
        poll_fn(
            |context| match self.measure_call(|| decode.as_mut().poll(context)) {
                Ok(poll) => poll.map(Ok),
                Err(refusal) => Poll::Ready(Err(refusal)),
            },
        )
        .await
    }

    fn add_charge(&mut self, bytes: usize) -> Result<(), ChargeRefused> {
        if self.refusal.is_some() {
            return Err(ChargeRefused);
        }
        self.charged_bytes = self.charged_bytes.saturating_add(bytes);
        if self.charged_bytes < self.next_check_bytes {
            return Ok(());
        }
        self.next_check_bytes = self.charged_bytes.saturating_add(CHECK_INTERVAL_BYTES);
        self.refusal = self.check.and_then(|check| check(self.charged_bytes).err());
        self.refusal.is_none().then_some(()).ok_or(ChargeRefused)
    }
}

/// Exchanges a meter with the thread's running one until it is dropped, which a panic does too.
struct MeterScope<'a>(&'a mut ValueMeter);

impl<'a> MeterScope<'a> {
    fn enter(meter: &'a mut ValueMeter) -> MeterScope<'a> {
        let mut scope = MeterScope(meter);
        scope.swap_meters();
        scope
    }

    fn swap_meters(&mut self) {
        IS_RUNNING.set(self.0.check.is_some());
        RUNNING.with_borrow_mut(|running| std::mem::swap(running, self.0));
    }
}

impl Drop for MeterScope<'_> {
    fn drop(&mut self) {
        self.swap_meters();
    }
}

/// Runs work that is no part of the record that is being measured, such as parsing a schema for a cache.
#[inline]
pub fn without_meter<T>(work: impl FnOnce() -> T) -> T {
    let mut idle = ValueMeter::new(None);
    let _scope = is_running().then(|| MeterScope::enter(&mut idle));
    work()
}

/// Whether charges count. An estimate that takes time is needed only then.
#[inline]
pub(crate) fn is_running() -> bool {
    IS_RUNNING.get()
}

/// Charges memory that the caller is about to allocate.
///
/// # Errors
/// If the running meter refuses this charge, or has refused an earlier one.
#[inline]
pub fn charge_bytes(bytes: usize) -> Result<(), ChargeRefused> {
    match is_running() {
        true => charge_running_meter(bytes),
        false => Ok(()),
    }
}

#[inline(never)]
fn charge_running_meter(bytes: usize) -> Result<(), ChargeRefused> {
    RUNNING.with_borrow_mut(|meter| meter.add_charge(bytes))
}

/// Charges one block of `count` items.
///
/// # Errors
/// As [`charge_bytes`].
#[inline]
pub fn charge_items<T>(count: usize) -> Result<(), ChargeRefused> {
    charge_bytes(
        count
            .saturating_mul(size_of::<T>())
            .saturating_add(BLOCK_OVERHEAD_BYTES),
    )
}

/// Charges the growth of a list that is about to get one more item.
///
/// # Errors
/// As [`charge_bytes`].
#[inline]
pub fn charge_push<T>(items: &Vec<T>) -> Result<(), ChargeRefused> {
    match items.len() == items.capacity() {
        true => charge_items::<T>(items.capacity().max(FIRST_CAPACITY)),
        false => Ok(()),
    }
}

/// Charges the tree that a library is about to build from this JSON, which need not be valid.
///
/// # Errors
/// As [`charge_bytes`].
pub fn charge_json_tree(json: &[u8]) -> Result<(), ChargeRefused> {
    if !is_running() {
        return Ok(());
    }
    let mut tree_bytes = TREE_VALUE_BYTES + json.len();
    let mut is_quoted = false;
    let mut is_escaped = false;
    for byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_quoted = !is_quoted,
            _ if is_quoted => {}
            b'{' => tree_bytes += TREE_MAP_BYTES,
            b'[' => tree_bytes += 2 * TREE_VALUE_BYTES,
            b',' | b':' => tree_bytes += TREE_VALUE_BYTES,
            _ => {}
        }
    }
    charge_bytes(tree_bytes)
}

/// Charges and allocates `count` nulls.
///
/// # Errors
/// As [`charge_bytes`].
#[inline]
pub(crate) fn charged_nulls(count: usize) -> Result<Vec<Value>, ChargeRefused> {
    charge_items::<Value>(count).map(|()| nulls(count))
}

/// Charges and copies a string.
///
/// # Errors
/// As [`charge_bytes`].
#[inline]
pub fn charged_text(text: &str) -> Result<Value, ChargeRefused> {
    charge_items::<u8>(text.len()).map(|()| Value::text(text))
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    fn strict_meter() -> ValueMeter {
        ValueMeter::new(Some(|_| Err("full".to_owned())))
    }

    #[test]
    fn a_refusal_is_reported_even_if_the_decoder_ignores_it() {
        let result = strict_meter().measure_call(|| {
            assert!(charge_bytes(1).is_ok());
            assert!(charge_bytes(CHECK_INTERVAL_BYTES).is_err());
            assert!(without_meter(|| charge_bytes(usize::MAX)).is_ok());
            assert!(charge_bytes(0).is_err());
        });
        assert_eq!(result, Err("full".to_owned()));
        assert!(charge_bytes(usize::MAX).is_ok());
    }

    #[test]
    fn a_waiting_decoder_is_not_charged_for_other_tasks() {
        let mut meter = strict_meter();
        let decoder = pin!(poll_fn(|_| {
            charge_bytes(10).unwrap();
            Poll::<()>::Pending
        }));
        let mut measured = Box::pin(meter.measure_future(decoder));
        for _ in 0..2 {
            assert!(
                measured
                    .as_mut()
                    .poll(&mut Context::from_waker(Waker::noop()))
                    .is_pending()
            );
            charge_bytes(1000).unwrap();
        }
        drop(measured);
        assert_eq!(meter.charged_bytes(), 20);
    }
}
