//! What to do next with a request.

use crate::CloseReason;
use crate::codec::Response;

/// What a handler returns, for a request or for the result that the request has waited for.
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "most requests are answered at once: a box for each would cost more"
)]
pub(crate) enum NextAction<T> {
    /// Send this response.
    Respond(Response),
    /// The request is done and has no response (acks=0).
    NoResponse,
    /// The request failed, but has no response that could say so: close its connection.
    Close(CloseReason),
    /// Keep this state until the awaited result arrives for the handler's [`Waiter`](crate::base::ids::Waiter).
    Wait(T),
}

impl<T> NextAction<T> {
    pub(crate) fn respond(response: impl Into<Response>) -> NextAction<T> {
        NextAction::Respond(response.into())
    }

    pub(crate) fn map<U>(self, how: impl FnOnce(T) -> U) -> NextAction<U> {
        match self {
            NextAction::Respond(response) => NextAction::Respond(response),
            NextAction::NoResponse => NextAction::NoResponse,
            NextAction::Close(reason) => NextAction::Close(reason),
            NextAction::Wait(state) => NextAction::Wait(how(state)),
        }
    }
}
