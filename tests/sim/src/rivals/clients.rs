//! The clients of each of the two clusters. They never end.

use std::cell::RefCell;
use std::rc::Rc;

use klamm_protocol::ErrorCode;
use klamm_protocol::messages::backup::{self, BackupRequest, BackupResponse};
use klamm_protocol::messages::produce::ProduceResponse;
use klamm_protocol::record::{BatchBuilder, Compression};

use super::objects::{Losses, check_synced};
use crate::backup::ask;
use crate::clients::{Client, replicated};

const TIERED: [(&str, &str); 3] = [
    ("remote.storage.enable", "true"),
    ("local.retention.ms", "500"),
    ("segment.ms", "300"),
];

const COMPACTED: [(&str, &str); 2] = [
    ("cleanup.policy", "compact"),
    ("min.cleanable.dirty.ratio", "0.01"),
];

/// What the clients of a cluster have seen.
#[derive(Default)]
pub(super) struct Progress {
    /// Acknowledged records, and syncs that have succeeded.
    pub writes: u64,
    pub syncs: u64,
    /// Whether the latest response has named the other cluster as the owner, and the failure in it.
    pub is_refused: bool,
    pub failure: Option<String>,
}

/// Creates the topics if they do not exist. Then writes to one that the checker knows, and to a compacted tier.
pub(super) async fn write(mut client: Client, site: usize, progress: Rc<RefCell<Progress>>) {
    let is_tiered = client.random(|random| random.chance(40));
    let configs = if is_tiered { &TIERED[..] } else { &TIERED[2..] };
    replicated::create_topic(&mut client, replicated::TOPIC, 1, configs).await;
    replicated::create_topic(
        &mut client,
        replicated::SHORT,
        1,
        &[&TIERED[..], &COMPACTED].concat(),
    )
    .await;
    // The values of the two clusters differ, and none is odd, as those of an idempotent producer are.
    for value in ((site as u64 + 1) << 32..).step_by(2) {
        let mut batch = BatchBuilder::new(Compression::None);
        let (key, unix_ms) = (
            client.random(|random| random.below(4) as u8),
            client.shared().borrow().unix_ms(),
        );
        batch.append(unix_ms, Some(&[key]), Some(&value.to_be_bytes()));
        let batch = batch.finish();
        replicated::send_until_acked(&mut client, 0, &batch, &[value]).await;
        progress.borrow_mut().writes += 1;
        if let Some((topic_id, leader)) = replicated::leader_of(&mut client, replicated::SHORT, 0).await {
            client.go_to(leader);
            let request = replicated::produce(topic_id, 0, -1, &batch);
            let _ = client.call::<_, ProduceResponse>(13, &request).await;
        }
        client.pause(200, 900).await;
    }
}

/// Does what `klamm storage sync` does, again and again, and checks each success.
pub(super) async fn sync(
    mut client: Client,
    site: usize,
    progress: Rc<RefCell<Progress>>,
    losses: Rc<RefCell<Losses>>,
) {
    loop {
        let promised = client.shared().borrow().checker.replicated.acknowledged_ends();
        let (lost, mut wanted) = (losses.borrow().count, None::<BackupResponse>);
        loop {
            let step = wanted.as_ref().map_or(backup::SYNC, |_| backup::DESCRIBE);
            let response = ask(&mut client, step).await;
            if let Some(state) = &response {
                let is_refused = names_the_owner(&mut client, &state.refusal).await;
                let mut progress = progress.borrow_mut();
                progress.is_refused = is_refused;
                progress.failure = state.error_message.as_ref().map(ToString::to_string);
            }
            match (response, &wanted) {
                (Some(state), None) => wanted = Some(state),
                (Some(state), Some(then)) if state.coordinator_epoch != then.coordinator_epoch => break,
                (Some(state), Some(then)) if state.finished > then.begun => {
                    progress.borrow_mut().syncs += 1;
                    if (losses.borrow().count, losses.borrow().writer) == (lost, site) {
                        let checked = check_synced(&client.shared().borrow(), &promised);
                        client.expect(checked);
                    }
                    break;
                }
                (Some(state), Some(then)) if state.checked > then.begun => break,
                _ => {}
            }
            client.pause(200, 500).await;
        }
        let most_ms = if client.is_calm() { 0 } else { 2_000 };
        client.pause(0, most_ms).await;
    }
}

/// The refusal reaches a client only as text.
fn is_not_owner_error(refusal: &str) -> bool {
    refusal.contains("in the bucket, so nothing is uploaded or deleted")
}

/// Whether a refusal says that another cluster owns the prefix, or names a broker that says so.
async fn names_the_owner(client: &mut Client, refusal: &str) -> bool {
    let named = refusal
        .strip_prefix("broker ")
        .and_then(|rest| rest.split(' ').next()?.parse().ok());
    let Some(steward) = named else {
        return is_not_owner_error(refusal);
    };
    client.go_to(steward);
    let response = client
        .call::<_, BackupResponse>(0, &BackupRequest::default())
        .await;
    response.is_ok_and(|state| is_not_owner_error(&state.refusal))
}

/// Does what `klamm storage take-over` does.
pub(super) async fn take_over(mut client: Client) {
    let mut step = backup::TAKE_OVER;
    loop {
        let request = BackupRequest {
            step,
            ..BackupRequest::default()
        };
        step = match client.call::<_, BackupResponse>(0, &request).await {
            Ok(state) if state.error_code == ErrorCode::NONE && !state.is_taking_over => return,
            Ok(state) if state.error_code == ErrorCode::NONE => backup::DESCRIBE,
            _ => backup::TAKE_OVER,
        };
        client.pause(50, 200).await;
    }
}
