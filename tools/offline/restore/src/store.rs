//! The bucket as a restore reads it. A restore may take hours, so it retries when the store throttles or the network is
//! slow.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use klamm_storage::tier::{Bucket, TierError};

/// How long one call may keep failing.
const RETRY_TIMEOUT_MS: u64 = 300_000;
/// The same limit before the store's first response, when the cause is more likely a wrong address or key.
const FIRST_RETRY_TIMEOUT_MS: u64 = 2_000;
/// The pause after the first failure. It doubles up to the second value.
const PAUSE_MS: (u64, u64) = (100, 10_000);

/// The smallest, first and largest size of a request. Each has a time limit, and many share the network link.
const REQUEST_BYTES: (u64, u64, u64) = (16 << 10, 256 << 10, 8 << 20);
/// Requests grow while they are quicker than this, and shrink while they are slower.
const REQUEST_MS: Range<u64> = 1_000..5_000;

/// The time of a [`Store`].
pub trait Clock: Send + Sync {
    /// Milliseconds since any fixed moment.
    fn now_ms(&self) -> u64;

    /// Waits before a call is repeated that has failed for this reason.
    fn pause(&self, ms: u64, reason: &TierError);
}

/// A bucket that is only read, and repeats failed calls with growing pauses.
///
/// Until it [has given up](Store::has_given_up), an error means that the object is missing or too short.
pub struct Store {
    bucket: Arc<dyn Bucket>,
    clock: Arc<dyn Clock>,
    request_bytes: AtomicU64,
    has_responded: AtomicBool,
    /// The error with which the retries timed out.
    given_up: Mutex<Option<TierError>>,
    missing: Mutex<BTreeSet<String>>,
}

impl Store {
    /// Wraps a bucket, without calling it yet.
    pub fn new(bucket: Arc<dyn Bucket>, clock: Arc<dyn Clock>) -> Store {
        Store {
            bucket,
            clock,
            request_bytes: AtomicU64::new(REQUEST_BYTES.1),
            has_responded: AtomicBool::new(false),
            given_up: Mutex::default(),
            missing: Mutex::default(),
        }
    }

    /// Whether the store has failed for too long. Every later call fails at once.
    pub fn has_given_up(&self) -> bool {
        self.final_error().is_some()
    }

    fn final_error(&self) -> Option<TierError> {
        let given_up = self.given_up.lock();
        given_up.unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn retrying<T>(&self, call: impl Fn() -> Result<T, TierError>) -> Result<T, TierError> {
        let (began_ms, mut pause_ms) = (self.clock.now_ms(), PAUSE_MS.0);
        loop {
            if let Some(error) = self.final_error() {
                return Err(error);
            }
            let error = match call() {
                Ok(response) => {
                    self.has_responded.store(true, Ordering::Relaxed);
                    return Ok(response);
                }
                Err(error) => error,
            };
            let is_throttled = matches!(error, TierError::Throttled(_));
            let patience_ms = match is_throttled || self.has_responded.load(Ordering::Relaxed) {
                true => RETRY_TIMEOUT_MS,
                false => FIRST_RETRY_TIMEOUT_MS,
            };
            if self.clock.now_ms() - began_ms >= patience_ms {
                *self.given_up.lock().unwrap_or_else(PoisonError::into_inner) = Some(error.clone());
                return Err(error);
            }
            self.clock.pause(pause_ms, &error);
            pause_ms = (2 * pause_ms).min(PAUSE_MS.1);
        }
    }

    /// One request for the first bytes of `range`. The inner error says what is wrong with the object.
    fn request(&self, name: &str, range: Range<u64>) -> Result<Result<Bytes, &'static str>, TierError> {
        let missing = || self.missing.lock().unwrap_or_else(PoisonError::into_inner);
        if missing().contains(name) {
            return Ok(Err("is missing"));
        }
        let len = (range.end - range.start).min(self.request_bytes.load(Ordering::Relaxed));
        let shrink_to = |bytes: u64| {
            let bytes = bytes.max(REQUEST_BYTES.0);
            self.request_bytes.fetch_min(bytes, Ordering::Relaxed);
        };
        let began_ms = self.clock.now_ms();
        let result = self.bucket.get(name, range.start..range.start + len);
        let took_ms = self.clock.now_ms() - began_ms;
        if took_ms > REQUEST_MS.end {
            shrink_to(len / 4);
        }
        match result {
            Ok(bytes) if bytes.len() as u64 != len => Ok(Err("is cut short")),
            Ok(bytes) => {
                if took_ms < REQUEST_MS.start {
                    let larger = (2 * len).min(REQUEST_BYTES.2);
                    self.request_bytes.fetch_max(larger, Ordering::Relaxed);
                }
                Ok(Ok(bytes))
            }
            Err(TierError::BeyondEnd(_)) => Ok(Err("is cut short")),
            Err(error @ TierError::Throttled(_)) => Err(error),
            Err(_) if self.lacks(name) => {
                missing().insert(name.to_owned());
                Ok(Err("is missing"))
            }
            Err(error) => {
                // A connection that breaks after some bytes still carries small requests.
                shrink_to(len / 2);
                Err(error)
            }
        }
    }

    /// Whether a list of its folder works, and lacks the object. A failed read alone does not prove that.
    fn lacks(&self, name: &str) -> bool {
        let Some((folder, object)) = name.rsplit_once('/') else {
            return false;
        };
        let just_before = object.get(..object.len().saturating_sub(1)).unwrap_or_default();
        let listed = self.bucket.list(folder, just_before);
        listed.is_ok_and(|names| names.iter().all(|listed| listed != object))
    }
}

impl Bucket for Store {
    fn put(&self, name: &str, _: Bytes) -> Result<(), TierError> {
        Err(TierError::Other(format!("a restore does not write {name}")))
    }

    fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, TierError> {
        let (mut parts, mut position) = (Vec::new(), range.start);
        while position < range.end {
            let part = self.retrying(|| self.request(name, position..range.end))?;
            let part = part.map_err(|fault| TierError::Other(format!("{name} {fault}")))?;
            position += part.len() as u64;
            parts.push(part);
        }
        Ok(match &parts[..] {
            [only] => only.clone(),
            _ => parts.concat().into(),
        })
    }

    fn list(&self, folder: &str, after: &str) -> Result<Vec<String>, TierError> {
        self.retrying(|| self.bucket.list(folder, after))
    }

    fn delete(&self, name: &str) -> Result<(), TierError> {
        Err(TierError::Other(format!("a restore does not delete {name}")))
    }
}
