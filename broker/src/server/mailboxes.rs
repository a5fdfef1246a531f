//! Delivers responses from the state machines to the connections. Each connection has a mailbox, which its task
//! empties.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use klamm_consensus::security::SecurityImage;
use klamm_security::sasl::LoginSource;
use smallvec::SmallVec;

use super::clock::Clock;
use super::closing::DisconnectReason;
use super::fair::PermitWaiter;
use super::lock::lock;
use crate::base::ids::Account;
use crate::base::small_list::SmallList;
use crate::codec::Outbound;
use crate::connection::Splitter;
use crate::login::LoginFailure;
use crate::{ConnectionId, ProduceStage};

/// The mailboxes of all open connections.
#[derive(Default)]
pub(super) struct Mailboxes {
    /// Every response is looked up here, so connections are spread over several locks.
    stripes: [Stripe; 32],
    next_id: AtomicU64,
}

#[derive(Default)]
#[repr(align(128))]
struct Stripe(Mutex<BTreeMap<ConnectionId, Arc<Mailbox>>>);

impl Mailboxes {
    #[inline]
    fn stripe(&self, id: ConnectionId) -> MutexGuard<'_, BTreeMap<ConnectionId, Arc<Mailbox>>> {
        lock(&self.stripes[id.0 as usize % self.stripes.len()].0)
    }

    /// `None` if the connection is gone.
    pub(super) fn get(&self, id: ConnectionId) -> Option<Arc<Mailbox>> {
        self.stripe(id).get(&id).cloned()
    }

    pub(super) fn add(&self, account: Account) -> (ConnectionId, Arc<Mailbox>) {
        let id = ConnectionId(self.next_id.fetch_add(1, Ordering::Relaxed));
        let mut mailbox = Mailbox::default();
        mailbox.waiter.account = account;
        let mailbox = Arc::new(mailbox);
        self.stripe(id).insert(id, Arc::clone(&mailbox));
        (id, mailbox)
    }

    pub(super) fn remove(&self, id: ConnectionId) {
        self.stripe(id).remove(&id);
    }

    /// Calls `deliver`, unless the connection is gone.
    pub(super) fn with(&self, id: ConnectionId, deliver: impl FnOnce(&Mailbox)) {
        if let Some(mailbox) = self.get(id) {
            deliver(&mailbox);
        }
    }

    /// The account of a connection, unless that is gone.
    pub(super) fn account(&self, id: ConnectionId) -> Option<Account> {
        Some(self.stripe(id).get(&id)?.waiter.account.clone())
    }

    pub(super) fn count(&self) -> usize {
        self.stripes.iter().map(|stripe| lock(&stripe.0).len()).sum()
    }

    /// Closes the connections of the users and delegation tokens that `security` lacks.
    #[cold]
    pub(super) fn close_deleted_logins(&self, security: &SecurityImage) {
        for stripe in &self.stripes {
            for mailbox in lock(&stripe.0).values() {
                mailbox.close_if_login_is_deleted(security);
            }
        }
    }

    /// Closes all connections once the responses that are ready are sent. Requests that still wait get none.
    pub(super) fn close_all(&self) {
        for stripe in &self.stripes {
            lock(&stripe.0)
                .values()
                .for_each(|mailbox| mailbox.close(DisconnectReason::Shutdown));
        }
    }
}

/// Holds the responses for one connection.
#[derive(Default)]
pub(super) struct Mailbox {
    /// Woken for responses, free memory, granted permits, completed writes, and when the connection has to close.
    pub(super) waiter: PermitWaiter,
    content: Mutex<MailboxContent>,
    /// Set for a client. The thread that has a shard's reply calls it, so that only a whole response wakes the
    /// connection.
    pub(super) splitter: Mutex<Option<Splitter>>,
    /// Set if the metadata has the user or token of the connection's login.
    pub(super) login_source: Mutex<Option<LoginSource>>,
    /// The connection reads no further request until this time, in [`Clock::elapsed_ms`].
    held_until_ms: AtomicU64,
    /// Whether a follower fetches on the connection, and whether its latest Produce has `acks=1`. See `follower_sends`.
    pub(super) is_of_follower: AtomicBool,
    pub(super) wants_leader_acks: AtomicBool,
}

/// Responses by the sequence of their requests.
pub(super) type Responses = SmallList<(u64, Option<Outbound>)>;

#[derive(Default)]
struct MailboxContent {
    responses: Responses,
    /// The times at which requests reached each stage. The connection usually reads them with the next response.
    stages: SmallVec<(u64, ProduceStage, Instant), 2>,
    /// Whether the connection is woken for [`ProduceStage::Written`], to free the memory of a request.
    awaits_writes: bool,
    closing: Option<DisconnectReason>,
}

impl Mailbox {
    /// Moves the responses that have arrived to `responses`, which has to be empty. Returns the reason to close the
    /// connection if there is one. `reached` gets the stages of requests, by their sequence. `awaits_writes` applies
    /// until the next call.
    pub(super) fn take(
        &self,
        awaits_writes: bool,
        responses: &mut Responses,
        mut reached: impl FnMut(u64, ProduceStage, Instant),
    ) -> Option<DisconnectReason> {
        debug_assert!(responses.is_empty(), "no response is overwritten");
        let mut content = lock(&self.content);
        content.awaits_writes = awaits_writes;
        for (sequence, stage, at) in std::mem::take(&mut content.stages) {
            reached(sequence, stage, at);
        }
        if !content.responses.is_empty() {
            *responses = std::mem::take(&mut content.responses);
        }
        content.closing.take()
    }

    #[inline]
    pub(super) fn respond(&self, sequence: u64, response: Option<Outbound>) {
        lock(&self.content).responses.push((sequence, response));
        self.waiter.wake.notify_one();
    }

    #[cold]
    pub(super) fn close(&self, reason: impl Into<DisconnectReason>) {
        lock(&self.content).closing = Some(reason.into());
        self.waiter.wake.notify_one();
    }

    pub(super) fn close_if_login_is_deleted(&self, security: &SecurityImage) {
        let is_deleted = lock(&self.login_source)
            .as_ref()
            .is_some_and(|source| !security.has_source(source));
        if is_deleted {
            self.close(DisconnectReason::Login(LoginFailure::Deleted));
        }
    }

    /// Notes that a request has reached a stage just now.
    pub(super) fn reach(&self, sequence: u64, stage: ProduceStage) {
        let reached = (sequence, stage, Instant::now());
        let mut content = lock(&self.content);
        content.stages.push(reached);
        if content.awaits_writes && stage == ProduceStage::Written {
            self.waiter.wake.notify_one();
        }
    }

    #[cold]
    pub(super) fn hold_until(&self, until_ms: u64) {
        self.held_until_ms.fetch_max(until_ms, Ordering::Relaxed);
    }

    /// How long the connection must still wait before it reads another request.
    pub(super) fn held_for(&self, clock: &Clock) -> Option<Duration> {
        let until_ms = self.held_until_ms.load(Ordering::Relaxed);
        // Few connections are throttled; the others need not read the clock.
        let left_ms = (until_ms > 0).then(|| until_ms.saturating_sub(clock.elapsed_ms()));
        left_ms.filter(|left| *left > 0).map(Duration::from_millis)
    }
}
