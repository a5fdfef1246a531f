//! The bounds on what clients can request, beside those of [`klamm_http::Limits`]. The manual lists them.

use std::time::Duration;

/// The bytes of one request's body, and of one record in a stream.
pub(crate) const BODY_BYTES: usize = 4 << 20;

/// The records of one request.
pub(crate) const RECORDS: usize = 100_000;

/// The encoded records of one request. The defaults of a schema can make them larger than the body.
pub(crate) const ENCODED_BYTES: usize = 16 << 20;

/// The memory for all records that the brokers have not acknowledged, and what each counts for beside its bytes.
pub(crate) const WRITING_BYTES: usize = 64 << 20;
pub(crate) const RECORD_OVERHEAD_BYTES: usize = 256;

/// How long a request waits for its user's share of that memory.
pub(crate) const WRITING_WAIT: Duration = Duration::from_secs(10);

/// How long a record is retried. The HTTP server waits for a response twice as long.
pub(crate) const DELIVERY: Duration = Duration::from_secs(30);

/// A stream of records ends after this time without a byte.
pub(crate) const STREAM_IDLE: Duration = Duration::from_secs(600);

/// How many sessions are kept, and how long an idle one stays.
pub(crate) const SESSIONS: usize = 512;
pub(crate) const SESSION_IDLE: Duration = Duration::from_secs(300);

/// Consumer instances of one listener, and of one user there.
pub(crate) const INSTANCES: usize = 1024;
pub(crate) const INSTANCES_OF_USER: usize = 256;

/// The memory of an instance beside its records: its task, and its connections at both ends.
pub(crate) const INSTANCE_BYTES: usize = 128 << 10;

/// Requests that wait for one instance.
pub(crate) const WAITING_REQUESTS: usize = 16;

/// The name of a group or an instance, in bytes.
pub(crate) const NAME_BYTES: usize = 255;

/// One Fetch of an instance. Its queue has at most one of each broker beyond the response that it gathers.
pub(crate) const FETCH_BYTES: i32 = 1 << 20;

/// The records of one response, which has at least one.
pub(crate) const RESPONSE_BYTES: usize = 4 << 20;

/// The longest `timeout` of a read.
pub(crate) const READ_WAIT: Duration = Duration::from_secs(30);
