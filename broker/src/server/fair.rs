//! Fair sharing of scarce resources among clients: threads for long work, the large slot, the threads of jobs.
//!
//! Clients wait for all of these in a [`FairQueue`], which serves [`Account`]s round-robin. So a client gains nothing
//! by opening more connections, and can use all of a resource that no other client needs.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use super::lock::lock;
use crate::base::ids::Account;

/// A queue that serves accounts round-robin. The items of one account keep their order.
#[derive(Debug)]
pub(super) struct FairQueue<T> {
    /// No queue in here is empty.
    waiting: BTreeMap<Account, VecDeque<T>>,
    /// The keys of `waiting`; the first has the next turn.
    turns: VecDeque<Account>,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        FairQueue {
            waiting: BTreeMap::new(),
            turns: VecDeque::new(),
        }
    }
}

impl<T> FairQueue<T> {
    pub(super) fn push(&mut self, account: &Account, item: T) {
        let items = self.waiting.entry(account.clone()).or_default();
        if items.is_empty() {
            self.turns.push_back(account.clone());
        }
        items.push_back(item);
    }

    pub(super) fn pop(&mut self) -> Option<T> {
        let account = self.turns.pop_front()?;
        let items = self.waiting.get_mut(&account)?;
        let item = items.pop_front();
        if items.is_empty() {
            self.waiting.remove(&account);
        } else {
            self.turns.push_back(account);
        }
        item
    }

    /// The item that [`FairQueue::pop`] would return.
    fn next(&self) -> Option<&T> {
        self.waiting.get(self.turns.front()?)?.front()
    }

    /// Removes those of an account's items for which `stays` is false.
    pub(super) fn retain(&mut self, account: &Account, stays: impl FnMut(&T) -> bool) {
        let Some(items) = self.waiting.get_mut(account) else {
            return;
        };
        items.retain(stays);
        if items.is_empty() {
            self.waiting.remove(account);
            self.turns.retain(|other| other != account);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }
}

/// A connection that can wait for permits: its account, and the signal that wakes its task.
#[derive(Clone, Debug, Default)]
pub(super) struct PermitWaiter {
    pub(super) account: Account,
    pub(super) wake: Arc<Notify>,
}

/// A semaphore that grants its permits to accounts round-robin.
#[derive(Debug)]
pub(super) struct FairSemaphore {
    count: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The numbers of the permits that are granted.
    holders: Vec<u64>,
    /// How many units those permits hold together.
    taken: usize,
    waiting: FairQueue<QueuedPermit>,
    next_number: u64,
}

#[derive(Debug)]
struct QueuedPermit {
    number: u64,
    count: usize,
    wake: Arc<Notify>,
}

impl FairSemaphore {
    pub(super) fn new(count: usize) -> Arc<FairSemaphore> {
        let state = Mutex::default();
        Arc::new(FairSemaphore { count, state })
    }

    /// Takes a permit, or queues for one. The waiter is woken when its permit is granted.
    pub(super) fn queue(self: &Arc<Self>, waiter: &PermitWaiter) -> Permit {
        self.queue_for(1, waiter)
    }

    /// Takes or queues for `count` units at once, at most all. No request overtakes the one that is next, so small
    /// requests cannot starve a large one.
    pub(super) fn queue_for(self: &Arc<Self>, count: usize, waiter: &PermitWaiter) -> Permit {
        let count = count.min(self.count);
        let mut state = lock(&self.state);
        let number = state.next_number;
        state.next_number += 1;
        if state.waiting.is_empty() && state.taken + count <= self.count {
            state.holders.push(number);
            state.taken += count;
        } else {
            let wake = Arc::clone(&waiter.wake);
            state
                .waiting
                .push(&waiter.account, QueuedPermit { number, count, wake });
        }
        Permit {
            semaphore: Arc::clone(self),
            account: waiter.account.clone(),
            number,
            count,
        }
    }

    /// Waits for a permit. This consumes the waiter's other wake-ups, so the caller has to check for their causes
    /// afterwards.
    pub(super) async fn enter(self: &Arc<Self>, waiter: &PermitWaiter) -> Permit {
        let permit = self.queue(waiter);
        while !permit.is_granted() {
            waiter.wake.notified().await;
        }
        permit
    }
}

/// A permit of a [`FairSemaphore`], granted or still queued. Dropping it releases or cancels it.
#[derive(Debug)]
pub(super) struct Permit {
    semaphore: Arc<FairSemaphore>,
    account: Account,
    number: u64,
    count: usize,
}

impl Permit {
    pub(super) fn is_granted(&self) -> bool {
        lock(&self.semaphore.state).holders.contains(&self.number)
    }

    /// Whether the permit is for all units of the semaphore.
    pub(super) fn is_exclusive(&self) -> bool {
        self.count == self.semaphore.count
    }

    /// Whether another connection waits for a permit.
    pub(super) fn is_contended(&self) -> bool {
        !lock(&self.semaphore.state).waiting.is_empty()
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = lock(&self.semaphore.state);
        match state.holders.iter().position(|holder| *holder == self.number) {
            Some(at) => {
                state.holders.swap_remove(at);
                state.taken -= self.count;
            }
            None => state
                .waiting
                .retain(&self.account, |waiter| waiter.number != self.number),
        }
        while state
            .waiting
            .next()
            .is_some_and(|next| state.taken + next.count <= self.semaphore.count)
            && let Some(next) = state.waiting.pop()
        {
            state.holders.push(next.number);
            state.taken += next.count;
            next.wake.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use klamm_security::Identity;

    use super::*;
    use crate::ConnectionInfo;

    fn user(name: &str) -> Account {
        Account::Principal(name.into())
    }

    fn waiter(name: &str) -> PermitWaiter {
        PermitWaiter {
            account: user(name),
            wake: Arc::default(),
        }
    }

    #[test]
    fn connections_share_the_account_of_their_principal_or_else_of_their_address() {
        let account = |peer: &str, identity| {
            Account::of(&ConnectionInfo {
                listener: "CLIENTS".into(),
                peer: peer.parse().unwrap(),
                local: "127.0.0.1:9092".parse().unwrap(),
                identity,
                software: None,
            })
        };
        let anonymous = |peer| account(peer, Identity::anonymous());
        assert_eq!(anonymous("10.0.0.1:1"), anonymous("[::ffff:10.0.0.1]:2"));
        assert_ne!(anonymous("10.0.0.1:1"), anonymous("10.0.0.2:1"));
        let named = |peer, name| account(peer, Identity::user(name));
        assert_eq!(named("10.0.0.1:1", "shop"), named("10.0.0.2:1", "shop"));
        assert_ne!(named("10.0.0.1:1", "shop"), named("10.0.0.1:2", "mail"));
    }

    #[test]
    fn an_account_with_many_items_gets_no_more_turns_than_another() {
        let mut queue = FairQueue::default();
        for item in ["a1", "a2", "a3", "a4", "b1", "c1", "b2", "d1"] {
            queue.push(&user(&item[..1]), item);
        }
        queue.retain(&user("c"), |_| false);
        queue.retain(&user("a"), |item| *item != "a2");
        let order: Vec<_> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(order, ["a1", "b1", "d1", "a3", "b2", "a4"]);
        assert!(queue.is_empty() && queue.waiting.is_empty());
    }

    #[test]
    fn small_claims_share_the_places_and_do_not_overtake_a_large_one() {
        let (semaphore, waiter) = (FairSemaphore::new(4), waiter("a"));
        let claim = |count| semaphore.queue_for(count, &waiter);
        let (first, second, all, small, other) = (claim(1), claim(2), claim(9), claim(1), claim(3));
        assert!(first.is_granted() && second.is_granted() && !small.is_granted());
        drop(first);
        assert!(!all.is_granted() && !small.is_granted());
        drop(second);
        assert!(all.is_granted() && all.is_exclusive() && !small.is_granted());
        drop(all);
        assert!(small.is_granted() && other.is_granted() && !other.is_exclusive());

        drop(other);
        let (leaves, behind) = (claim(4), claim(1));
        drop(leaves);
        assert!(behind.is_granted(), "it waited only for the claim before it");
    }

    #[tokio::test]
    async fn a_free_place_goes_to_the_next_account_and_skips_who_left() {
        let semaphore = FairSemaphore::new(2);
        let (crowd, other) = (waiter("crowd"), waiter("other"));
        let mut tickets: VecDeque<_> = (0..100).map(|_| semaphore.queue(&crowd)).collect();
        assert!(tickets[1].is_granted() && !tickets[2].is_granted() && tickets[0].is_contended());
        drop(semaphore.queue(&waiter("gone")));
        let late = semaphore.queue(&other);
        tickets.drain(..2);
        other.wake.notified().await;
        assert!(late.is_granted() && tickets[0].is_granted() && !tickets[1].is_granted());
        tickets.clear();
        assert!(!late.is_contended() && semaphore.enter(&crowd).await.is_granted());
    }
}
