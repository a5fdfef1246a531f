//! [`CachedValue`]: caches a response that many clients request and that is expensive to compute.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

/// A value stays cached for this many times the duration of its computation.
const TTL_FACTOR: u32 = 400;

/// The longest time that a value is used.
const TTL_MAX: Duration = Duration::from_secs(15);

/// A value that is computed on demand, and cached for a time in proportion to its cost. However many clients request
/// it, that costs at most 1/400 of a CPU core, or one computation every 15 seconds. Clones share the value.
#[derive(Debug)]
pub struct CachedValue<T>(Arc<Mutex<Option<CacheEntry<T>>>>);

#[derive(Debug)]
struct CacheEntry<T> {
    value: T,
    made_at: Instant,
    until: Instant,
}

impl<T> Clone for CachedValue<T> {
    fn clone(&self) -> CachedValue<T> {
        CachedValue(Arc::clone(&self.0))
    }
}

impl<T> Default for CachedValue<T> {
    fn default() -> CachedValue<T> {
        CachedValue(Arc::default())
    }
}

impl<T: Clone> CachedValue<T> {
    /// Returns the value; runs `make` if it is missing or too old. Concurrent callers wait for the same value.
    ///
    /// # Errors
    /// Those of `make`, which are not cached.
    pub async fn get<E>(&self, make: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        let mut last = self.0.lock().await;
        let began = Instant::now();
        if let Some(made) = last.as_ref().filter(|made| began < made.until) {
            return Ok(made.value.clone());
        }
        let value = make.await?;
        let took = began.elapsed();
        let made_at = Instant::now();
        let until = made_at + (took * TTL_FACTOR).min(TTL_MAX);
        *last = Some(CacheEntry {
            value: value.clone(),
            made_at,
            until,
        });
        Ok(value)
    }

    /// Drops the value if it is older than `age_max`, for a caller that accepts the cost of a fresh one.
    pub async fn expire_older_than(&self, age_max: Duration) {
        let mut last = self.0.lock().await;
        last.take_if(|made| made.made_at.elapsed() > age_max);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_value_is_made_again_after_400_times_the_time_that_it_took() {
        let kept = CachedValue::default();
        let make = |value: u8, took_ms| async move {
            sleep(Duration::from_millis(took_ms)).await;
            Ok::<u8, ()>(value)
        };
        assert_eq!(kept.get(make(1, 10)).await, Ok(1));
        advance(Duration::from_millis(3999)).await;
        assert_eq!(kept.get(make(2, 10)).await, Ok(1));
        advance(Duration::from_millis(1)).await;
        assert_eq!(kept.get(make(3, 1000)).await, Ok(3));
        advance(TTL_MAX).await;
        assert_eq!(kept.get(async { Err::<u8, _>(()) }).await, Err(()));
        assert_eq!(kept.get(make(4, 1000)).await, Ok(4));
        advance(Duration::from_secs(2)).await;
        kept.expire_older_than(Duration::from_secs(3)).await;
        assert_eq!(kept.get(make(5, 0)).await, Ok(4));
        kept.expire_older_than(Duration::from_secs(1)).await;
        assert_eq!(kept.get(make(6, 0)).await, Ok(6));
    }
}
