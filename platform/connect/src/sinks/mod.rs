//! Sinks: write from topics to other systems. Writes can be repeated without duplicates if the system allows it.

mod clickhouse;
mod postgres;
mod redis;
mod resp;
mod row;
mod s3;

pub use self::clickhouse::ClickHouse;
pub use self::postgres::JdbcSink;
pub use self::redis::{Redis, RedisCache};
pub use self::s3::S3;
