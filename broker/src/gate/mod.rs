//! The gate applies the access rules (ACLs). It removes what a client may not see or do from a request before the
//! handler gets it, and afterwards adds an error entry for each removed item, with Kafka's error code.
//!
//! So handlers need no access rules. The exception is Fetch, whose session has more topics than the request
//! ([`RequestContext::may_read`]). `table` has a row for every API, and the files beside it have what does not fit into a row.
//! Names are checked before any lookup: a client that may not see a topic does not learn whether it exists.
//!
//! Without an authorizer, none of this runs. Changes beyond a client's quota are removed in the same way ([`quota`]).

mod audit;
mod authorization;
mod cluster;
mod groups;
pub(crate) mod quota;
mod request_context;
mod response_filter;
mod settings;
mod share;
pub(crate) mod standby;
mod streams;
mod table;
mod topics;
mod transactions;

pub(crate) use audit::PendingAudit;
pub(crate) use authorization::{Authorization, DeniedEntries, ResponseFilter};
pub(crate) use request_context::{
    CLUSTER_OPERATIONS, OPERATIONS_OMITTED, RequestContext, TOPIC_OPERATIONS, may_create,
};

use crate::codec::Request;
use crate::connection::Caller;
use crate::context::Context;

/// Applies the access rules to a request.
pub(crate) fn check(cx: &Context, caller: &Caller, request: Request) -> Authorization {
    match RequestContext::new(cx, caller) {
        Some(client) => table::apply(&client.for_request(&request), request),
        None => Authorization::Allow(request),
    }
}
