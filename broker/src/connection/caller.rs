//! A request's sender, and the details that its response needs.

use std::sync::Arc;

use klamm_protocol::Str;
use klamm_protocol::frame::RequestHeader;

use crate::codec::ResumePosition;
use crate::connection::old_clients::Sender;
use crate::{ConnectionInfo, RequestId};

#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub id: RequestId,
    /// The version of the request, and of its response.
    pub version: i16,
    pub correlation_id: i32,
    /// The size of the request.
    pub bytes: usize,
    /// The client id.
    pub client_id: Option<Str>,
    pub connection: Arc<ConnectionInfo>,
    /// Until when a quota throttles the client, as far as that is known before the response; 0 if it does not.
    pub held_until_ms: u64,
    /// Whether other shards have parts of the request too, so that the response goes to the connection's splitter.
    pub is_part: bool,
    /// Set if this is the [`RequestContinuation`](crate::codec::RequestContinuation) of a request.
    pub resumes: Option<Box<ResumePosition>>,
}

impl Caller {
    /// The sender of a request, before quotas are counted.
    pub(crate) fn new(
        id: RequestId,
        header: RequestHeader,
        bytes: usize,
        connection: Arc<ConnectionInfo>,
    ) -> Caller {
        Caller {
            id,
            version: header.api_version,
            correlation_id: header.correlation_id,
            bytes,
            client_id: header.client_id,
            connection,
            held_until_ms: 0,
            is_part: false,
            resumes: None,
        }
    }

    /// The sender, if Kafka 4.0 would refuse its version of the API `key`.
    #[inline]
    pub(crate) fn old_sender(&self, key: i16) -> Option<Sender> {
        Sender::of(self.id.connection, self.client_id.as_ref(), key, self.version)
    }
}
