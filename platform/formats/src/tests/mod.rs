//! Tests of whole codecs: examples with the results of Confluent's converters, and random schemas with random values.

mod allocations;
mod any_bytes;
mod any_pattern;
mod date_patterns;
mod examples;
mod numbers;
mod random;
mod reflection;
mod shapes;
