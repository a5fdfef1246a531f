//! The I/O-free state machine of a connection: negotiates versions, and matches responses to requests.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use klamm_protocol::messages::api_versions::ApiVersionsRequest;
use klamm_protocol::messages::end_txn::EndTxnRequest;
use klamm_protocol::messages::produce::ProduceRequest;
use klamm_protocol::messages::txn_offset_commit::TxnOffsetCommitRequest;
use klamm_protocol::{CollectMap, Decoder, ErrorCode, Message, Str, Versions, frame};

use super::ConnectionError;
use crate::Call;

/// The first versions of these APIs, by key, that imply a separate epoch for each transaction (KIP-890). A
/// broker serves them before its cluster has that feature level. A client that used them then would leave its
/// partitions out of the transaction.
const EPOCH_PER_TRANSACTION_SINCE: [(i16, i16); 3] = [
    (ProduceRequest::KEY, 12),
    (EndTxnRequest::KEY, 5),
    (TxnOffsetCommitRequest::KEY, 5),
];

/// From this level of the feature `transaction.version` on, each transaction has its own epoch.
const EPOCH_PER_TRANSACTION_LEVEL: i16 = 2;

/// The versions that a broker serves, by API key.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SupportedVersions(pub BTreeMap<i16, Versions>);

impl SupportedVersions {
    /// The highest version that both sides support.
    ///
    /// # Errors
    /// [`ConnectionError::NotServed`] if there is none.
    pub fn choose<C: Call>(&self) -> Result<i16, ConnectionError> {
        self.choose_among::<C>(C::VERSIONS)
    }

    fn choose_among<C: Call>(&self, ours: Versions) -> Result<i16, ConnectionError> {
        let theirs = self.0.get(&C::KEY).copied().unwrap_or(Versions::NONE);
        let both = theirs.intersection(ours);
        if both.is_empty() {
            let api = C::NAME;
            return Err(ConnectionError::NotServed { api, ours, theirs });
        }
        Ok(both.max)
    }
}

/// A request without a response yet. `T` identifies the caller that waits.
#[derive(Debug)]
struct InFlightRequest<T> {
    correlation_id: i32,
    caller: T,
}

/// The next step of the ApiVersions handshake.
#[derive(Debug)]
pub enum HandshakeStep {
    /// Send this, and pass its response to [`ConnectionStateMachine::greeted`].
    Request(Vec<Bytes>),
    /// The handshake is done.
    Done,
}

/// The state machine of one connection. It sends requests without waiting for earlier responses. A broker responds in
/// order, so each response belongs to the oldest request in flight (Kafka: `InFlightRequests`).
#[derive(Debug)]
pub struct ConnectionStateMachine<T> {
    client_id: Str,
    next_correlation_id: i32,
    waiting: VecDeque<InFlightRequest<T>>,
    served: SupportedVersions,
    handshake_version: i16,
}

impl<T> ConnectionStateMachine<T> {
    /// A new connection.
    pub fn new(client_id: Str) -> ConnectionStateMachine<T> {
        ConnectionStateMachine {
            client_id,
            next_correlation_id: 0,
            waiting: VecDeque::new(),
            served: SupportedVersions::default(),
            handshake_version: ApiVersionsRequest::VERSIONS.max,
        }
    }

    /// The first request of every connection: ApiVersions (KIP-35).
    ///
    /// # Errors
    /// [`ConnectionError::Encode`], which only an overlong client id can cause.
    pub fn greet(&mut self) -> Result<Vec<Bytes>, ConnectionError> {
        let body = ApiVersionsRequest {
            client_software_name: Str::from_static("klamm"),
            client_software_version: Str::from_static(env!("CARGO_PKG_VERSION")),
            ..Default::default()
        };
        let id = self.take_correlation_id();
        Ok(frame::encode_request(
            ApiVersionsRequest::KEY,
            self.handshake_version,
            id,
            Some(&self.client_id),
            &body,
        )?)
    }

    /// Handles the response to ApiVersions, without its length prefix.
    ///
    /// A broker that does not know the version responds with UNSUPPORTED_VERSION in version 0, with the version that it
    /// does serve. The request is then repeated in that one (KIP-511).
    ///
    /// # Errors
    /// If the response cannot be read, or is an error.
    pub fn greeted(&mut self, response: Bytes) -> Result<HandshakeStep, ConnectionError> {
        // The error code comes first in every version, after the correlation id.
        let mut peek = Decoder::new(response.clone());
        let expected = self.next_correlation_id.wrapping_sub(1);
        let got = peek.i32()?;
        if got != expected {
            return Err(ConnectionError::Correlation { expected, got });
        }
        let refused = ErrorCode(peek.i16()?) == ErrorCode::UNSUPPORTED_VERSION;
        let version = if refused { 0 } else { self.handshake_version };
        let response = decode::<ApiVersionsRequest>(response, version)?;
        let served = response.api_keys.iter().map(|api| {
            let (min, max) = (api.min_version, api.max_version);
            (api.api_key, Versions { min, max })
        });
        self.served = SupportedVersions(served.collect_map());
        let level = response.finalized_features.iter();
        let mut level = level.filter(|feature| &*feature.name == "transaction.version");
        if level.next().map_or(0, |feature| feature.max_version_level) < EPOCH_PER_TRANSACTION_LEVEL {
            for (key, since) in EPOCH_PER_TRANSACTION_SINCE {
                let served = self.served.0.entry(key);
                served.and_modify(|versions| versions.max = versions.max.min(since - 1));
            }
        }
        if !refused {
            return match response.error_code {
                ErrorCode::NONE => Ok(HandshakeStep::Done),
                code => Err(ConnectionError::Greeting { code }),
            };
        }
        let next = self.served.choose::<ApiVersionsRequest>().unwrap_or(0);
        if next >= self.handshake_version {
            return Err(ConnectionError::Greeting {
                code: response.error_code,
            });
        }
        self.handshake_version = next;
        Ok(HandshakeStep::Request(self.greet()?))
    }

    /// The versions that the broker serves.
    pub fn served(&self) -> &SupportedVersions {
        &self.served
    }

    /// Encodes a request in the highest version that both sides support, and remembers the `caller` for the response.
    /// Returns the version too.
    ///
    /// # Errors
    /// [`ConnectionError::NotServed`] and [`ConnectionError::Encode`]; no response is expected then.
    pub fn request<C: Call>(&mut self, body: &C, caller: T) -> Result<(i16, Vec<Bytes>), ConnectionError> {
        let version = self.served.choose_among::<C>(body.versions())?;
        let correlation_id = self.next_correlation_id;
        let bytes = frame::encode_request(C::KEY, version, correlation_id, Some(&self.client_id), body)?;
        self.take_correlation_id();
        self.waiting.push_back(InFlightRequest {
            correlation_id,
            caller,
        });
        Ok((version, bytes))
    }

    /// Returns the caller that waits for this response, which has no length prefix.
    ///
    /// # Errors
    /// [`ConnectionError::Correlation`] if no request matches: the connection is useless then.
    pub fn on_response(&mut self, response: &Bytes) -> Result<T, ConnectionError> {
        let got = Decoder::new(response.clone()).i32()?;
        let waiting = self.waiting.pop_front().ok_or(ConnectionError::Unasked { got })?;
        let expected = waiting.correlation_id;
        if got != expected {
            return Err(ConnectionError::Correlation { expected, got });
        }
        Ok(waiting.caller)
    }

    /// Removes and returns all waiting callers. Call it when the connection ends.
    pub fn abandon(&mut self) -> impl Iterator<Item = T> {
        std::mem::take(&mut self.waiting)
            .into_iter()
            .map(|waiting| waiting.caller)
    }

    fn take_correlation_id(&mut self) -> i32 {
        let id = self.next_correlation_id;
        self.next_correlation_id = if id == i32::MAX { 0 } else { id + 1 };
        id
    }
}

/// Decodes a whole response: its header, then its body.
///
/// # Errors
/// [`ConnectionError::Decode`].
pub fn decode<C: Call>(response: Bytes, version: i16) -> Result<C::Response, ConnectionError> {
    let mut input = Decoder::new(response);
    frame::decode_response_header::<C::Response>(&mut input, C::KEY, version)?;
    Ok(C::Response::decode(&mut input, version)?)
}

/// A broker's response to ApiVersions.
#[cfg(test)]
pub(crate) fn api_versions_response(
    code: ErrorCode,
    version: i16,
    correlation_id: i32,
    apis: &[(i16, i16, i16)],
) -> Bytes {
    use klamm_protocol::messages::api_versions::{ApiVersion, ApiVersionsResponse};
    let api = |&(api_key, min_version, max_version): &(i16, i16, i16)| ApiVersion {
        api_key,
        min_version,
        max_version,
    };
    let body = ApiVersionsResponse {
        error_code: code,
        api_keys: apis.iter().map(api).collect(),
        ..Default::default()
    };
    let frame = frame::encode_response(18, version, correlation_id, &body)
        .unwrap()
        .concat();
    Bytes::from(frame).slice(4..)
}

#[cfg(test)]
mod tests {
    use klamm_protocol::messages::list_groups::{ListGroupsRequest, ListGroupsResponse};
    use klamm_protocol::messages::metadata::MetadataRequest;

    use super::*;

    fn greeted(apis: &[(i16, i16, i16)]) -> ConnectionStateMachine<u32> {
        let mut machine = ConnectionStateMachine::new("t".into());
        machine.greet().unwrap();
        let response = api_versions_response(ErrorCode::NONE, 4, 0, apis);
        assert!(matches!(machine.greeted(response), Ok(HandshakeStep::Done)));
        machine
    }

    #[test]
    fn the_highest_version_of_both_is_spoken_and_without_one_the_error_says_whose() {
        let served = |min, max| SupportedVersions([(3, Versions { min, max })].into());
        assert_eq!(served(0, 13).choose::<MetadataRequest>().unwrap(), 12);
        assert_eq!(served(0, 7).choose::<MetadataRequest>().unwrap(), 7);
        for served in [served(0, 3), served(13, 15), SupportedVersions::default()] {
            let error = served.choose::<MetadataRequest>().unwrap_err().to_string();
            assert!(error.contains("Metadata") && error.contains("4-12"), "{error}");
        }
    }

    #[test]
    fn versions_of_a_feature_that_the_cluster_does_not_run_with_are_not_spoken() {
        use klamm_protocol::messages::api_versions::{ApiVersionsResponse, FinalizedFeatureKey};
        for (level, negotiated_version) in [(None, 11), (Some(1), 11), (Some(2), 12)] {
            let feature = |max_version_level| FinalizedFeatureKey {
                name: "transaction.version".into(),
                max_version_level,
                min_version_level: 1,
            };
            let api = klamm_protocol::messages::api_versions::ApiVersion {
                api_key: 0,
                min_version: 3,
                max_version: 13,
            };
            let body = ApiVersionsResponse {
                api_keys: vec![api],
                finalized_features: level.map(feature).into_iter().collect(),
                ..Default::default()
            };
            let frame = frame::encode_response(18, 4, 0, &body).unwrap().concat();
            let mut machine: ConnectionStateMachine<()> = ConnectionStateMachine::new("t".into());
            machine.greet().unwrap();
            machine.greeted(Bytes::from(frame).slice(4..)).unwrap();
            assert_eq!(
                machine.served().choose::<ProduceRequest>().unwrap(),
                negotiated_version,
                "{level:?}"
            );
        }
    }

    #[test]
    fn a_broker_that_knows_only_older_greetings_is_asked_again_in_its_version() {
        let mut machine: ConnectionStateMachine<()> = ConnectionStateMachine::new("t".into());
        machine.greet().unwrap();
        let refusal = api_versions_response(ErrorCode::UNSUPPORTED_VERSION, 0, 0, &[(18, 0, 2)]);
        let Ok(HandshakeStep::Request(frame)) = machine.greeted(refusal) else {
            panic!("it asks again")
        };
        assert_eq!(frame.concat()[4..8], [0, 18, 0, 2]);
        let response = api_versions_response(ErrorCode::NONE, 2, 1, &[(3, 0, 8)]);
        assert!(matches!(machine.greeted(response), Ok(HandshakeStep::Done)));
        assert_eq!(machine.served().choose::<MetadataRequest>().unwrap(), 8);
    }

    #[test]
    fn a_broker_that_refuses_every_greeting_is_not_asked_for_ever() {
        let mut machine: ConnectionStateMachine<()> = ConnectionStateMachine::new("t".into());
        machine.greet().unwrap();
        let refusal = api_versions_response(ErrorCode::UNSUPPORTED_VERSION, 0, 0, &[]);
        assert!(matches!(machine.greeted(refusal), Ok(HandshakeStep::Request(_))));
        let refusal = api_versions_response(ErrorCode::UNSUPPORTED_VERSION, 0, 1, &[]);
        assert!(matches!(
            machine.greeted(refusal),
            Err(ConnectionError::Greeting { .. })
        ));
    }

    #[test]
    fn responses_reach_their_callers_and_a_wrong_correlation_id_is_an_error() {
        let mut machine = greeted(&[(16, 0, 5)]);
        let response = |id| {
            let frame = frame::encode_response(16, 5, id, &ListGroupsResponse::default()).unwrap();
            Bytes::from(frame.concat()).slice(4..)
        };
        for caller in [7, 8, 9] {
            let (version, _) = machine.request(&ListGroupsRequest::default(), caller).unwrap();
            assert_eq!(version, 5);
        }
        assert_eq!(machine.on_response(&response(1)).unwrap(), 7);
        assert_eq!(machine.on_response(&response(2)).unwrap(), 8);
        assert!(matches!(
            machine.on_response(&response(9)),
            Err(ConnectionError::Correlation { expected: 3, got: 9 })
        ));
        assert!(matches!(
            machine.on_response(&response(4)),
            Err(ConnectionError::Unasked { got: 4 })
        ));
    }

    #[test]
    fn who_waits_at_the_end_is_told() {
        let mut machine = greeted(&[(16, 0, 5)]);
        for caller in [1, 2] {
            machine.request(&ListGroupsRequest::default(), caller).unwrap();
        }
        assert_eq!(machine.abandon().collect::<Vec<_>>(), [1, 2]);
        assert_eq!(machine.abandon().count(), 0);
    }
}
