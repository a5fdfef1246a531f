//! [`Membership`]: a member of a group with the classic protocol: join, sync, heartbeat, commit, leave.
//!
//! A [`GroupProtocol`] defines the data that the members exchange, and how the group leader assigns the work: partitions in a
//! consumer group, other work in other groups.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::heartbeat::HeartbeatRequest;
use klamm_protocol::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use klamm_protocol::messages::leave_group::{LeaveGroupRequest, MemberIdentity};
use klamm_protocol::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use klamm_protocol::messages::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};
use klamm_protocol::{ErrorCode, Str};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::sleep;

use crate::topic_ids::{RefusedOffset, TopicIds, check_commit};
use crate::{Cluster, ConnectionPool, Error};

/// The embedded protocol of one type of group: the member metadata, the assignor, and the assignment format.
pub trait GroupProtocol: Send + Sync + 'static {
    /// One member's assignment.
    type Share: Send + 'static;
    /// The protocol type: a group has only members of one type.
    const KIND: Str;
    /// The name of the assignor, which all members must support.
    const PROTOCOL: Str;
    /// Further assignors with the same metadata, for groups in which a member lacks [`GroupProtocol::PROTOCOL`].
    const OTHER_PROTOCOLS: &'static [&'static str] = &[];

    /// This member's metadata for JoinGroup, which the group leader receives.
    fn introduction(&self) -> Bytes;

    /// Runs the assignor on the group leader. Returns each member's encoded assignment, by member id.
    fn assign(
        &self,
        cluster: &Cluster,
        members: Vec<JoinedMember>,
    ) -> impl Future<Output = Result<Vec<(Str, Bytes)>, Error>> + Send;

    /// Like [`GroupProtocol::assign`], with the name of the assignor that the group has chosen.
    fn assign_with(
        &self,
        _protocol: &str,
        cluster: &Cluster,
        members: Vec<JoinedMember>,
    ) -> impl Future<Output = Result<Vec<(Str, Bytes)>, Error>> + Send {
        self.assign(cluster, members)
    }

    /// Decodes an assignment from the group leader; `None` if it is malformed.
    fn share(bytes: Bytes) -> Option<Self::Share>;
}

/// A member, as the group's leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedMember {
    /// Its id in the group.
    pub member: Str,
    /// Its instance id.
    pub instance: Option<Str>,
    /// Its metadata, from [`GroupProtocol::introduction`].
    pub introduction: Bytes,
}

/// A group member's options.
#[derive(Clone, Debug)]
pub struct GroupOptions {
    /// The group.
    pub group: Str,
    /// An instance id: a member that returns with it within the session timeout gets the same partitions (KIP-345).
    pub instance: Option<Str>,
    /// A member without a heartbeat for this long is removed.
    pub session_timeout: Duration,
    /// The heartbeat interval. With dozens of members in one [`ConnectionPool`] it grows, to at most a third of the session
    /// timeout.
    pub heartbeat_interval: Duration,
    /// How long the others wait for this member in a rebalance, and so the longest time between two polls.
    pub rebalance_timeout: Duration,
    /// How often offsets are committed while polling; `None` to commit only with
    /// [`Consumer::commit`](super::Consumer::commit).
    pub auto_commit: Option<Duration>,
}

impl GroupOptions {
    /// Kafka's defaults for a group.
    pub fn new(group: Str) -> GroupOptions {
        GroupOptions {
            group,
            instance: None,
            session_timeout: Duration::from_secs(45),
            heartbeat_interval: Duration::from_secs(3),
            rebalance_timeout: Duration::from_secs(300),
            auto_commit: Some(Duration::from_secs(5)),
        }
    }
}

/// A consumer's identity in its group. A commit with it is refused once the group has removed the consumer (KIP-447).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupMetadata {
    /// The group.
    pub group: Str,
    /// The group's generation.
    pub generation: i32,
    /// Its member id.
    pub member: Str,
    /// Its instance id.
    pub instance: Option<Str>,
}

/// The membership's state, as known from heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MemberState {
    Member,
    /// The group is rebalancing.
    Rebalancing,
    /// The group has removed this member.
    Lost,
    /// Another member has joined with the same instance id.
    Fenced,
}

/// A member of a group, with its heartbeat task.
#[derive(Debug)]
pub struct Membership<R> {
    /// Separate connections: a JoinGroup waits for the other members, and would delay later requests.
    cluster: Cluster,
    options: GroupOptions,
    role: R,
    member: Str,
    generation: i32,
    state: watch::Receiver<MemberState>,
    /// Whether this member's metadata has changed, which needs a rebalance.
    has_changed: bool,
    heartbeats: Option<AbortHandle>,
}

/// The result of one JoinGroup and SyncGroup.
enum JoinOutcome<S> {
    Assigned(S),
    /// Join again at once, with the data from the response.
    Retry,
}

impl<R: GroupProtocol> Membership<R> {
    /// Creates a member that joins the group only when [`Membership::join`] is called.
    pub fn new(cluster: &Cluster, options: GroupOptions, role: R) -> Membership<R> {
        Membership {
            cluster: cluster.sibling(),
            options,
            role,
            member: Str::EMPTY,
            generation: -1,
            // Not a member before joining.
            state: watch::channel(MemberState::Lost).1,
            has_changed: false,
            heartbeats: None,
        }
    }

    /// Replaces the member's options and protocol within the same group. The member must rejoin, but keeps its member
    /// id, so that the group does not wait for a member that is gone.
    pub fn change(&mut self, options: GroupOptions, role: R) {
        self.options = options;
        self.role = role;
        self.rejoin();
    }

    /// Requests a rebalance, because the work to assign has changed.
    pub(crate) fn rejoin(&mut self) {
        self.has_changed = true;
    }

    /// Opens new connections: a JoinGroup that was cancelled still blocks the old one.
    pub fn reconnect(&mut self) {
        self.cluster = self.cluster.sibling();
    }

    /// The member's options.
    pub fn options(&self) -> &GroupOptions {
        &self.options
    }

    /// The member's current generation and ids.
    pub fn metadata(&self) -> GroupMetadata {
        GroupMetadata {
            group: self.options.group.clone(),
            generation: self.generation,
            member: self.member.clone(),
            instance: self.options.instance.clone(),
        }
    }

    /// Whether the member must give up its assignment and call [`Membership::join`].
    pub fn must_join(&self) -> bool {
        self.has_changed || *self.state.borrow() != MemberState::Member
    }

    /// Waits until [`Membership::must_join`] changes; for ever if it cannot.
    pub async fn changed(&mut self) {
        if self.state.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Joins the group, waits for the other members, and returns this member's assignment.
    ///
    /// # Errors
    /// [`Error::Refused`], for instance FENCED_INSTANCE_ID or INCONSISTENT_GROUP_PROTOCOL; [`Error::TimedOut`].
    pub async fn join(&mut self) -> Result<R::Share, Error> {
        if *self.state.borrow() == MemberState::Fenced {
            return Err(self.refused(ErrorCode::FENCED_INSTANCE_ID));
        }
        self.stop_heartbeats();
        let mut failures = 0;
        loop {
            match self.attempt().await {
                Ok(JoinOutcome::Assigned(share)) => {
                    self.has_changed = false;
                    self.start_heartbeats();
                    return Ok(share);
                }
                Ok(JoinOutcome::Retry) => failures = 0,
                Err(error) if error.retriable() && failures < 30 => {
                    failures += 1;
                    sleep(Duration::from_millis(100).saturating_mul(failures)).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn attempt(&mut self) -> Result<JoinOutcome<R::Share>, Error> {
        let response = self.join_group().await?;
        match response.error_code {
            ErrorCode::NONE => {}
            // Repeat with the member id from the response (KIP-394).
            ErrorCode::MEMBER_ID_REQUIRED => {
                self.member = response.member_id.detached();
                return Ok(JoinOutcome::Retry);
            }
            ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::ILLEGAL_GENERATION => return Ok(self.reset_member_id()),
            code => return Err(self.refused(code)),
        }
        self.member = response.member_id.detached();
        self.generation = response.generation_id;
        let assignments = if response.leader == response.member_id && !response.skip_assignment {
            self.assign(&response).await?
        } else {
            Vec::new()
        };
        let request = SyncGroupRequest {
            group_id: self.options.group.clone(),
            generation_id: self.generation,
            member_id: self.member.clone(),
            group_instance_id: self.options.instance.clone(),
            protocol_type: Some(R::KIND),
            protocol_name: response.protocol_name,
            assignments,
        };
        let coordinator = self.cluster.coordinator(&self.options.group).await?;
        let response = self
            .cluster
            .call_within(coordinator, &request, self.join_timeout())
            .await?;
        match response.error_code {
            ErrorCode::NONE => {}
            ErrorCode::REBALANCE_IN_PROGRESS => return Ok(JoinOutcome::Retry),
            ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::ILLEGAL_GENERATION => return Ok(self.reset_member_id()),
            code => return Err(self.refused(code)),
        }
        let share = R::share(response.assignment);
        share
            .map(JoinOutcome::Assigned)
            .ok_or_else(|| self.refused(ErrorCode::INCONSISTENT_GROUP_PROTOCOL))
    }

    async fn join_group(&self) -> Result<JoinGroupResponse, Error> {
        let others = R::OTHER_PROTOCOLS.iter().copied().map(Str::from_static);
        let protocols = std::iter::once(R::PROTOCOL)
            .chain(others)
            .map(|name| JoinGroupRequestProtocol {
                name,
                metadata: self.role.introduction(),
            });
        let request = JoinGroupRequest {
            group_id: self.options.group.clone(),
            session_timeout_ms: millis(self.options.session_timeout),
            rebalance_timeout_ms: millis(self.options.rebalance_timeout),
            member_id: self.member.clone(),
            group_instance_id: self.options.instance.clone(),
            protocol_type: R::KIND,
            protocols: protocols.collect(),
            reason: None,
        };
        let coordinator = self.cluster.coordinator(&self.options.group).await?;
        self.cluster
            .call_within(coordinator, &request, self.join_timeout())
            .await
    }

    /// The request timeout for JoinGroup and SyncGroup. The other members may take the whole rebalance timeout, and the
    /// coordinator a little longer.
    fn join_timeout(&self) -> Duration {
        self.options.rebalance_timeout + self.cluster.options().request_timeout
    }

    /// Runs the assignor, as the group leader.
    async fn assign(&self, response: &JoinGroupResponse) -> Result<Vec<SyncGroupRequestAssignment>, Error> {
        let members = response.members.iter().map(|member| JoinedMember {
            member: member.member_id.clone(),
            instance: member.group_instance_id.clone(),
            introduction: member.metadata.clone(),
        });
        let protocol = response.protocol_name.as_deref().unwrap_or_default();
        let shares = self
            .role
            .assign_with(protocol, &self.cluster, members.collect())
            .await?;
        let share = |(member_id, assignment)| SyncGroupRequestAssignment {
            member_id,
            assignment,
        };
        Ok(shares.into_iter().map(share).collect())
    }

    /// Commits offsets in this generation.
    ///
    /// # Errors
    /// [`Error::Refused`]: with REBALANCE_IN_PROGRESS, UNKNOWN_MEMBER_ID or ILLEGAL_GENERATION the partitions may
    /// belong to other members by now.
    pub async fn commit(&self, offsets: &BTreeMap<TopicPartition, i64>) -> Result<(), Error> {
        let bare = offsets
            .iter()
            .map(|(topic_partition, offset)| (topic_partition.clone(), (*offset, Str::EMPTY)));
        self.commit_with_metadata(&bare.collect(), &TopicIds::new()).await
    }

    /// Like [`Membership::commit`], with metadata for each offset. Fails as [`check_commit`] does.
    pub(crate) async fn commit_with_metadata(
        &self,
        offsets: &BTreeMap<TopicPartition, (i64, Str)>,
        topic_ids: &TopicIds,
    ) -> Result<(), Error> {
        let mut topics: BTreeMap<Str, Vec<OffsetCommitRequestPartition>> = BTreeMap::new();
        for ((topic, partition_index), (offset, metadata)) in offsets {
            topics
                .entry(topic.clone())
                .or_default()
                .push(OffsetCommitRequestPartition {
                    partition_index: *partition_index,
                    committed_offset: *offset,
                    committed_metadata: Some(metadata.clone()),
                    ..Default::default()
                });
        }
        let topics = topics
            .into_iter()
            .map(|(name, partitions)| OffsetCommitRequestTopic {
                topic_id: topic_ids.get(&name).copied().unwrap_or_default(),
                name,
                partitions,
            });
        let request = OffsetCommitRequest {
            group_id: self.options.group.clone(),
            generation_id_or_member_epoch: self.generation,
            member_id: self.member.clone(),
            group_instance_id: self.options.instance.clone(),
            topics: topics.collect(),
            ..Default::default()
        };
        let ask = || async {
            let response = self
                .cluster
                .call_coordinator(&self.options.group, &request)
                .await?;
            let mut refused = Vec::new();
            for topic in response.topics {
                let failed = topic
                    .partitions
                    .iter()
                    .filter(|partition| !partition.error_code.is_none());
                refused.extend(failed.map(|partition| RefusedOffset {
                    topic: topic.name.clone(),
                    topic_id: topic.topic_id,
                    partition: partition.partition_index,
                    code: partition.error_code,
                }));
            }
            check_commit(&self.cluster, &self.options.group, topic_ids, refused).await
        };
        self.cluster.retrying(ask).await
    }

    /// Leaves the group, so that the others need not wait for the session timeout. A static member only stops, as it
    /// may return.
    ///
    /// # Errors
    /// Those of `Cluster::call`.
    pub async fn leave(&mut self) -> Result<(), Error> {
        self.stop_heartbeats();
        let member = std::mem::take(&mut self.member);
        if self.options.instance.is_some() || member.is_empty() {
            return Ok(());
        }
        self.remove(member).await
    }

    async fn remove(&self, member: Str) -> Result<(), Error> {
        let request = LeaveGroupRequest {
            group_id: self.options.group.clone(),
            members: vec![MemberIdentity {
                member_id: member,
                group_instance_id: self.options.instance.clone(),
                reason: None,
            }],
            ..Default::default()
        };
        let response = self
            .cluster
            .call_coordinator(&self.options.group, &request)
            .await?;
        Error::check(
            || format!("leaving group {}", self.options.group),
            response.error_code,
            None,
        )
    }

    /// Leaves the group, also as a static member. During its first join, only the instance id identifies the member.
    ///
    /// # Errors
    /// Those of `Cluster::call`.
    pub async fn leave_for_good(mut self) -> Result<(), Error> {
        self.stop_heartbeats();
        self.remove(self.member.clone()).await
    }

    fn reset_member_id(&mut self) -> JoinOutcome<R::Share> {
        self.member = Str::EMPTY;
        self.generation = -1;
        JoinOutcome::Retry
    }

    fn refused(&self, code: ErrorCode) -> Error {
        Error::Refused {
            what: format!("joining group {}", self.options.group),
            code,
            message: crate::error::coordinator_message(code).map(str::to_owned),
        }
    }

    fn start_heartbeats(&mut self) {
        let (state, watched) = watch::channel(MemberState::Member);
        self.state = watched;
        let request = HeartbeatRequest {
            group_id: self.options.group.clone(),
            generation_id: self.generation,
            member_id: self.member.clone(),
            group_instance_id: self.options.instance.clone(),
        };
        let times = (self.options.heartbeat_interval, self.options.session_timeout);
        let beating = tokio::spawn(beat(self.cluster.clone(), Arc::new(request), times, state));
        self.heartbeats = Some(beating.abort_handle());
    }
}

impl<R> Membership<R> {
    fn stop_heartbeats(&mut self) {
        if let Some(heartbeats) = self.heartbeats.take() {
            heartbeats.abort();
        }
    }
}

impl<R> Drop for Membership<R> {
    fn drop(&mut self) {
        self.stop_heartbeats();
    }
}

/// Sends heartbeats until the membership ends. They go on during a rebalance, as this member may still be processing
/// records.
async fn beat(
    cluster: Cluster,
    request: Arc<HeartbeatRequest>,
    (interval, session_timeout): (Duration, Duration),
    state: watch::Sender<MemberState>,
) {
    let (heartbeat_schedule, mut coordinator) =
        (cluster.pool().map(ConnectionPool::heartbeat_schedule), None);
    loop {
        let send = heartbeat(&cluster, &request, session_timeout, &mut coordinator);
        let code = match &heartbeat_schedule {
            Some(heartbeat_schedule) => heartbeat_schedule.beat(interval, session_timeout, send).await,
            None => {
                sleep(interval).await;
                send.await
            }
        };
        // The coordinator may return before the session ends; otherwise a later heartbeat gets the error.
        let Some(code) = code else { continue };
        let now = match code {
            ErrorCode::NONE => continue,
            ErrorCode::REBALANCE_IN_PROGRESS => MemberState::Rebalancing,
            ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::ILLEGAL_GENERATION => MemberState::Lost,
            ErrorCode::FENCED_INSTANCE_ID => MemberState::Fenced,
            _ => continue,
        };
        let changed = state.send_if_modified(|state| std::mem::replace(state, now) != now);
        if changed && now != MemberState::Rebalancing {
            // Keep the channel open, so that the final state can still be read.
            state.closed().await;
            return;
        }
    }
}

/// Sends a heartbeat to the coordinator that accepted the last one, or else looks up the coordinator first.
///
/// Like Kafka's clients, it gives up on a coordinator after a session. The successor of a frozen coordinator would otherwise
/// remove the member before the request has timed out.
async fn heartbeat(
    cluster: &Cluster,
    request: &HeartbeatRequest,
    session_timeout: Duration,
    cached_coordinator: &mut Option<i32>,
) -> Option<ErrorCode> {
    let within = session_timeout.min(cluster.options().request_timeout);
    if let Some(coordinator) = *cached_coordinator
        && let Ok(response) = cluster.call_within(coordinator, request, within).await
        && !response.error_code.retriable()
    {
        return Some(response.error_code);
    }
    *cached_coordinator = None;
    let coordinator = cluster.coordinator(&request.group_id).await.ok()?;
    let response = cluster.call_within(coordinator, request, within).await.ok()?;
    *cached_coordinator = Some(coordinator);
    Some(response.error_code)
}

fn millis(duration: Duration) -> i32 {
    i32::try_from(duration.as_millis()).unwrap_or(i32::MAX)
}
