//! [`MemoryPressure`]: how close the whole process is to its memory limit.
//!
//! Permits are estimates, and the broker's own memory has none. So the pools also follow the measured memory. It is
//! sampled on demand, and an idle process does not wake up for it.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// A smaller limit counts as this one, or an idle broker would stop its services.
const LIMIT_BYTES_MIN: usize = 64 << 20;

/// The pressure is high when less than a quarter of the limit is free, or less than this.
const HEADROOM_BYTES_MAX: usize = 512 << 20;

/// A sample stays valid until a process that grows this fast would reach high pressure.
const GROWTH_BYTES_PER_MS: usize = 4 << 20;

static SAMPLER: Mutex<Option<PressureSampler>> = Mutex::new(None);

/// How close the process is to its memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemoryPressure {
    /// The pools have their full size.
    Low,
    /// Less than a quarter of the limit is free. The pools shrink to a quarter.
    High,
    /// Less than an eighth is free. The services fetch no records, and start no tasks.
    Critical,
}

struct PressureSampler {
    limit_bytes: usize,
    resident_bytes: fn() -> usize,
    pressure: MemoryPressure,
    valid_until: Instant,
}

impl PressureSampler {
    fn sample(&mut self, now: Instant) -> MemoryPressure {
        if now >= self.valid_until {
            let limit_bytes = self.limit_bytes.max(LIMIT_BYTES_MIN);
            let headroom_bytes = (limit_bytes / 4).min(HEADROOM_BYTES_MAX);
            let free_bytes = limit_bytes.saturating_sub((self.resident_bytes)());
            self.pressure = if free_bytes < headroom_bytes / 2 {
                MemoryPressure::Critical
            } else if free_bytes < headroom_bytes {
                MemoryPressure::High
            } else {
                MemoryPressure::Low
            };
            let valid_ms = free_bytes.saturating_sub(headroom_bytes) / GROWTH_BYTES_PER_MS;
            self.valid_until = now + Duration::from_millis(valid_ms.clamp(1, 1000) as u64);
        }
        self.pressure
    }
}

/// Makes [`pressure`] compare the result of `resident_bytes` with this limit.
pub fn measure_pressure(limit_bytes: usize, resident_bytes: fn() -> usize) {
    *SAMPLER.lock().unwrap_or_else(PoisonError::into_inner) = Some(PressureSampler {
        limit_bytes,
        resident_bytes,
        pressure: MemoryPressure::Low,
        valid_until: Instant::now(),
    });
}

/// The present pressure. It is low until [`measure_pressure`] is called.
pub fn pressure() -> MemoryPressure {
    let mut sampler = SAMPLER.lock().unwrap_or_else(PoisonError::into_inner);
    sampler
        .as_mut()
        .map_or(MemoryPressure::Low, |sampler| sampler.sample(Instant::now()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pressure_rises_as_the_free_memory_falls_and_a_sample_near_the_limit_expires_at_once() {
        let now = Instant::now();
        let sample = |limit_mib: usize| {
            let mut sampler = PressureSampler {
                limit_bytes: limit_mib << 20,
                resident_bytes: || 3000 << 20,
                pressure: MemoryPressure::Low,
                valid_until: now,
            };
            (sampler.sample(now), (sampler.valid_until - now).as_millis())
        };
        assert_eq!(sample(3912), (MemoryPressure::Low, 100));
        assert_eq!(sample(3500), (MemoryPressure::High, 1));
        assert_eq!(sample(3200), (MemoryPressure::Critical, 1));
        assert_eq!(sample(100), (MemoryPressure::Critical, 1));
    }
}
