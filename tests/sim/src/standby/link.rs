//! The link of each cluster: the real loop, with simulated connections. It is killed at random, and a rival runs beside it
//! that is paused most of the time, as a broker would that was replaced.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;

use klamm_mirror_decisions::{
    ClusterAccess, ExpectedSource, LinkContext, LinkError, LinkHost, LinkJournal, LinkPhase, LinkRunner,
    LinkState, RecordCopy, TaskMutex, set_peer, set_role,
};
use klamm_protocol::Str;

use super::access::{SimAccess, Sites};
use super::bank::copied_topics;
use super::copy::SimCopy;
use super::quota::{has_quota, set_quota};
use super::topics::{DELETED_KEPT_MS, create_topic};
use crate::clients::Client;

/// Runs two futures until one of them ends.
async fn race<T>(one: impl Future<Output = T>, other: impl Future<Output = T>) -> T {
    let (mut one, mut other) = (pin!(one), pin!(other));
    poll_fn(|cx| match one.as_mut().poll(cx) {
        Poll::Pending => other.as_mut().poll(cx),
        ready => ready,
    })
    .await
}

/// Creates the topics in the first cluster, and makes the second one its standby.
pub(super) async fn create(client: Client, sites: Rc<RefCell<Sites>>) {
    let standby = SimAccess::new(client, sites, 1).into_application();
    let primary = standby.peer().into_application();
    let attempt = async || {
        for topic in copied_topics() {
            create_topic(&primary, topic, None).await?;
        }
        let (own, peer) = (standby.metadata(None).await?, primary.metadata(None).await?);
        let [cluster_id, peer_id] =
            [&own, &peer].map(|all| all.cluster_id.clone().unwrap_or_default().to_string());
        for topic in copied_topics() {
            let source = peer.topics.get(topic).ok_or(LinkError::Superseded)?;
            create_topic(&standby, topic, Some(format!("{peer_id}/{}", source.id))).await?;
        }
        set_peer(&primary, &cluster_id).await?;
        set_peer(&standby, &peer_id).await?;
        let state = LinkState {
            cluster_id,
            peer_id,
            is_peer_klamm: true,
            ..LinkState::default()
        };
        let end = LinkJournal::current_end(&standby).await?;
        LinkJournal::begin(&standby, end, state).await?;
        set_role(&standby, true, 0, Some("link")).await
    };
    while let Err(error) = attempt().await {
        standby.site(|site| site.error = Some(error));
        standby.pause(300).await;
    }
}

/// Runs the link of a cluster for ever.
pub(super) async fn run(own: SimAccess, is_rival: bool) {
    let is_paused = Cell::new(is_rival);
    let host = SimHost {
        peer: own.peer(),
        source: own.peer(),
        own: &own,
    };
    loop {
        let mut process = pin!(keep_running(&host));
        let process = poll_fn(|cx| {
            if is_paused.get() {
                Poll::Pending
            } else {
                process.as_mut().poll(cx)
            }
        });
        let life = async {
            own.client().pause(500, 12_000).await;
            if !is_rival {
                return;
            }
            loop {
                is_paused.set(own.client().is_calm());
                // The link goes on at the next wake-up.
                own.pause(1).await;
                own.client().pause(0, 300).await;
                is_paused.set(true);
                own.client().pause(1_000, 10_000).await;
            }
        };
        race(process, life).await;
        own.note(format_args!("is killed"));
    }
}

async fn keep_running(host: &SimHost<'_>) {
    // A primary has no link before its first failover.
    let journal = loop {
        match LinkJournal::read(host.own).await {
            Ok(Some(journal)) => break journal,
            _ => host.own.client().pause(100, 500).await,
        }
    };
    let cx = LinkContext {
        local_topics: Vec::new(),
        reverse_definition: "link".to_owned(),
    };
    let progress = RefCell::default();
    let runner = LinkRunner::new(host, &cx, &progress);
    match Box::pin(runner.run_between(&journal.state.cluster_id, &journal.state.peer_id)).await {}
}

struct SimHost<'a> {
    own: &'a SimAccess,
    peer: SimAccess,
    source: SimAccess,
}

impl LinkHost for SimHost<'_> {
    type Access = SimAccess;
    /// Whether the quota has to exist.
    type SecurityChanges = bool;

    const CUT_INTERVAL_MS: u64 = 200;
    const SETTLE_INTERVAL_MS: i64 = 500;
    const DELETED_KEPT_MS: i64 = DELETED_KEPT_MS;

    fn own_cluster(&self) -> &SimAccess {
        self.own
    }

    fn peer_cluster(&self) -> &SimAccess {
        &self.peer
    }

    fn verified_source(&self) -> &SimAccess {
        &self.source
    }

    fn expect_source(&self, expected: ExpectedSource) {
        self.source.expect_source(expected);
    }

    fn set_client_id(&self, client_id: Str) {
        self.own.set_client_id(client_id);
    }

    fn elapsed_ms(&self) -> u64 {
        self.own.elapsed_ms()
    }

    async fn begin_copy(&self, state: &LinkState) -> Result<impl RecordCopy, LinkError> {
        Ok(SimCopy::new(self.own, &self.source, state))
    }

    async fn compare_security(
        &self,
        _: &TaskMutex<LinkJournal>,
        _: &mut Vec<String>,
    ) -> Result<Option<bool>, LinkError> {
        let wanted = has_quota(&self.source).await?;
        Ok((has_quota(self.own).await? != wanted).then_some(wanted))
    }

    async fn change_security(&self, exists: &bool) -> Result<Vec<String>, LinkError> {
        set_quota(self.own, *exists).await.map(|()| Vec::new())
    }

    fn on_journal(&self, journal: &LinkJournal) {
        self.own.saw(journal);
        self.own
            .note(format_args!("is {} at {}", journal.phase_name(), journal.end));
        if let LinkPhase::Opening(_) = journal.state.phase {
            self.own.site(|site| {
                let since_ms = journal.state.cut.as_ref().map_or(0, |cut| cut.at_ms);
                site.offsets.retain(|(at_ms, _)| *at_ms > since_ms);
                site.input_ends.retain(|(at_ms, _)| *at_ms > since_ms);
            });
        }
    }

    fn log_warning(&self, line: &str) {
        self.own.note(format_args!("{line}"));
        self.own
            .site(|site| site.error = Some(LinkError::Failed(line.to_owned())));
    }
}
