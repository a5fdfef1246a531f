//! The simulated connections of a link and of its clients, and what they know together.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use klamm_client::{Call, Metadata};
use klamm_protocol::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use klamm_protocol::{Str, Uuid, standby};
use klamm_standby::{ClusterAccess, Journal, LinkError, LinkState};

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
    /// Whether the clients have stopped writing.
    pub is_finished: bool,
    pub bug: Option<LinkBug>,
}

#[derive(Default)]
pub(super) struct SiteState {
    pub hosts: Range<HostId>,
    /// The newest record of its journal that anybody has seen, and the offset after it.
    pub journal: (i64, LinkState),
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
    pub fn of(hosts: Range<HostId>) -> SiteState {
        SiteState {
            hosts,
            ..SiteState::default()
        }
    }
}

impl Sites {
    /// Checks that this audit of a new primary has found all that the old one had acknowledged before `kept_ms`. Its
    /// input reaches at least `input_end`. Returns the number of those input records.
    pub fn check_kept(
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
    idle: RefCell<BTreeMap<HostId, Client>>,
    client_id: &'static str,
    metadata: RefCell<Arc<Metadata>>,
}

impl SimAccess {
    /// Connections with the client id of a link.
    pub fn new(client: Client, sites: Rc<RefCell<Sites>>, index: usize) -> SimAccess {
        SimAccess {
            client,
            sites,
            index,
            is_far: false,
            idle: RefCell::default(),
            client_id: standby::CLIENT_ID,
            metadata: RefCell::default(),
        }
    }

    /// The same program's connections to the other cluster.
    pub fn peer(&self) -> SimAccess {
        SimAccess {
            is_far: true,
            ..SimAccess::new(
                self.client.sibling("peer"),
                Rc::clone(&self.sites),
                1 - self.index,
            )
        }
    }

    pub fn into_application(self) -> SimAccess {
        SimAccess {
            client_id: "bank",
            ..self
        }
    }

    pub fn client(&self) -> &Client {
        &self.client
    }

    pub fn note(&self, what: std::fmt::Arguments<'_>) {
        self.client.note(what);
    }

    pub fn site<T>(&self, use_it: impl FnOnce(&mut SiteState) -> T) -> T {
        use_it(&mut self.sites.borrow_mut().all[self.index])
    }

    /// Notes a record of the journal.
    pub fn saw(&self, journal: &Journal) {
        self.site(|site| {
            if site.journal.0 < journal.end {
                site.journal = (journal.end, journal.state.clone());
            }
        });
    }

    /// The leader of a topic's first partition, by the last metadata if that has one.
    pub async fn leader(&self, topic: &str) -> Result<i32, LinkError> {
        Ok(self.leader_and_id(topic).await?.0)
    }

    /// The same, with the id of the topic.
    pub async fn leader_and_id(&self, topic: &str) -> Result<(i32, Uuid), LinkError> {
        let find = |metadata: &Metadata| Some((metadata.leader(topic, 0)?, metadata.topics.get(topic)?.id));
        let known = find(&self.metadata.borrow());
        let leader = match known {
            None => find(&*self.metadata(None).await?),
            known => known,
        };
        leader.ok_or_else(|| LinkError::Failed(format!("{topic} has no leader")))
    }

    /// Makes the next request look for leaders again.
    pub fn forget_leaders(&self) {
        self.metadata.take();
    }

    fn check_line(&self) -> Result<(), LinkError> {
        match self.is_far && self.sites.borrow().is_line_cut {
            true => Err(LinkError::Failed("the line is cut".to_owned())),
            false => Ok(()),
        }
    }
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
    async fn call<C: Call>(&self, broker: Option<i32>, request: &C) -> Result<C::Answer, LinkError> {
        let hosts = self.site(|site| site.hosts.clone());
        let any = || hosts.start + self.client.random(|random| random.below(hosts.len()));
        let host = broker.map_or_else(any, |id| id.unsigned_abs() as HostId);
        let lost = || LinkError::Failed(format!("broker {host} does not respond to {}", C::NAME));
        if self.is_far {
            self.client.pause(0, 20).await;
        }
        self.check_line()?;
        let idle = self.idle.borrow_mut().remove(&host);
        let mut connection = idle.unwrap_or_else(|| self.client.sibling(self.client_id));
        connection.connect_once(host).await.map_err(|_| lost())?;
        let response = connection.call(request.versions().max, request).await;
        if let Some(mut replaced) = self.idle.borrow_mut().insert(host, connection) {
            replaced.disconnect();
        }
        self.check_line()?;
        response.map_err(|_| lost())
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
