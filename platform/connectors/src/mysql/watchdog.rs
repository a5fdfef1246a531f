//! Tells a slow statement from a frozen server or a broken path, by asking on a second connection.

use std::io;
use std::pin::Pin;
use std::time::Duration;

use tokio::time::sleep;

/// How long a connection is silent before each probe.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// What a second connection finds out about a silent session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionState {
    /// It works on its statement, or the server does not tell.
    Busy,
    /// It is idle, or cannot send its response.
    WaitsForClient,
    /// The server has not answered within this time.
    ServerSilent(Duration),
}

/// Asks a server about one of its sessions.
pub(crate) trait SessionProbe: Send + Sync {
    fn state(&self) -> Pin<Box<dyn Future<Output = SessionState> + Send + '_>>;
}

/// Waits for a read or a write, unless the probe finds that this is in vain.
pub(crate) async fn watched<T>(
    probe: Option<&dyn SessionProbe>,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let Some(probe) = probe else {
        return work.await;
    };
    tokio::select! {
        biased;
        done = work => done,
        reason = failure(probe) => Err(io::Error::other(reason)),
    }
}

/// Returns once no response can be expected, with the reason.
async fn failure(probe: &dyn SessionProbe) -> String {
    let mut previous = SessionState::Busy;
    loop {
        sleep(PROBE_INTERVAL).await;
        match probe.state().await {
            SessionState::ServerSilent(time_limit) => {
                return format!("no answer, and none on a new connection within {time_limit:?}");
            }
            // A single probe may have overtaken the response.
            SessionState::WaitsForClient if previous == SessionState::WaitsForClient => {
                return "no answer arrives, although the server waits for this client".to_owned();
            }
            state => previous = state,
        }
    }
}
