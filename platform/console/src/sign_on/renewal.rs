//! [`SessionRenewer`]: renews the grant of each session that is in use, with the session's refresh token.
//!
//! A provider may accept a refresh token only once. So a broker runs one renewal for a session at a time, in a task that
//! no closed connection cancels. Two brokers can still use the same token, and the one that is refused takes the
//! other's result from the log.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use klamm_support::clock::unix_ms;
use klamm_support::sync::lock;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::sleep;

use super::flow::SignInError;
use super::provider::OpenIdProvider;
use super::session_log::SessionLog;
use super::sessions::SignOnSession;

/// The pause after a failure, in which another broker's renewal can arrive.
const FAILURE_PAUSE: Duration = Duration::from_secs(2);

pub(super) struct SessionRenewer {
    provider: Arc<OpenIdProvider>,
    log: Arc<SessionLog>,
    /// A part may check a session on a thread of its own.
    runtime: Handle,
    /// The running renewals, by the id of the session. A channel closes when its renewal is done.
    running: Mutex<BTreeMap<String, watch::Receiver<()>>>,
}

impl SessionRenewer {
    pub(super) fn new(provider: Arc<OpenIdProvider>, log: Arc<SessionLog>) -> Arc<SessionRenewer> {
        Arc::new(SessionRenewer {
            provider,
            log,
            runtime: Handle::current(),
            running: Mutex::default(),
        })
    }

    /// A session that its provider vouches for. Waits for a renewal only if the grant has expired.
    pub(super) async fn find(self: &Arc<Self>, id: &str) -> Option<Arc<SignOnSession>> {
        let session = self.log.find(id).await?;
        if let Some(mut done) = self.renew_if_due(&session)
            && !session.is_granted(unix_ms())
        {
            let _ = done.changed().await;
        }
        self.cached(id)
    }

    /// Like [`SessionRenewer::find`], without waiting.
    pub(super) fn cached(self: &Arc<Self>, id: &str) -> Option<Arc<SignOnSession>> {
        let session = self.log.cached(id)?;
        self.renew_if_due(&session);
        session.is_granted(unix_ms()).then_some(session)
    }

    fn renew_if_due(self: &Arc<Self>, session: &SignOnSession) -> Option<watch::Receiver<()>> {
        session.due_refresh_token(unix_ms())?;
        let mut running = lock(&self.running);
        let done = running.entry(session.id.clone()).or_insert_with(|| {
            let (sender, done) = watch::channel(());
            let renewer = Arc::clone(self);
            let id = session.id.clone();
            self.runtime.spawn(async move {
                renewer.renew(&id).await;
                lock(&renewer.running).remove(&id);
                drop(sender);
            });
            done
        });
        Some(done.clone())
    }

    async fn renew(&self, id: &str) {
        let Some(session) = self.log.find(id).await else {
            return;
        };
        let Some(refresh_token) = session.due_refresh_token(unix_ms()) else {
            return;
        };
        let error = match self.provider.refresh(&session, refresh_token).await {
            Ok(renewed) => return self.log.renew(renewed).await,
            Err(error) => error,
        };
        sleep(FAILURE_PAUSE).await;
        let latest = self.log.find(id).await;
        let is_unchanged = latest.is_some_and(|latest| latest.grant == session.grant);
        // After an outage, which the broker's health reports, the session goes on.
        if is_unchanged && !matches!(error, SignInError::Unavailable(_)) {
            tracing::info!(
                "console: the session of {:?} was not renewed, and ends: {error}",
                session.user
            );
            self.log.end(id).await;
        }
    }
}
