//! A Fetch for several shards. Its partitions share one wait and one budget of bytes, so it takes two rounds:
//!
//! 1. Each shard *peeks*: it tells how many bytes it has for each partition, and then how many arrive. If some are only
//!    in files, one job reads those of all shards.
//! 2. Once they have `min_bytes` together, or one cannot wait, `max_bytes` is divided in the order of the request, as
//!    one shard would spend it. Then each shard responds with its share.
//!
//! A fetch session has the same id in each of its shards. The id names its *home* shard, which checks the epoch and
//! knows the other shards. So the home is asked first, and a client can go on with a session on another connection. The
//! home also has the deadline. If it finds that it is the only shard, it responds to the client itself.
//!
//! A shard without news for a consumer is left out of both rounds (`idle`).

use klamm_protocol::ErrorCode;
use klamm_protocol::ids::TopicId;
use klamm_protocol::messages::fetch::{FetchRequest, FetchResponse, FetchTopic};
use klamm_storage::ReadJob;

use super::idle::{IdleScope, IdleShards};
use super::join::{join, trim_to};
use super::{Reply, RequestEnvelope, ShardCommand, ShardRouter, SplitterStep};
use crate::base::ids::ShardSet;
use crate::codec::{CONVERTED_BELOW, Outbound, Request, Response};
use crate::connection::fetch_budget::{FetchBudget, FileBudget, FileRead, PartitionBytes};
use crate::connection::pipeline::is_pipelined;
use crate::{IoQueueId, ShardId};

/// No topic has a longer name.
const NAME_BYTES_MAX: usize = 249;

/// A shard's role in a Fetch, and the facts about the whole request that it needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FetchRole {
    pub membership: Membership,
    /// The partitions that it names, or those that it removes from its session if they are more.
    pub entries: usize,
    /// Whether it has a name that no topic can have.
    pub has_long_name: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Membership {
    /// The first shard. The request names partitions of these.
    Home(ShardSet),
    /// Another shard, which has the request's session, if there is one.
    Member,
    /// Another shard, which does not have the session yet.
    Newcomer,
}

/// The bytes that a shard has available for a Fetch.
pub(crate) struct AvailableBytes {
    /// 1 for the first peek of a part. A part that is not due may peek once more, and is due then.
    pub number: u8,
    /// The bytes for each partition that it would read.
    pub sizes: Vec<PartitionBytes>,
    /// The reads for those that are in files.
    pub jobs: Vec<(IoQueueId, ReadJob)>,
    /// Whether the response must not wait any longer.
    pub is_due: bool,
    pub opened: AcceptedFetch,
}

/// A shard's share of the bytes of a Fetch.
#[derive(Default)]
pub(crate) struct ReadShare {
    /// The number of the peek that `sizes` and `files` belong to; `None` if the part has to read again.
    pub peek: Option<u8>,
    /// The bytes of each partition, and the records of those that are in files.
    pub sizes: Vec<PartitionBytes>,
    pub files: Vec<FileRead>,
    /// The limits for a part that reads again. With `at_least_one`, its first batch may be larger than any limit.
    pub max_bytes: usize,
    pub at_least_one: bool,
}

/// The session and the limits with which a shard has accepted a Fetch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AcceptedFetch {
    /// The id of its session; 0 for none.
    pub session: i32,
    /// From the home: all shards of the request, and those of them that the session did not have before.
    pub shards: ShardSet,
    pub newcomers: ShardSet,
    /// The limits of the request, within those of the broker and the client's quota.
    pub min_bytes: u64,
    pub max_bytes: usize,
}

/// A split Fetch whose home shard has got its part.
pub(super) struct SplitFetch {
    whole: RequestEnvelope,
    role: FetchRole,
    /// The request without its partitions, and by shard those that have not been sent yet.
    outline: FetchRequest,
    unsent: Vec<Vec<FetchTopic>>,
    /// The shard of each partition, in the order of the request. Empty if it goes on with a session.
    order: Vec<ShardId>,
    home: ShardId,
    /// From the home's first peek.
    opened: Option<AcceptedFetch>,
    stage: SplitStage,
    /// By shard; empty until the first reply.
    parts: Vec<FetchPart>,
    responses: Vec<(ShardId, FetchResponse)>,
    /// Shards that were asked, and have not replied yet.
    awaited: ShardSet,
    /// Shards that have peeked, and have not got their shares yet.
    peeked: ShardSet,
    /// Shards whose [`Reply::Changed`] may have overtaken their [`Reply::Idle`].
    changed: ShardSet,
    /// Whether the response must not wait any longer.
    is_due: bool,
    /// Whether a shard has no capacity for the session.
    lacks_session: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SplitStage {
    Peeking,
    ReadingFiles,
    Responding,
}

/// What a shard has told about its part.
#[derive(Default)]
struct FetchPart {
    /// The number of its latest peek; 0 before the first.
    peeks: u8,
    /// What that peek has found. Dividing the budget turns it into the share.
    share: ReadShare,
    jobs: std::vec::IntoIter<(IoQueueId, ReadJob)>,
    /// The bytes in memory at that peek.
    peeked_bytes: usize,
    /// If records have arrived since: the bytes that it alone still lacks for `min_bytes`.
    missing: Option<u64>,
}

impl FetchPart {
    fn arrived_bytes(&self, min_bytes: u64) -> usize {
        let has = self
            .missing
            .map_or(0, |missing| min_bytes.saturating_sub(missing));
        usize::try_from(has).map_or(0, |has| has.saturating_sub(self.peeked_bytes))
    }

    fn known_bytes(&self) -> usize {
        self.share.sizes.iter().map(|size| size.known()).sum()
    }

    /// Keeps only the sizes of what was read from files: the client chooses how long it waits.
    fn forget_files(&mut self) {
        if !std::mem::take(&mut self.share.files).is_empty() {
            self.share.peek = None;
            for size in &mut self.share.sizes {
                *size = PartitionBytes::InMemory(size.known());
            }
        }
    }
}

/// Whether a request names all its partitions, and does not go on with a session.
fn is_full(request: &FetchRequest) -> bool {
    matches!(request.session_epoch, 0 | -1)
}

/// Gives a request to its home. `None` if no other shard can have a part in it.
pub(super) fn begin(
    mut whole: RequestEnvelope,
    mut request: FetchRequest,
    (idle, scope): (&mut IdleShards, IdleScope),
    routes: &mut ShardRouter<'_>,
    steps: &mut Vec<SplitterStep>,
) -> Option<Box<SplitFetch>> {
    let sharding = routes.sharding;
    let named = request.topics.iter().map(|topic| topic.partitions.len().max(1));
    let forgotten = (request.forgotten_topics_data.iter()).map(|topic| topic.partitions.len().max(1));
    let mut role = FetchRole {
        membership: Membership::Home(ShardSet::default()),
        entries: named.sum::<usize>().max(forgotten.sum()),
        has_long_name: (request.topics.iter()).any(|topic| topic.topic.len() > NAME_BYTES_MAX),
    };
    if sharding.count() == 1 {
        steps.push(whole.begin(ShardId::default(), Request::Fetch(request), false, Some(role)));
        return None;
    }
    let (mut unsent, mut order, named) = divide(std::mem::take(&mut request.topics), routes);
    let home = match is_full(&request) {
        true => order.first().copied().unwrap_or_default(),
        false => sharding.nth(request.session_id.unsigned_abs().into()),
    };
    idle.begin(&request, scope, home, &unsent);
    if !is_full(&request) {
        order = Vec::new();
    } else if request.session_id != 0 {
        // The home ends the session that a full request names, and the others must too.
        let others = sharding.all().filter(|shard| *shard != home);
        steps.extend(others.map(|shard| whole.message(shard, ShardCommand::EndSession(request.session_id))));
    }
    role.membership = Membership::Home(named);
    let part = FetchRequest {
        topics: std::mem::take(&mut unsent[home.index()]),
        ..request.clone()
    };
    // Otherwise the home may respond to the client itself. That leaves a `SplitFetch` here until the next Fetch, so it
    // must be small.
    let is_part = named.without(ShardSet::of(home)).count() > 0 || !request.forgotten_topics_data.is_empty();
    steps.push(whole.begin(home, Request::Fetch(part), is_part, Some(role)));
    (is_part || !is_full(&request)).then(|| {
        Box::new(SplitFetch {
            whole,
            role,
            outline: request,
            unsent,
            order,
            home,
            opened: None,
            stage: SplitStage::Peeking,
            parts: Vec::new(),
            responses: Vec::new(),
            awaited: ShardSet::of(home),
            peeked: ShardSet::default(),
            changed: ShardSet::default(),
            is_due: false,
            lacks_session: false,
        })
    })
}

/// The partitions of each shard, the shard of each partition, and the shards that have any.
fn divide(
    topics: Vec<FetchTopic>,
    routes: &mut ShardRouter<'_>,
) -> (Vec<Vec<FetchTopic>>, Vec<ShardId>, ShardSet) {
    let shards = routes.sharding.count();
    let mut parts: Vec<Vec<FetchTopic>> = (0..shards).map(|_| Vec::new()).collect();
    let (mut order, mut named) = (Vec::new(), ShardSet::default());
    for topic in topics {
        let shard_of = routes.of(&topic.topic, TopicId(topic.topic_id));
        let (mut has_topic, each) = (ShardSet::default(), topic.partitions.len().div_ceil(shards));
        order.reserve(topic.partitions.len());
        for partition in topic.partitions {
            let shard = shard_of(partition.partition);
            let topics = &mut parts[shard.index()];
            if !has_topic.has(shard) {
                has_topic.insert(shard);
                topics.push(FetchTopic {
                    topic: topic.topic.clone(),
                    topic_id: topic.topic_id,
                    partitions: Vec::with_capacity(each),
                });
            }
            let last = topics.last_mut().expect("the shard has the topic");
            last.partitions.push(partition);
            order.push(shard);
        }
        named = named.with(has_topic);
    }
    (parts, order, named)
}

impl SplitFetch {
    pub(crate) fn sequence(&self) -> u64 {
        self.whole.id.sequence
    }

    /// Returns whether the request is done.
    pub(crate) fn on_reply(
        &mut self,
        shard: ShardId,
        reply: Reply,
        idle: &mut IdleShards,
        steps: &mut Vec<SplitterStep>,
    ) -> bool {
        let own = ShardSet::of(shard);
        match reply {
            // The home has refused the request, or is its only shard.
            Reply::Response(result) if self.opened.is_none() => {
                steps.push(SplitterStep::Response(self.sequence(), result));
                return true;
            }
            Reply::Response(Some(Outbound {
                response: Response::Fetch(response),
                ..
            })) => {
                // Before its share, a shard responds only if the request is due.
                (self.awaited, self.is_due) = (self.awaited.without(own), true);
                self.responses.push((shard, response));
            }
            Reply::Missing(missing) => self.on_missing(shard, missing),
            Reply::Peek(peek) => self.on_peek(shard, peek, idle, steps),
            Reply::Files(files) => self.on_files(files),
            Reply::Idle(partitions) => {
                self.awaited = self.awaited.without(own);
                self.lacks_session |=
                    !partitions.is_empty() && self.opened.is_some_and(|opened| opened.session != 0);
                idle.set_partitions(shard, partitions);
                idle.insert(shard);
                if self.changed.has(shard) {
                    self.changed = self.changed.without(own);
                    self.on_changed(shard, idle, steps);
                }
            }
            Reply::Response(_) | Reply::Written | Reply::Changed => {}
        }
        let Some(opened) = self.opened else { return false };
        if self.awaited.count() > 0 || self.stage == SplitStage::ReadingFiles {
            return false;
        }
        let mut codes = self.responses.iter().map(|(_, response)| response.error_code);
        let mut refusal = codes.find(|code| !code.is_none());
        self.lacks_session |=
            (self.responses.iter()).any(|(_, response)| response.session_id != opened.session);
        if self.lacks_session && !is_full(&self.outline) {
            // The client sends a full request, which always works.
            refusal.get_or_insert(ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
        }
        let mut response = match refusal {
            Some(error_code) => {
                let waiting = self.peeked.iter();
                steps.extend(waiting.map(|shard| self.whole.message(shard, ShardCommand::Cancel)));
                FetchResponse {
                    error_code,
                    ..FetchResponse::default()
                }
            }
            None if self.stage == SplitStage::Responding => FetchResponse {
                session_id: if self.lacks_session { 0 } else { opened.session },
                ..join(std::mem::take(&mut self.responses), &self.order, idle)
            },
            None => {
                self.read_if_due(opened, idle, steps);
                return false;
            }
        };
        // A pipeline has noted its records as sent, and converted ones may have grown.
        if !is_pipelined(&self.outline) && self.whole.header.api_version >= CONVERTED_BELOW {
            trim_to(&mut response, opened.max_bytes);
        }
        self.finish(opened, response, idle, steps);
        true
    }

    /// An idle shard has news.
    pub(crate) fn on_changed(
        &mut self,
        shard: ShardId,
        idle: &mut IdleShards,
        steps: &mut Vec<SplitterStep>,
    ) {
        if !idle.shards().has(shard) {
            return self.changed.insert(shard);
        }
        idle.remove(shard);
        if self.stage == SplitStage::Peeking {
            self.call(ShardSet::of(shard), idle, steps);
        }
    }

    fn part(&mut self, shard: ShardId) -> &mut FetchPart {
        self.parts.resize_with(self.unsent.len(), FetchPart::default);
        &mut self.parts[shard.index()]
    }

    fn on_missing(&mut self, shard: ShardId, missing: u64) {
        let least = self.part(shard).missing.get_or_insert(missing);
        *least = missing.min(*least);
    }

    fn on_peek(
        &mut self,
        shard: ShardId,
        peek: AvailableBytes,
        idle: &IdleShards,
        steps: &mut Vec<SplitterStep>,
    ) {
        // The second peek may have overtaken the first.
        if self.stage == SplitStage::Responding || peek.number <= self.part(shard).peeks {
            return;
        }
        self.is_due |= peek.is_due;
        if self.stage == SplitStage::ReadingFiles {
            // The job counts on the sizes of the first peek. The part reads again, with what the others leave.
            return self.on_missing(shard, 0);
        }
        let part = self.part(shard);
        (part.peeks, part.jobs) = (peek.number, peek.jobs.into_iter());
        (part.share.peek, part.share.sizes) = (Some(peek.number), peek.sizes);
        part.peeked_bytes = part.known_bytes();
        self.peeked.insert(shard);
        self.awaited = self.awaited.without(ShardSet::of(shard));
        match self.opened {
            Some(opened) => self.lacks_session |= peek.opened.session != opened.session,
            None => {
                self.opened = Some(peek.opened);
                self.call(peek.opened.shards.without(self.peeked), idle, steps);
            }
        }
    }

    /// Sends their parts to those of these shards that are not idle, once the home shard has accepted the request.
    fn call(&mut self, shards: ShardSet, idle: &IdleShards, steps: &mut Vec<SplitterStep>) {
        let Some(opened) = self.opened else { return };
        for shard in shards.without(idle.shards()).iter() {
            self.awaited.insert(shard);
            let unsent = std::mem::take(&mut self.unsent[shard.index()]);
            let part = FetchRequest {
                topics: if unsent.is_empty() {
                    idle.topics(shard)
                } else {
                    unsent
                },
                session_id: opened.session,
                session_epoch: if opened.session == 0 {
                    -1
                } else {
                    self.outline.session_epoch
                },
                max_wait_ms: if self.is_due { 0 } else { self.outline.max_wait_ms },
                ..self.outline.clone()
            };
            let membership = match opened.newcomers.has(shard) {
                true => Membership::Newcomer,
                false => Membership::Member,
            };
            let role = FetchRole {
                membership,
                ..self.role
            };
            steps.push(self.whole.begin(shard, Request::Fetch(part), true, Some(role)));
        }
    }

    /// Has the files read, or else divides the budget if the Fetch is due. Called once all shards have replied.
    fn read_if_due(&mut self, opened: AcceptedFetch, idle: &IdleShards, steps: &mut Vec<SplitterStep>) {
        let mut budget = FetchBudget {
            left_bytes: opened.max_bytes,
            at_least_one: true,
        };
        if self.peeked_parts().any(|part| part.jobs.len() > 0) {
            return self.read_files(budget, steps);
        }
        let bytes = |part: &FetchPart| part.known_bytes() + part.arrived_bytes(opened.min_bytes);
        if !self.is_due && (self.peeked_parts().map(bytes).sum::<usize>() as u64) < opened.min_bytes {
            self.parts.iter_mut().for_each(FetchPart::forget_files);
            // Idle shards may have changed while the job ran.
            return self.call(opened.shards.without(self.peeked), idle, steps);
        }
        let mut first = None;
        for (shard, position) in self.turns() {
            let share = &mut self.parts[shard.index()].share;
            let bytes = budget.allot(&mut share.sizes[position]);
            share.max_bytes += bytes;
            first = first.or((bytes > 0).then_some(shard));
        }
        for shard in self.peeked.iter() {
            let part = &mut self.parts[shard.index()];
            let arrived = part.arrived_bytes(opened.min_bytes);
            part.share.max_bytes += arrived.min(budget.left_bytes);
            budget.charge(arrived);
            first = first.or((arrived > 0).then_some(shard));
        }
        for shard in self.peeked.iter() {
            let mut share = std::mem::take(&mut self.parts[shard.index()].share);
            // What is left is for records that have arrived since.
            share.max_bytes += budget.left_bytes / self.peeked.count();
            share.at_least_one = shard == first.unwrap_or(self.home);
            steps.push(self.whole.message(shard, ShardCommand::Read(share)));
        }
        (self.stage, self.awaited) = (SplitStage::Responding, std::mem::take(&mut self.peeked));
    }

    fn read_files(&mut self, budget: FetchBudget, steps: &mut Vec<SplitterStep>) {
        let (mut sizes, mut jobs) = (Vec::new(), Vec::new());
        for (shard, position) in self.turns() {
            let part = &mut self.parts[shard.index()];
            let size = part.share.sizes[position];
            sizes.push(size);
            jobs.extend(size.is_in_file().then(|| part.jobs.next()).flatten());
        }
        self.stage = SplitStage::ReadingFiles;
        let command = ShardCommand::ReadFiles(jobs, FileBudget::new(budget, sizes));
        steps.push(self.whole.message(self.home, command));
    }

    fn on_files(&mut self, files: Vec<FileRead>) {
        let (mut files, mut goes_on) = (files.into_iter(), false);
        for (shard, position) in self.turns() {
            let share = &mut self.parts[shard.index()].share;
            if let PartitionBytes::InFile { bound } = share.sizes[position] {
                let read = files.next().expect("the job has a result for each file");
                self.is_due |= read.is_err();
                goes_on |= read.as_ref().is_ok_and(|batches| batches.next_offset < bound);
                share.sizes[position] = PartitionBytes::of_file(&read);
                share.files.push(read);
            }
        }
        // Readable bytes count even if they do not fit into the response.
        self.is_due |= goes_on && self.peeked_parts().any(|part| part.known_bytes() > 0);
        self.stage = SplitStage::Peeking;
    }

    fn peeked_parts(&self) -> impl Iterator<Item = &FetchPart> {
        self.peeked.iter().map(|shard| &self.parts[shard.index()])
    }

    /// The partitions that have bytes, by shard and index in its part, in the order in which they get their shares. In
    /// a session, each shard has its own order, and the shards take turns at being first.
    fn turns(&self) -> Vec<(ShardId, usize)> {
        let sizes = |shard: ShardId| &self.parts[shard.index()].share.sizes;
        let has_bytes = |(shard, position): &(ShardId, usize)| {
            (sizes(*shard).get(*position)).is_some_and(|size| *size != PartitionBytes::NONE)
        };
        if is_full(&self.outline) {
            let mut counts = vec![0; self.parts.len()];
            let all = self.order.iter().map(|shard| {
                counts[shard.index()] += 1;
                (*shard, counts[shard.index()] - 1)
            });
            return all.filter(has_bytes).collect();
        }
        let first = self.outline.session_epoch.unsigned_abs() as usize % self.peeked.count();
        let shards = self
            .peeked
            .iter()
            .skip(first)
            .chain(self.peeked.iter().take(first));
        let all = shards.flat_map(|shard| (0..sizes(shard).len()).map(move |position| (shard, position)));
        all.filter(has_bytes).collect()
    }

    fn finish(
        &self,
        opened: AcceptedFetch,
        response: FetchResponse,
        idle: &mut IdleShards,
        steps: &mut Vec<SplitterStep>,
    ) {
        idle.forget_changed();
        if response.session_id != 0 {
            idle.advance_session();
        } else if opened.session != 0 {
            let end = |shard| (self.whole).message(shard, ShardCommand::EndSession(opened.session));
            steps.extend(opened.shards.iter().map(end));
        }
        let result = Outbound {
            version: self.whole.header.api_version,
            correlation_id: self.whole.header.correlation_id,
            response: response.into(),
        };
        steps.push(SplitterStep::Response(self.sequence(), Some(result)));
    }
}
