//! `rules` and `tables` compare the engine with a `model`, in a simulated `cluster` that runs seeded `scenario`s. `stored`
//! tests what tasks keep in their state and offsets.

mod cluster;
mod model;
mod rules;
mod scenario;
mod stored;
mod tables;
