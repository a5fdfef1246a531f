//! [`Limits`]: bounds on what clients may cost, and the shared memory for request bodies.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::BoxError;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use klamm_support::memory;
use klamm_support::memory::{MemoryPressure, SETTING};
use klamm_support::sync::lock;
use tokio::time::timeout;

use crate::{FairBudget, FairPermit};

/// How long a request waits for its user's share of the memory for bodies.
const SHARE_WAIT: Duration = Duration::from_secs(15);

/// Bodies up to this size are read under any memory pressure, so that an operator can still stop what causes it.
const SMALL_BODY_BYTES: usize = 64 << 10;

/// The lowest limit for a body of [`Limits::for_parsed_bodies`].
const PARSED_BYTES_MIN: usize = 256 << 10;

/// The limits for the clients of one service.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Simultaneous connections; further ones wait to be accepted.
    pub connections: usize,
    /// The largest body of a request, in bytes.
    pub body_bytes: usize,
    /// Bytes of all request bodies that are being read or handled.
    pub bodies_bytes: usize,
    /// Bytes of all responses that wait to be sent; a single one may be larger.
    pub responses_bytes: usize,
    /// Time from a request's head to the head of its response. A streamed body may take longer.
    pub response_timeout: Duration,
    /// Time without a request after which a connection is closed.
    pub idle: Duration,
    /// The idle timeout while other connections wait to be accepted.
    pub idle_when_crowded: Duration,
    /// Time within which a client has to read some of a waiting response.
    pub taken_within: Duration,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            connections: 1024,
            body_bytes: 4 << 20,
            bodies_bytes: 64 << 20,
            responses_bytes: 64 << 20,
            response_timeout: Duration::from_secs(60),
            idle: Duration::from_secs(60),
            idle_when_crowded: Duration::from_secs(1),
            taken_within: Duration::from_secs(60),
        }
    }
}

impl Limits {
    /// For a service that parses bodies into trees, as of statements or schemas. A tree may take a hundred times the
    /// memory of its text, so the bodies shrink with the process's memory limit.
    pub fn for_parsed_bodies() -> Limits {
        let default = Limits::default();
        match parsed_bytes_max().filter(|bytes| *bytes < default.body_bytes) {
            Some(body_bytes) => Limits {
                body_bytes,
                bodies_bytes: 4 * body_bytes,
                ..default
            },
            None => default,
        }
    }

    /// The message for a body that is too large.
    pub(crate) fn too_large(&self) -> String {
        let sentence = format!("the body is larger than {} bytes", self.body_bytes);
        match parsed_bytes_max() == Some(self.body_bytes) && self.body_bytes < Limits::default().body_bytes {
            true => {
                format!("{sentence}: send less at a time, or raise {SETTING} or the container's memory limit")
            }
            false => sentence,
        }
    }
}

fn parsed_bytes_max() -> Option<usize> {
    memory::limit_bytes().map(|bytes| (bytes / 512).max(PARSED_BYTES_MIN))
}

/// The body of a request, which fails if it is too large or the budget has no room for it. Its bytes stay charged until the
/// request's [`BodyCharges`] are dropped after the response.
///
/// A user's request is not read before its announced length is within the user's share. Other bytes are charged as they
/// arrive.
pub(crate) struct ChargedBody<B> {
    body: B,
    budget: FairBudget,
    user: Option<Arc<str>>,
    charges: BodyCharges,
    /// How many more bytes the body may have, and how many it has had.
    left: usize,
    read: usize,
    /// How many bytes are charged before they arrive, and the wait for them.
    prepaid: usize,
    admission: Option<Pin<Box<dyn Future<Output = Option<FairPermit>> + Send>>>,
}

/// A request's share of the budget.
#[derive(Clone, Default)]
pub(crate) struct BodyCharges(Arc<Mutex<ChargeState>>);

#[derive(Default)]
struct ChargeState {
    permit: Option<FairPermit>,
    refusal: Option<BodyRefusal>,
}

/// Why a body was not read to its end.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum BodyRefusal {
    #[error("the body is too large")]
    TooLarge,
    #[error("the bodies of requests take too much memory")]
    NoMemory,
    #[error("the process is close to its memory limit, which is {SETTING} or that of the container")]
    MemoryLimit,
}

impl BodyCharges {
    fn lock(&self) -> MutexGuard<'_, ChargeState> {
        lock(&self.0)
    }

    pub(crate) fn refusal(&self) -> Option<BodyRefusal> {
        self.lock().refusal
    }

    fn refuse(&self, refusal: BodyRefusal) -> BoxError {
        self.lock().refusal = Some(refusal);
        refusal.into()
    }
}

impl<B: Body> ChargedBody<B> {
    pub(crate) fn new(
        body: B,
        bytes_max: usize,
        budget: &FairBudget,
        user: Option<Arc<str>>,
    ) -> ChargedBody<B> {
        let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
        let mut charged = ChargedBody {
            body,
            budget: budget.clone(),
            user: user.clone(),
            charges: BodyCharges::default(),
            left: bytes_max,
            read: 0,
            prepaid: 0,
            admission: None,
        };
        if user.is_some() && announced > 0 {
            let budget = budget.clone();
            let wait = async move {
                timeout(SHARE_WAIT, budget.take(user.as_ref(), announced))
                    .await
                    .ok()
            };
            charged.prepaid = announced;
            charged.admission = Some(Box::pin(wait));
        }
        charged
    }

    pub(crate) fn charges(&self) -> BodyCharges {
        self.charges.clone()
    }

    fn charge(&mut self, bytes: usize) -> Result<(), BodyRefusal> {
        self.left = self.left.checked_sub(bytes).ok_or(BodyRefusal::TooLarge)?;
        self.read += bytes;
        if self.read > SMALL_BODY_BYTES && memory::pressure() == MemoryPressure::Critical {
            return Err(BodyRefusal::MemoryLimit);
        }
        let unpaid = bytes.saturating_sub(self.prepaid);
        self.prepaid = self.prepaid.saturating_sub(bytes);
        let mut state = self.charges.lock();
        let is_charged = match &mut state.permit {
            Some(permit) => permit.grow_within_share(unpaid),
            permit => {
                *permit = self.budget.try_take(self.user.as_ref(), unpaid);
                permit.is_some()
            }
        };
        is_charged.then_some(()).ok_or(BodyRefusal::NoMemory)
    }
}

impl<B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin> Body for ChargedBody<B> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        if this.body.size_hint().lower() > this.left as u64 {
            return Poll::Ready(Some(Err(this.charges.refuse(BodyRefusal::TooLarge))));
        }
        if let Some(admission) = &mut this.admission {
            let permit = ready!(admission.as_mut().poll(context));
            this.admission = None;
            let permit = permit.ok_or_else(|| this.charges.refuse(BodyRefusal::NoMemory))?;
            this.charges.lock().permit = Some(permit);
        }
        let Some(frame) = ready!(Pin::new(&mut this.body).poll_frame(context)) else {
            return Poll::Ready(None);
        };
        let frame = frame.map_err(Into::<BoxError>::into)?;
        let charged = this.charge(frame.data_ref().map_or(0, Bytes::len));
        charged.map_err(|refusal| this.charges.refuse(refusal))?;
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
