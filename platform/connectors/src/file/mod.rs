//! Kafka's `FileStreamSourceConnector` and `FileStreamSinkConnector`: the lines of a file, and a topic's values as lines.
//!
//! Any user that may create a connector chooses the file, so `directories` opens only files that the operator allows.

mod directories;
mod disk;
mod sink;
mod source;

pub(crate) use self::directories::AllowedDirectories;
pub(crate) use self::disk::{blocking, failed};
pub(crate) use self::sink::FileSink;
pub(crate) use self::source::FileSource;
