//! [`BrokerHost`]: gives the loop of a link its sockets, its clock and the broker's log.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::{Duration, Instant};

use klamm_client::{Cluster, Options};
use klamm_mirror_decisions::{
    ExpectedSource, LinkContext, LinkError, LinkHost, LinkJournal, LinkPhase, LinkRunner, LinkState,
    RecordCopy, TaskMutex,
};
use klamm_protocol::Str;
use klamm_support::sync::lock;

use super::access::ClientAccess;
use super::definition::{LinkDefinition, link_options};
use super::security::{SecurityChanges, change_security, compare_security};
use super::verified_dial::SharedExpectation;
use crate::copy::exposure::ExposureCheck;
use crate::copy::linked::LinkedCopy;
use crate::copy::output::PrintedProblems;
use crate::copy::progress::LINK_REPORT;
use crate::copy::{output, progress};

/// The pause while the broker's own cluster does not respond.
const BACKOFF: Duration = Duration::from_secs(1);

/// What has made the broker's cluster the standby.
#[derive(Clone, Copy, PartialEq)]
enum Demotion {
    Switch,
    Failover,
}

struct BrokerHost {
    own: ClientAccess,
    peer: ClientAccess,
    source: ClientAccess,
    expected: SharedExpectation,
    cx: LinkContext,
    excluded_topics: Vec<String>,
    accepts_missing_acls: bool,
    /// The principals of the link's logins.
    protected: Vec<String>,
    account: progress::SharedAccount,
    started: Instant,
    logged_phase: Cell<Option<&'static str>>,
    /// The last demotion, if this process has carried it out.
    demotion: Cell<Option<Demotion>>,
}

/// Runs a link until the future is dropped. `options` connect to the broker's own cluster, `definition` is the value of
/// `klamm.standby.link`, and the `local_topics` are not copied.
pub async fn run_link(options: Options, definition: &str, local_topics: Vec<String>) {
    output::use_broker_log();
    let Ok(definition) = serde_json::from_str::<LinkDefinition>(definition) else {
        return output::warn("klamm.standby.link cannot be read: run `klamm standby create` again");
    };
    let expected = SharedExpectation::default();
    let host = BrokerHost {
        own: ClientAccess::new(link_options(options), definition.own.cluster_id.clone()),
        peer: ClientAccess::to(definition.peer.clone()),
        source: ClientAccess::to(definition.peer.clone()).verified_by(Arc::clone(&expected)),
        expected,
        cx: LinkContext {
            local_topics: [local_topics, definition.excluded_topics.clone()].concat(),
            reverse_definition: definition.reversed().to_json(),
        },
        protected: [&definition.own, &definition.peer]
            .iter()
            .flat_map(|end| end.principal())
            .collect(),
        excluded_topics: definition.excluded_topics.clone(),
        accepts_missing_acls: definition.accepts_missing_acls,
        account: Arc::default(),
        started: Instant::now(),
        logged_phase: Cell::new(None),
        demotion: Cell::new(None),
    };
    let mut printed = PrintedProblems::default();
    let own = loop {
        match host.own.cluster().await {
            Ok(own) => break own,
            Err(error) => printed.print_new([error.to_string()].into()),
        }
        tokio::time::sleep(BACKOFF).await;
    };
    let progress =
        RefCell::new(progress::resumed(&own, LINK_REPORT, &host.peer.cluster_id, &host.account).await);
    let runner = LinkRunner::new(&host, &host.cx, &progress);
    tokio::select! {
        never = progress::keep_reporting(&own, LINK_REPORT, &progress, &host.account) => match never {},
        never = Box::pin(runner.run_between(&host.own.cluster_id, &host.peer.cluster_id)) => match never {},
    }
}

impl LinkHost for BrokerHost {
    type Access = ClientAccess;
    type SecurityChanges = SecurityChanges;

    fn own_cluster(&self) -> &ClientAccess {
        &self.own
    }

    fn peer_cluster(&self) -> &ClientAccess {
        &self.peer
    }

    fn excluded_topics(&self) -> &[String] {
        &self.excluded_topics
    }

    fn verified_source(&self) -> &ClientAccess {
        &self.source
    }

    fn expect_source(&self, expected: ExpectedSource) {
        *lock(&self.expected) = Some(expected);
        self.peer.disconnect();
        self.source.replace_connections();
    }

    fn set_client_id(&self, client_id: Str) {
        self.own.set_client_id(client_id);
    }

    fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    async fn begin_copy(&self, state: &LinkState) -> Result<impl RecordCopy, LinkError> {
        // The other activities refresh only some topics, and must not wait behind these requests.
        let source = Cluster::connect(self.source.current_options()?).await?;
        let destination = Cluster::connect(self.own.current_options()?).await?;
        let was_switch = self.demotion.get() == Some(Demotion::Switch);
        let account = Arc::clone(&self.account);
        Ok(LinkedCopy::begin(
            source,
            destination,
            &self.cx.local_topics,
            state,
            was_switch,
            account,
            ExposureCheck::new(self.accepts_missing_acls),
        )
        .await?)
    }

    async fn compare_security(
        &self,
        journal: &TaskMutex<LinkJournal>,
        warnings: &mut Vec<String>,
    ) -> Result<Option<SecurityChanges>, LinkError> {
        let was_failover = self.demotion.get() == Some(Demotion::Failover);
        compare_security(
            &self.source,
            &self.own,
            journal,
            &self.protected,
            was_failover,
            warnings,
        )
        .await
    }

    async fn change_security(&self, changes: &SecurityChanges) -> Result<Vec<String>, LinkError> {
        change_security(&self.own, changes).await
    }

    fn on_journal(&self, journal: &LinkJournal) {
        if let LinkPhase::Demoting(handover) = &journal.state.phase {
            self.demotion.set(Some(match handover.is_final {
                true => Demotion::Switch,
                false => Demotion::Failover,
            }));
        }
        let phase = journal.phase_name();
        if self.logged_phase.replace(Some(phase)) != Some(phase) {
            output::inform(&format!("the link is in the phase \"{phase}\""));
            // A new phase reads the files of keys and certificates again.
            self.source.disconnect();
        }
    }

    fn log_warning(&self, line: &str) {
        output::warn(line);
    }
}
