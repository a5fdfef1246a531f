//! The rule for the journal: only a newer cut of the same history, or a failover, replaces the last complete cut.

use klamm_mirror_decisions::{Cut, LinkJournal};

/// The one topic that the primary deletes, and may create again.
pub(super) const SCRATCH: &str = "scratch";

/// Checks a record of a journal against an earlier one. `gone_back_ms` is when the primary was emptied or restored.
pub(super) fn check_succession(
    before: &LinkJournal,
    after: &LinkJournal,
    gone_back_ms: Option<i64>,
) -> Result<(), String> {
    let has_failed_over =
        after.state.phase.is_primary() || after.state.peer_generation > before.state.peer_generation;
    let Some(old) = before.state.cut.as_deref().filter(|_| !has_failed_over) else {
        return Ok(());
    };
    let new = after
        .state
        .cut
        .as_deref()
        .ok_or("the last cut is gone without a failover")?;
    if gone_back_ms.is_some_and(|gone_back_ms| new.at_ms > gone_back_ms) {
        return Err("the link has stored a cut of a primary that has gone back".to_owned());
    }
    let is_same_drill = before.is_drill_open() && after.state.generation <= before.state.generation + 1;
    if is_same_drill && new != old {
        return Err("the cut has changed during a drill".to_owned());
    }
    let is_copied_again = (after.state.notes.absent.get(SCRATCH)).is_some_and(|topic| topic.is_copied_again);
    if has_shrunk(old, new, SCRATCH) && !is_copied_again {
        return Err("a topic has lost its records in the cut, and a failover would not say so".to_owned());
    }
    if is_copied_again && after.is_drill_open() {
        return Err("a drill has opened a topic that is being copied again".to_owned());
    }
    let mut lasting = old.topics.keys().filter(|topic| *topic != SCRATCH);
    match new.at_ms >= old.at_ms && lasting.all(|topic| continues_topic(old, new, topic)) {
        true => Ok(()),
        false => Err(format!("the cut {new:?} has replaced {old:?}")),
    }
}

fn has_shrunk(old: &Cut, new: &Cut, topic: &str) -> bool {
    let both = old.topics.get(topic).zip(new.topics.get(topic));
    both.is_some_and(|(old, new)| new.id == old.id && new.ends[0] < old.ends[0])
}

fn continues_topic(old: &Cut, new: &Cut, topic: &str) -> bool {
    let both = old.topics.get(topic).zip(new.topics.get(topic));
    both.is_some_and(|(old, new)| new.id == old.id && new.ends[0] >= old.ends[0])
}
