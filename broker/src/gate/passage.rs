//! What the gate does with a request, and with its answer.

use crate::CloseReason;
use crate::context::Context;
use crate::router::{Request, Response};

/// Completes an answer before it leaves.
pub(crate) type Finish = Box<dyn FnOnce(&Context, &mut Response) + Send>;

/// What happens to a request.
pub(crate) enum Passage {
    /// It goes to its handler.
    Open(Request),
    /// It goes to its handler, and `Finish` completes the answer.
    Watched(Request, Finish),
    /// This is the answer; no handler is called.
    Closed(Box<Response>),
    /// It is denied, and there is no answer that could say so: the connection is closed.
    Cut(CloseReason),
}

impl Passage {
    pub(super) fn closed(response: impl Into<Response>) -> Passage {
        Passage::Closed(Box::new(response.into()))
    }
}

/// Makes a [`Finish`] for the answer of one API.
macro_rules! finish {
    ($name:ident, |$cx:pat_param, $answer:ident| $body:expr) => {
        Box::new(
            move |$cx: &$crate::context::Context, response: &mut $crate::router::Response| {
                if let $crate::router::Response::$name($answer) = response {
                    $body
                }
            },
        )
    };
}
pub(super) use finish;
