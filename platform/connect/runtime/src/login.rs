//! Decides whether a refused login stops a task. A server that restarts may take requests before it has loaded its users, so a
//! login that has worked is retried. One that has never worked is a wrong setting.

use std::cell::RefCell;
use std::collections::BTreeSet;

use crate::ConnectError;

/// A system that a task logs in to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Login {
    /// The system that the connector reads or writes.
    Connector,
    /// The schema registry of the task's converters.
    Registry,
}

tokio::task_local! {
    static WORKED: RefCell<BTreeSet<Login>>;
}

/// Runs all attempts of a task or a connector, which have the same settings.
pub(crate) async fn remembered<T>(attempts: impl Future<Output = T>) -> T {
    WORKED.scope(RefCell::default(), attempts).await
}

impl Login {
    /// Notes that the system has accepted the present task.
    pub(crate) fn note_success(self) {
        // Without a worker, nothing retries.
        let _ = WORKED.try_with(|worked| worked.borrow_mut().insert(self));
    }

    /// The error for the system's refusal.
    pub fn refusal(self, reason: String) -> ConnectError {
        match WORKED.try_with(|worked| worked.borrow().contains(&self)) {
            Ok(true) => ConnectError::Unavailable(reason),
            _ => ConnectError::Refused(reason),
        }
    }
}

/// For the tests of a connector: checks that an error stops a task only until its login has worked.
///
/// # Panics
/// If it does not.
pub fn assert_is_refusal(login: Login, error: impl Fn() -> ConnectError) {
    let mut others = BTreeSet::from([Login::Connector, Login::Registry]);
    others.remove(&login);
    WORKED.sync_scope(others.into(), || {
        assert!(matches!(error(), ConnectError::Refused(_)), "{}", error());
        login.note_success();
        assert!(error().is_passing(), "{}", error());
    });
}
