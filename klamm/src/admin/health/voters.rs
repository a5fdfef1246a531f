//! Asks the active controller for the state of the voters, which no other node knows, and reports those that are missing.

use klamm_monitoring::health::{Findings, Problem};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use klamm_broker::control_plane::metrics::{MetricsSnapshot, VoterKnowledge};
use klamm_broker::server::Observer;
use klamm_client::Options;
use klamm_client::admin::{VoterState, VoterStates, quorum_request};
use klamm_client::connection::Connection;
use tokio::time::{Instant, timeout};

/// Other nodes wait two seconds for our health.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// For this long, health and metrics repeat the latest states if the controller is slow.
const KEPT_FOR: Duration = Duration::from_secs(10);

/// Asks through this node, which forwards the request. Clones share the latest response.
#[derive(Clone)]
pub(crate) struct VoterWatch {
    observer: Observer,
    options: Options,
    latest: Arc<Mutex<Option<(Instant, VoterStates)>>>,
}

impl VoterWatch {
    pub(crate) fn new(observer: Observer, options: Options) -> VoterWatch {
        VoterWatch {
            observer,
            options,
            latest: Arc::default(),
        }
    }

    /// The states of this moment. With the response, this node has all metadata that the controller had.
    pub(crate) async fn call(&self) -> Option<VoterStates> {
        let own = self.observer.standing().0.node_id;
        if self
            .observer
            .image()
            .voters
            .iter()
            .map(|voter| voter.node_id.0)
            .eq([own])
        {
            return Some([(own, VoterState::Up)].into());
        }
        let Options {
            dial,
            bootstrap,
            client_id,
            ..
        } = &self.options;
        let request = async {
            let connection = Connection::dial(&**dial, bootstrap, client_id.clone(), REQUEST_TIMEOUT).await?;
            connection.call(&quorum_request(), REQUEST_TIMEOUT).await
        };
        let response = timeout(REQUEST_TIMEOUT, request).await.ok()?.ok()?;
        VoterState::of_quorum(response.topics.first()?.partitions.first()?)
    }

    /// The states of this moment, or else recent ones.
    pub(crate) async fn recent(&self) -> VoterKnowledge {
        let asked = self.call().await;
        let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(states) = asked {
            *latest = Some((Instant::now(), states));
        }
        match &*latest {
            Some((at, states)) if at.elapsed() < KEPT_FOR => VoterKnowledge::Seen(states.clone()),
            _ => VoterKnowledge::NotSeen,
        }
    }
}

pub(crate) fn report_problems(snapshot: &MetricsSnapshot, found: &mut Findings) {
    match &snapshot.voters {
        VoterKnowledge::Seen(voters) => {
            for (id, state) in voters {
                let what = match state {
                    VoterState::Up => continue,
                    VoterState::Behind => format!("The voter {id} is behind in the metadata log."),
                    _ => format!("The voter {id} does not respond to the active controller."),
                };
                found.add_about(Problem::VoterGone, id, what);
            }
        }
        VoterKnowledge::NotSeen if snapshot.is_registered && snapshot.has_controller => {
            found.add(
                Problem::NoController,
                "The active controller does not respond, so the state of the voters is unknown.".to_owned(),
            );
        }
        _ => {}
    }
}
