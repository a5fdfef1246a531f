//! Splits long requests and long responses into chunks. The control plane handles one chunk at a time, so that other
//! requests run in between. The response to each chunk is encoded at once, so that a long response takes no more memory
//! than its bytes.
//!
//! A request that names many resources is split here. For a short request with a long response, the control plane
//! returns a part of the response and a continuation ([`Response::Part`]).

use std::collections::VecDeque;

use bytes::Bytes;
use klamm_protocol::messages::api;
use klamm_protocol::{EncodeError, Encoder, Struct as _};

use super::dedup::ElementList;
use super::{Inbound, Outbound, Request, RequestCost, Response, ResponseError};
use crate::base::limits::RESPONSE_BYTES_MAX;
use crate::base::small_list::SmallList;

/// A long request whose first chunk is with the control plane.
#[derive(Debug, Default)]
pub(crate) struct ChunkedRequest {
    left: VecDeque<Inbound>,
    joined: JoinedResponse,
    /// The memory of a response that grows in the rest of its request.
    carried_bytes: usize,
}

/// The responses so far.
#[derive(Debug, Default)]
struct JoinedResponse {
    /// The response to one chunk, reduced to one element: it gives the fields around the list.
    shell: Option<Outbound>,
    elements: Encoder,
    count: usize,
    failure: Option<ResponseError>,
}

/// Splits a request if it is long: returns its first chunk, and the others.
#[inline(never)]
pub(crate) fn cut(inbound: Inbound) -> (Inbound, Option<ChunkedRequest>) {
    let Inbound {
        header,
        request,
        cost,
    } = inbound;
    let mut chunks = request.cut().into_iter();
    let first = chunks.next().unwrap_or(Request::UnsupportedApiVersions);
    let left = chunks.map(|request| Inbound {
        header: header.clone(),
        request,
        // The first chunk carries the cost of the whole request.
        cost: RequestCost::default(),
    });
    let left: VecDeque<Inbound> = left.collect();
    let left = (!left.is_empty()).then(|| ChunkedRequest {
        left,
        ..ChunkedRequest::default()
    });
    let inbound = Inbound {
        header,
        request: first,
        cost,
    };
    (inbound, left)
}

impl ChunkedRequest {
    /// Takes the response to the latest chunk.
    pub(crate) fn on_response(&mut self, mut outbound: Outbound) {
        let is_last = !matches!(outbound.response, Response::Part(_));
        if let Response::Part(part) = outbound.response {
            let (response, rest) = *part;
            outbound.response = response;
            if let Request::Rest(rest) = &rest.request {
                self.carried_bytes = rest.place.logs.bytes;
            }
            self.left.push_front(rest);
        }
        let replaces_all = match &outbound.response {
            // A client must not take the other parts of a refused list for all of it.
            Response::ListGroups(list) => !list.error_code.is_none(),
            Response::ListTransactions(list) => !list.error_code.is_none(),
            Response::DescribeLogDirs(_) => is_last,
            _ => false,
        };
        if replaces_all {
            *self = ChunkedRequest::default();
        }
        self.joined.add(outbound);
        if self.joined.failure.is_some() {
            self.left.clear();
        }
    }

    /// The next chunk; `None` when all have their responses.
    pub(crate) fn next(&mut self) -> Option<Inbound> {
        self.left.pop_front()
    }

    /// Whether there are more chunks.
    pub(crate) fn has_more(&self) -> bool {
        !self.left.is_empty()
    }

    /// Bytes of the responses so far.
    pub(crate) fn response_bytes(&self) -> usize {
        self.joined.elements.len() + self.carried_bytes
    }

    /// The whole response.
    pub(crate) fn finish(self) -> Option<Outbound> {
        self.joined.finish()
    }
}

impl JoinedResponse {
    fn add(&mut self, mut outbound: Outbound) {
        match outbound
            .response
            .take_elements(outbound.version, &mut self.elements)
        {
            Ok(count) => self.count += count,
            Err(error) => self.failure = Some(error.into()),
        }
        let bytes = self.elements.len();
        if bytes > RESPONSE_BYTES_MAX {
            self.failure = Some(ResponseError::TooLarge { bytes });
        }
        // The client gets the longest of the throttle times.
        let wait = |outbound: &mut Outbound| outbound.response.throttle_time_ms().copied();
        let longest_ms = wait(&mut outbound).max(self.shell.as_mut().and_then(wait));
        // `encode_with_elements` needs a response with an element to find the list's position.
        if self.shell.is_none() || self.count > 0 && self.shell.as_ref().is_some_and(|shell| shell.is_empty())
        {
            self.shell = Some(outbound);
        }
        let throttle_ms = self
            .shell
            .as_mut()
            .and_then(|shell| shell.response.throttle_time_ms());
        if let (Some(throttle_ms), Some(longest_ms)) = (throttle_ms, longest_ms) {
            *throttle_ms = longest_ms;
        }
    }

    fn finish(self) -> Option<Outbound> {
        let mut shell = self.shell?;
        let (version, correlation_id) = (shell.version, shell.correlation_id);
        let joined = match self.failure {
            Some(failure) => Err(failure),
            None if self.count == 0 => return Some(shell),
            None => encode_with_elements(&mut shell, self.elements, self.count),
        };
        Some(Outbound {
            version,
            correlation_id,
            response: Response::Joined(joined),
        })
    }
}

/// Encodes a response with `elements` in place of its own.
///
/// To find the list's position, this encodes the response with one element and with none. The two differ first in the
/// element count, which is 1 or 0.
fn encode_with_elements(
    shell: &mut Outbound,
    elements: Encoder,
    count: usize,
) -> Result<Vec<Bytes>, ResponseError> {
    const LENGTH: usize = size_of::<i32>();
    let one = shell
        .response
        .encode(shell.version, shell.correlation_id)?
        .into_parts()
        .concat();
    shell.response.clear();
    let none = shell
        .response
        .encode(shell.version, shell.correlation_id)?
        .into_parts()
        .concat();
    let differs = |(one, none): (&u8, &u8)| one != none;
    let at = LENGTH
        + one[LENGTH..]
            .iter()
            .zip(&none[LENGTH..])
            .position(differs)
            .unwrap_or(0);
    let flexible = is_flexible(shell);
    let before = if flexible { at } else { at + 1 - LENGTH };
    let mut out = Encoder::new();
    out.raw(&Bytes::copy_from_slice(&none[LENGTH..before]));
    out.length(flexible, Some(count))?;
    let head = out.finish();
    let tail = Bytes::copy_from_slice(&none[at + 1..]);
    let mut parts = vec![Bytes::new()];
    parts.extend(head);
    parts.extend(elements.finish());
    parts.push(tail);
    let length = parts.iter().map(Bytes::len).sum();
    let value = i32::try_from(length).map_err(|_| EncodeError::Length { length })?;
    parts[0] = Bytes::copy_from_slice(&value.to_be_bytes());
    Ok(parts)
}

fn is_flexible(shell: &Outbound) -> bool {
    let api = shell.response.key().and_then(api);
    api.is_some_and(|api| api.response.flexible.contains(shell.version))
}

impl Outbound {
    fn is_empty(&self) -> bool {
        self.response.elements() == 0
    }
}

macro_rules! long {
    (
        requests { $($api:ident: $list:ident, $most:literal;)* }
        responses { $($response_api:ident: $key:literal $elements:ident;)* }
    ) => {
        impl Request {
            /// Splits the request, in order; a short one stays whole.
            fn cut(self) -> SmallList<Request> {
                match self {
                    $(Request::$api(mut request) if request.$list.weight() > $most => {
                        let lists = std::mem::take(&mut request.$list).cut($most).into_iter();
                        let chunk = |list| {
                            let mut chunk = request.clone();
                            chunk.$list = list;
                            Request::$api(chunk)
                        };
                        lists.map(chunk).collect()
                    })*
                    short => SmallList::from([short]),
                }
            }
        }

        impl Response {
            fn key(&self) -> Option<i16> {
                match self {
                    $(Response::$response_api(_) => Some($key),)*
                    _ => None,
                }
            }

            fn elements(&self) -> usize {
                match self {
                    $(Response::$response_api(response) => response.$elements.len(),)*
                    _ => 0,
                }
            }

            fn clear(&mut self) {
                match self {
                    $(Response::$response_api(response) => response.$elements.clear(),)*
                    _ => {}
                }
            }

            /// Writes the elements to `out` and keeps at most one.
            fn take_elements(&mut self, version: i16, out: &mut Encoder) -> Result<usize, EncodeError> {
                let flexible = self.key().and_then(api).is_some_and(|api| api.response.flexible.contains(version));
                match self {
                    $(Response::$response_api(response) => {
                        let count = response.$elements.len();
                        for element in &response.$elements {
                            element.encode(out, version, flexible)?;
                        }
                        response.$elements.truncate(1);
                        Ok(count)
                    })*
                    _ => Ok(0),
                }
            }
        }
    };
}

// How many named things make a chunk: the control plane should need some milliseconds at most. Missing here: requests
// that read or change one thing as a whole, and those with bounds of their own (CreateTopics, DescribeTopicPartitions).
long! {
    requests {
    ListOffsets: topics, 2000;
    Metadata: topics, 1000;
    OffsetCommit: topics, 1000;
    OffsetFetch: groups, 200;
    FindCoordinator: coordinator_keys, 2000;
    DescribeGroups: groups, 100;
    DeleteTopics: topics, 1000;
    DeleteTopics: topic_names, 1000;
    DeleteRecords: topics, 1000;
    OffsetForLeaderEpoch: topics, 2000;
    AddPartitionsToTxn: transactions, 1000;
    WriteTxnMarkers: markers, 500;
    TxnOffsetCommit: topics, 1000;
    DescribeConfigs: resources, 50;
    AlterConfigs: resources, 500;
    IncrementalAlterConfigs: resources, 500;
    DeleteGroups: groups_names, 20;
    ElectLeaders: topic_partitions, 2000;
    OffsetDelete: topics, 1000;
    DescribeProducers: topics, 500;
    DescribeTransactions: transactional_ids, 500;
    ConsumerGroupDescribe: group_ids, 1;
    ShareGroupDescribe: group_ids, 1;
    StreamsGroupDescribe: group_ids, 1;
    DescribeShareGroupOffsets: groups, 1;
    }
    responses {
    ListOffsets: 2 topics;
    Metadata: 3 topics;
    OffsetCommit: 8 topics;
    OffsetFetch: 9 groups;
    FindCoordinator: 10 coordinators;
    DescribeGroups: 15 groups;
    ListGroups: 16 groups;
    DeleteTopics: 20 responses;
    DeleteRecords: 21 topics;
    OffsetForLeaderEpoch: 23 topics;
    AddPartitionsToTxn: 24 results_by_transaction;
    WriteTxnMarkers: 27 markers;
    TxnOffsetCommit: 28 topics;
    DescribeConfigs: 32 results;
    AlterConfigs: 33 responses;
    IncrementalAlterConfigs: 44 responses;
    DeleteGroups: 42 results;
    ElectLeaders: 43 replica_election_results;
    OffsetDelete: 47 topics;
    DescribeProducers: 61 topics;
    DescribeTransactions: 65 transaction_states;
    ListTransactions: 66 transaction_states;
    ConsumerGroupDescribe: 69 groups;
    ShareGroupDescribe: 77 groups;
    StreamsGroupDescribe: 89 groups;
    DescribeShareGroupOffsets: 90 groups;
    }
}
