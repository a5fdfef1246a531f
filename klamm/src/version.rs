//! What this binary says about its version and its build.

/// The version, for people. The profiles with debug assertions are those that leave code unoptimised.
pub(crate) const VERSION_AND_BUILD: &str = if cfg!(debug_assertions) {
    concat!(
        env!("CARGO_PKG_VERSION"),
        " (not optimised: for production and benchmarks, build with --release)"
    )
} else {
    env!("CARGO_PKG_VERSION")
};
