//! Forwards clients' requests that only the active controller can handle. The client does not notice (Kafka:
//! `ForwardingManager`, KIP-590).

use bytes::Bytes;
use klamm_protocol::frame;

use crate::codec::Request;
use crate::connection::Caller;

/// How long to look for a controller.
pub(crate) const TIMEOUT_MS: u64 = 30_000;

/// A request that is being forwarded.
#[derive(Debug)]
pub(crate) struct ForwardedRequest {
    /// The request as the client sent it, with its length.
    pub parts: Vec<Bytes>,
    /// The decoded request. If no controller is found in time, its own handler responds with the right error.
    pub request: Request,
    pub key: i16,
    pub deadline_ms: u64,
}

impl ForwardedRequest {
    /// Called when the client has disconnected, so that the request is not sent again.
    pub(crate) fn forget_request(&mut self) {
        self.parts = Vec::new();
        self.request = Request::UnsupportedApiVersions;
    }
}

macro_rules! forwarded {
    ($($key:literal $name:ident)*) => {
        /// The API key and the encoded request if it is one for the controller, else `None`.
        pub(crate) fn encode(caller: &Caller, request: &Request) -> Option<(i16, Vec<Bytes>)> {
            let (version, id, client_id) = (caller.version, caller.correlation_id, caller.client_id.as_ref());
            match request {
                $(Request::$name(body) => {
                    let parts = frame::encode_request($key, version, id, client_id, body);
                    Some(($key, parts.ok()?))
                })*
                _ => None,
            }
        }
    };
}

forwarded! {
    19 CreateTopics
    20 DeleteTopics
    30 CreateAcls
    31 DeleteAcls
    33 AlterConfigs
    37 CreatePartitions
    38 CreateDelegationToken
    39 RenewDelegationToken
    40 ExpireDelegationToken
    43 ElectLeaders
    44 IncrementalAlterConfigs
    45 AlterPartitionReassignments
    49 AlterClientQuotas
    51 AlterUserScramCredentials
    55 DescribeQuorum
    57 UpdateFeatures
    64 UnregisterBroker
    80 AddRaftVoter
    81 RemoveRaftVoter
}
