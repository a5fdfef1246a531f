//! The simulated connections of a link and of its clients, and what they know together.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use klamm_client::{Call, Metadata};
use klamm_mirror_decisions::{ClusterAccess, ExpectedSource, LinkError, LinkJournal};
use klamm_protocol::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use klamm_protocol::{Str, standby};

use super::auditor::check_succession;
use crate::clients::Client;
use crate::ids::HostId;

/// A deliberate bug of the link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkBug {
    /// It completes cuts that compaction has overtaken.
    IgnoresGaps,
    /// It deletes what the primary has deleted, also the records of its last complete cut.
    KeepsNoCut,
}

/// What is known of both clusters.
#[derive(Default)]
pub(super) struct Sites {
    pub all: [SiteState; 2],
    /// Whether no request passes between the two.
    pub is_line_cut: bool,
    /// Whether the mirror of the scratch topic refuses records.
    pub is_scratch_blocked: bool,
    /// Whether the clients have stopped writing.
    pub is_finished: bool,
    pub bug: Option<LinkBug>,
}

#[derive(Default)]
pub(super) struct SiteState {
    pub hosts: Range<HostId>,
    /// The newest record of its journal that anybody has seen.
    journal: Option<LinkJournal>,
    /// When the cluster was emptied or restored.
    pub gone_back_ms: Option<i64>,
    /// How often its worker has started in a drill.
    pub drill_audits: usize,
    /// The last error of its link.
    pub error: Option<LinkError>,
    /// For each start of its worker, the committed offset and the end of the input.
    pub audits: Vec<(i64, i64)>,
    /// Since it last became the primary: when the worker's offset and the input's end were acknowledged, with their values.
    pub offsets: Vec<(i64, i64)>,
    pub input_ends: Vec<(i64, i64)>,
    /// The last generation in which it has followed, and the lowest end at which its link has found the input.
    pub lowest_input_end: Option<(u64, i64)>,
}

impl SiteState {
    pub(crate) fn last_journal(&self) -> LinkJournal {
        self.journal.clone().unwrap_or_default()
    }

    /// Its generation, while a drill runs.
    pub(crate) fn drill_generation(&self) -> Option<u64> {
        let journal = self.journal.as_ref()?;
        journal.has_drill().then_some(journal.state.generation)
    }

    pub(crate) fn of(hosts: Range<HostId>) -> SiteState {
        SiteState {
            hosts,
            ..SiteState::default()
        }
    }
}

impl Sites {
    /// Checks that this audit of a new primary has found all that the old one had acknowledged before `kept_ms`. Its
    /// input reaches at least `input_end`. Returns the number of those input records.
    pub(crate) fn check_kept(
        &self,
        primary: usize,
        audit: usize,
        input_end: i64,
        kept_ms: i64,
    ) -> Result<i64, String> {
        let old = &self.all[1 - primary];
        let last = |all: &[(i64, i64)]| {
            all.iter()
                .filter(|(at_ms, _)| *at_ms < kept_ms)
                .map(|(_, value)| *value)
                .max()
        };
        let owed = (
            last(&old.offsets).unwrap_or(0),
            last(&old.input_ends).unwrap_or(0),
        );
        let (offset, read_end) = self.all[primary].audits[audit];
        match (offset, read_end.max(input_end)) {
            found if found.0 >= owed.0 && found.1 >= owed.1 => Ok(owed.1),
            found => Err(format!(
                "the worker's offset and the input's end are {found:?}, but {owed:?} were acknowledged"
            )),
        }
    }
}

/// The connections of one program to one cluster.
pub(super) struct SimAccess {
    client: Client,
    pub sites: Rc<RefCell<Sites>>,
    /// The index of the cluster.
    pub index: usize,
    /// Whether the program runs at the other site.
    is_far: bool,
    /// The idle connections.
    idle: RefCell<BTreeMap<HostId, Vec<Client>>>,
    client_id: RefCell<Str>,
    /// What a broker has to show on each new connection.
    expected: RefCell<Option<ExpectedSource>>,
    metadata: RefCell<Arc<Metadata>>,
}

impl SimAccess {
    /// Connections with the client id of a link.
    pub(crate) fn new(client: Client, sites: Rc<RefCell<Sites>>, index: usize) -> SimAccess {
        SimAccess {
            client,
            sites,
            index,
            is_far: false,
            idle: RefCell::default(),
            client_id: RefCell::new(standby::CLIENT_ID.into()),
            expected: RefCell::default(),
            metadata: RefCell::default(),
        }
    }

    /// The same program's connections to the other cluster.
    pub(crate) fn peer(&self) -> SimAccess {
        SimAccess {
            is_far: true,
            ..SimAccess::new(
                self.client.sibling("peer"),
                Rc::clone(&self.sites),
                1 - self.index,
            )
        }
    }

    pub(crate) fn into_application(self) -> SimAccess {
        SimAccess {
            client_id: RefCell::new("bank".into()),
            ..self
        }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    pub(crate) fn note(&self, what: std::fmt::Arguments<'_>) {
        self.client.note(what);
    }

    pub(crate) fn site<T>(&self, use_it: impl FnOnce(&mut SiteState) -> T) -> T {
        use_it(&mut self.sites.borrow_mut().all[self.index])
    }

    pub(crate) fn set_client_id(&self, client_id: Str) {
        if self.client_id.replace(client_id.clone()) != client_id {
            self.close_idle();
        }
    }

    pub(crate) fn expect_source(&self, expected: ExpectedSource) {
        self.expected.replace(Some(expected));
        self.close_idle();
    }

    fn close_idle(&self) {
        self.idle
            .take()
            .values_mut()
            .flatten()
            .for_each(Client::disconnect);
    }

    /// The simulated time, which never goes back.
    pub(crate) fn elapsed_ms(&self) -> u64 {
        self.client.shared().borrow().now_us / 1_000
    }

    /// Audits a record of the journal, and notes it.
    pub(crate) fn saw(&self, journal: &LinkJournal) {
        let before = self.site(|site| site.last_journal());
        if before.end < journal.end {
            let gone_back_ms = self.sites.borrow().all[1 - self.index].gone_back_ms;
            self.client
                .expect(check_succession(&before, journal, gone_back_ms));
            self.site(|site| site.journal = Some(journal.clone()));
        }
    }

    /// Makes the checks of the link on a new connection.
    async fn verify_broker(&self, connection: &mut Client) -> Result<(), LinkError> {
        let Some(expected) = self.expected.borrow().clone() else {
            return Ok(());
        };
        let metadata = call_on(connection, &metadata_request(Some(&[]))).await?;
        expected.check_cluster(metadata.cluster_id.as_deref())?;
        if let Some(request) = expected.history_request() {
            expected.check_history(call_on(connection, &request).await?)?;
        }
        Ok(())
    }

    /// The leader of a topic's first partition, by the last metadata if that has one.
    pub(crate) async fn leader(&self, topic: &str) -> Result<i32, LinkError> {
        let find = |metadata: &Metadata| metadata.leader(topic, 0);
        let known = find(&self.metadata.borrow());
        let leader = match known {
            None => find(&*self.metadata(None).await?),
            known => known,
        };
        leader.ok_or_else(|| LinkError::Failed(format!("{topic} has no leader")))
    }

    /// Makes the next request look for leaders again.
    pub(crate) fn forget_leaders(&self) {
        self.metadata.take();
    }

    fn check_line(&self) -> Result<(), LinkError> {
        match self.is_far && self.sites.borrow().is_line_cut {
            true => Err(LinkError::Failed("the line is cut".to_owned())),
            false => Ok(()),
        }
    }
}

/// Sends a request, unless the connection has broken: a new one would not be verified.
async fn call_on<C: Call>(connection: &mut Client, request: &C) -> Result<C::Response, LinkError> {
    let lost = || LinkError::Failed(format!("a broker does not respond to {}", C::NAME));
    if !connection.is_connected() {
        return Err(lost());
    }
    connection
        .call(request.versions().max, request)
        .await
        .map_err(|_| lost())
}

/// The request for these topics, or for all.
pub(super) fn metadata_request(topics: Option<&[Str]>) -> MetadataRequest {
    let named = |name: &Str| MetadataRequestTopic {
        name: Some(name.clone()),
        ..MetadataRequestTopic::default()
    };
    MetadataRequest {
        topics: topics.map(|names| names.iter().map(named).collect()),
        allow_auto_topic_creation: false,
        ..MetadataRequest::default()
    }
}

impl ClusterAccess for SimAccess {
    async fn call<C: Call>(&self, broker: Option<i32>, request: &C) -> Result<C::Response, LinkError> {
        let hosts = self.site(|site| site.hosts.clone());
        let any = || hosts.start + self.client.random(|random| random.below(hosts.len()));
        let host = broker.map_or_else(any, |id| id.unsigned_abs() as HostId);
        let lost = || LinkError::Failed(format!("broker {host} does not respond to {}", C::NAME));
        if self.is_far {
            self.client.pause(0, 20).await;
        }
        self.check_line()?;
        let idle = self.idle.borrow_mut().get_mut(&host).and_then(Vec::pop);
        let mut connection = idle.unwrap_or_else(|| self.client.sibling(&self.client_id.borrow()));
        let expected = self.expected.borrow().clone();
        if !connection.is_connected() {
            connection.connect_once(host).await.map_err(|_| lost())?;
            self.verify_broker(&mut connection)
                .await
                .inspect_err(|_| connection.disconnect())?;
        }
        let response = call_on(&mut connection, request).await;
        match expected == *self.expected.borrow() {
            true => self.idle.borrow_mut().entry(host).or_default().push(connection),
            false => connection.disconnect(),
        }
        self.check_line()?;
        response
    }

    async fn metadata(&self, topics: Option<&[Str]>) -> Result<Arc<Metadata>, LinkError> {
        let response = self.call(None, &metadata_request(topics)).await?;
        let mut metadata = self.metadata.borrow_mut();
        Arc::make_mut(&mut metadata).learn(response, topics.is_none());
        Ok(Arc::clone(&metadata))
    }

    async fn pause(&self, ms: u64) {
        self.client.pause(ms, ms + 1).await;
    }

    fn now_ms(&self) -> i64 {
        self.client.shared().borrow().unix_ms()
    }

    fn random(&self) -> u64 {
        self.client.random(crate::random::Random::draw)
    }
}
