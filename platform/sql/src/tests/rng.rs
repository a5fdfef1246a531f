//! [`SeededRng`]: seeded random numbers. `KLAMM_SQL_SEEDS=FROM..TO` runs the tests with other seeds.

/// SplitMix64.
pub(crate) struct SeededRng {
    seed: u64,
    state: u64,
}

impl SeededRng {
    /// One generator for each seed: `count` seeds, unless `KLAMM_SQL_SEEDS` names a range.
    pub(crate) fn seeds(count: u64) -> impl Iterator<Item = SeededRng> {
        let seeds = std::env::var("KLAMM_SQL_SEEDS").map_or(0..count, |range| {
            let (from, to) = range.split_once("..").expect("FROM..TO");
            from.parse().unwrap()..to.parse().unwrap()
        });
        seeds.map(|seed| SeededRng { seed, state: seed })
    }

    /// A number in `[0, end)`.
    pub(crate) fn below(&mut self, end: i64) -> i64 {
        klamm_protocol::split_mix(&mut self.state)
            .cast_signed()
            .rem_euclid(end)
    }
}

impl Drop for SeededRng {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("KLAMM_SQL_SEEDS={}..{}", self.seed, self.seed + 1);
        }
    }
}
