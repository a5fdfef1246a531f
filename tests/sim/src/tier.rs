//! The runs of [`cluster`](crate::cluster) and [`queue`](crate::queue) with tiered topics, whose records leave the disks
//! within seconds. So readers and auditors get most records from the bucket, whose calls hang, fail, and land late or
//! twice.

use std::sync::Arc;

use crate::clients::{Client, ledger, queue, replicated};
use crate::cluster::{self, prepare};
use crate::run::{Options, Outcome, Run};
use crate::settings::Layout;
use crate::store::Store;

/// The settings of a topic that keeps next to nothing on the disks.
pub(crate) const TIERED: [(&str, &str); 4] = [
    ("remote.storage.enable", "true"),
    ("local.retention.ms", "1000"),
    ("segment.ms", "500"),
    ("min.insync.replicas", "2"),
];

/// Runs a seed. Every fourth one has a share group.
pub fn run(options: &Options) -> Outcome {
    let has_queue = options.seed % 4 == 3;
    let layout = &Layout::ALL[if has_queue {
        0
    } else {
        options.seed as usize % Layout::ALL.len()
    }];
    cluster::play_on(layout, options, options.seed / 4 % 2 == 1, |run, steps| {
        // Metadata from a backup forgets uploads whose records no disk has any more.
        run.accidents = None;
        run.shared.borrow().store = Some(Store {
            is_faulty: true,
            ..Store::default()
        });
        if !prepare(run, |client| Box::pin(create(client, has_queue))) {
            return;
        }
        match has_queue {
            true => crate::queue::all(run, steps, false),
            false => cluster::all(run, steps),
        }
        check(run);
    })
}

/// The clients of the run find these topics in place.
async fn create(mut client: Client, has_queue: bool) {
    if has_queue {
        return replicated::create_topic(&mut client, queue::TOPIC, queue::PARTITIONS, &TIERED).await;
    }
    replicated::create_topic(&mut client, replicated::TOPIC, replicated::PARTITIONS, &TIERED).await;
    replicated::create_topic(&mut client, ledger::LEDGER, ledger::PARTITIONS, &TIERED).await;
    let short = [&TIERED[..], &[("retention.ms", "5000")]].concat();
    replicated::create_topic(&mut client, replicated::SHORT, 1, &short).await;
}

/// Every tier has to be whole, also where the disks still have its records.
fn check(run: &Run) {
    let mut world = run.shared.borrow();
    let nodes = run.hosts.iter().filter_map(|host| host.node());
    let (Some(node), Some(store)) = (nodes.max_by_key(|node| node.metadata_index()), &world.store) else {
        return;
    };
    let bucket = Arc::clone(&store.bucket);
    (bucket.contents().is_down, bucket.contents().mishaps) = (false, Default::default());
    for (key, committed) in node.image().tiers.iter() {
        let tier = klamm_storage::tier::Tier {
            bucket: bucket.clone(),
            folder: klamm_storage::tier::folder(&node.image().cluster_id, *key, committed.id),
            pointer: committed.pointer,
        };
        let mut next = tier.pointer.start;
        while next < tier.pointer.end {
            match tier.locate(next).and_then(|place| tier.block(place)) {
                Ok(block) if block.place.offsets().contains(&next) => next = block.place.offsets().end,
                other => {
                    return world
                        .checker
                        .fail(format!("the tier of {key} lacks {next}: {:?}", other.err()));
                }
            }
        }
    }
}
