//! Kafka's `FileStreamSourceConnector` and `FileStreamSinkConnector`: the lines of a file, and a topic's values as lines.
//!
//! Any user that may create a connector chooses the file, so `directories` opens only files that the operator allows.

mod directories;
mod disk;
mod sink;
mod source;

pub use self::directories::AllowedDirectories;
pub use self::disk::{blocking, failed};
pub use self::sink::FileSink;
pub use self::source::FileSource;
