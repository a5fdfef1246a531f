//! [`FairBudget`]: bytes or connections that all users of a port share.
//!
//! A user may hold as much as stays free for the others. So one greedy user gets a half and two get a third each, and a user
//! who holds nothing finds room. Callers without a login count as one user for each address.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use klamm_support::sync::lock;
use tokio::sync::Notify;

/// A quantity that users share. Clones share it too.
#[derive(Clone, Debug)]
pub struct FairBudget(Arc<(Mutex<BudgetState>, Notify)>);

#[derive(Debug)]
struct BudgetState {
    free: usize,
    held: BTreeMap<Arc<str>, usize>,
}

/// A part of a [`FairBudget`], which returns when this is dropped.
#[derive(Debug)]
pub struct FairPermit {
    budget: FairBudget,
    user: Option<Arc<str>>,
    amount: usize,
}

impl FairBudget {
    /// A budget of which nothing is held.
    pub fn new(total: usize) -> FairBudget {
        let state = BudgetState {
            free: total,
            held: BTreeMap::new(),
        };
        FairBudget(Arc::new((Mutex::new(state), Notify::new())))
    }

    /// Takes an amount within the user's share, or fails at once.
    pub(crate) fn try_take(&self, user: Option<&Arc<str>>, amount: usize) -> Option<FairPermit> {
        self.state().take(user, amount, true).then(|| FairPermit {
            budget: self.clone(),
            user: user.cloned(),
            amount,
        })
    }

    /// Waits until the amount is within the user's share. No other user waits behind this one.
    pub async fn take(&self, user: Option<&Arc<str>>, amount: usize) -> FairPermit {
        loop {
            let released = self.0.1.notified();
            if let Some(permit) = self.try_take(user, amount) {
                return permit;
            }
            released.await;
        }
    }

    fn state(&self) -> MutexGuard<'_, BudgetState> {
        lock(&self.0.0)
    }
}

impl BudgetState {
    fn take(&mut self, user: Option<&Arc<str>>, amount: usize, is_within_share: bool) -> bool {
        let Some(free) = self.free.checked_sub(amount) else {
            return false;
        };
        if let Some(user) = user.filter(|_| amount > 0) {
            let held = self.held.entry(Arc::clone(user)).or_default();
            if is_within_share && *held > 0 && *held + amount > free {
                return false;
            }
            *held += amount;
        }
        self.free = free;
        true
    }
}

impl FairPermit {
    /// Adds to the permit of work that has begun, also beyond the user's share. False if the budget has too little.
    #[must_use]
    pub fn grow(&mut self, amount: usize) -> bool {
        let is_taken = self.budget.state().take(self.user.as_ref(), amount, false);
        self.amount += if is_taken { amount } else { 0 };
        is_taken
    }

    /// Like [`FairPermit::grow`], but only a user's single permit may exceed the share.
    #[must_use]
    pub(crate) fn grow_within_share(&mut self, amount: usize) -> bool {
        let (mut state, user) = (self.budget.state(), self.user.as_ref());
        let has_others = user
            .and_then(|user| state.held.get(user))
            .is_some_and(|held| *held > self.amount);
        let is_taken = state.take(user, amount, has_others);
        self.amount += if is_taken { amount } else { 0 };
        is_taken
    }
}

impl Drop for FairPermit {
    fn drop(&mut self) {
        if self.amount == 0 {
            return;
        }
        let mut state = self.budget.state();
        state.free += self.amount;
        if let Some(user) = &self.user
            && let Some(held) = state.held.get_mut(user)
        {
            *held -= self.amount;
            if *held == 0 {
                state.held.remove(user);
            }
        }
        drop(state);
        self.budget.0.1.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_user_holds_no_more_than_stays_free_and_waits_alone() {
        let budget = FairBudget::new(100);
        let [ann, bob] = ["ann", "bob"].map(Arc::<str>::from);
        let all = |user| Vec::from_iter(std::iter::from_fn(|| budget.try_take(user, 5)));
        let (of_ann, of_bob) = (all(Some(&ann)), all(Some(&bob)));
        assert_eq!([of_ann.len(), of_bob.len(), all(None).len()], [10, 5, 5]);
        assert!(!budget.try_take(Some(&ann), 0).unwrap().grow_within_share(1));
        let (mut permit, ()) = tokio::join!(budget.take(Some(&ann), 60), async { drop(of_ann) });
        assert!(permit.grow_within_share(15) && !permit.grow(1));
        drop((permit, of_bob));
        assert!(budget.state().held.is_empty() && budget.state().free == 100);
    }
}
