//! The link of each cluster. It stands in for the shell that a broker runs. It is
//! killed at random, and a rival runs beside it that is paused most of the time, as a broker would that was replaced.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;

use klamm_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use klamm_protocol::{ErrorCode, Str};
use klamm_standby::{
    ClusterAccess, CutFollower, Journal, LinkContext, LinkError, LinkPhase, LinkState, advance, set_peer,
    set_role,
};

use super::access::{SimAccess, Sites};
use super::bank::{COUNTS, checked, copied_topics};
use super::copy::SimCopy;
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

async fn create_topic(access: &SimAccess, name: &str, source: Option<String>) -> Result<(), LinkError> {
    let segment_ms = if name == COUNTS {
        100 << (access.random() % 7)
    } else {
        60_000
    };
    let policy = if name == COUNTS { "compact" } else { "delete" };
    let configs = [
        ("segment.ms", Some(segment_ms.to_string())),
        ("cleanup.policy", Some(policy.to_owned())),
        ("klamm.mirror.source", source),
    ];
    let configs = configs.into_iter().filter(|(_, value)| value.is_some());
    let topic = CreatableTopic {
        name: name.into(),
        num_partitions: 1,
        replication_factor: access.site(|site| site.hosts.len()) as i16,
        assignments: Vec::new(),
        configs: Vec::from_iter(configs.map(|(name, value)| CreatableTopicConfig {
            name: name.into(),
            value: value.map(Str::from),
        })),
    };
    let request = CreateTopicsRequest {
        topics: vec![topic],
        timeout_ms: 5_000,
        validate_only: false,
    };
    match access.call(None, &request).await?.topics[0].error_code {
        ErrorCode::TOPIC_ALREADY_EXISTS => Ok(()),
        code => checked(code, name),
    }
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
        Journal::begin(&standby, Journal::current_end(&standby).await?, state).await?;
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
    loop {
        let mut process = pin!(keep_running(&own));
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

async fn keep_running(own: &SimAccess) {
    let (peer, mut written_end) = (own.peer(), 0);
    loop {
        let error = run_phases(own, &peer, &mut written_end).await.err();
        if let Some(error) = error {
            own.note(format_args!("{error}"));
            own.site(|site| site.error = Some(error));
        }
        own.client().pause(100, 500).await;
    }
}

async fn run_phases(own: &SimAccess, peer: &SimAccess, written_end: &mut i64) -> Result<(), LinkError> {
    let Some(mut journal) = Journal::read(own).await? else {
        return Ok(());
    };
    if journal.end != *written_end {
        journal.write(own, journal.state.clone()).await?;
    }
    let cx = LinkContext {
        local_topics: Vec::new(),
        reverse_definition: "link".to_owned(),
    };
    while journal.state.phase != LinkPhase::Primary {
        *written_end = journal.end;
        own.saw(&journal);
        own.note(format_args!(
            "is {} at {}",
            journal.state.phase.name(),
            journal.end
        ));
        if let LinkPhase::Opening(_) = journal.state.phase {
            own.site(|site| {
                let since_ms = journal.state.cut.as_ref().map_or(0, |cut| cut.at_ms);
                site.offsets.retain(|(at_ms, _)| *at_ms > since_ms);
                site.input_ends.retain(|(at_ms, _)| *at_ms > since_ms);
            });
        }
        if journal.state.phase.copies() {
            let (begun, follower) = (journal.clone(), CutFollower::default());
            race(
                take_cuts(peer, &begun, &follower, &cx),
                follow(own, peer, &mut journal, &follower, &cx),
            )
            .await?;
        } else {
            advance(own, peer, &mut journal, &cx).await?;
        }
    }
    *written_end = journal.end;
    own.saw(&journal);
    Ok(())
}

async fn take_cuts(
    peer: &SimAccess,
    journal: &Journal,
    follower: &CutFollower,
    cx: &LinkContext,
) -> Result<(), LinkError> {
    loop {
        if let Err(error) = follower.take_cut(peer, journal, cx).await {
            peer.note(format_args!("no cut: {error}"));
        }
        peer.client().pause(0, 300).await;
    }
}

/// Copies until the phase ends.
async fn follow(
    own: &SimAccess,
    peer: &SimAccess,
    journal: &mut Journal,
    follower: &CutFollower,
    cx: &LinkContext,
) -> Result<(), LinkError> {
    let mut copy = SimCopy::default();
    while journal.state.phase.copies() {
        let complete = copy.copy(own, peer, &journal.state, follower).await;
        match complete {
            Some(cut) => {
                follower.store(own, journal, cut).await?;
                own.saw(journal);
                follower.settle(own, journal, 500).await?;
            }
            None if Journal::current_end(own).await? != journal.end => return Err(LinkError::Superseded),
            None => {}
        }
        if journal.state.phase.copies() {
            advance(own, peer, journal, cx).await?;
        }
        // At times the copy is slow, so that compaction overtakes it.
        let is_slow = own.random().is_multiple_of(10) && !own.client().is_calm();
        own.client().pause(0, if is_slow { 2_000 } else { 200 }).await;
    }
    Ok(())
}
