//! [`WaitReporter`]: says what a push query waits for, once the wait has lasted for a while.

use std::time::{Duration, Instant};

use klamm_protocol::Str;
use tokio::sync::{mpsc, watch};

use super::scheduler::InputScheduler;

/// Shorter waits are part of normal work.
const NOTICE_AFTER: Duration = Duration::from_secs(5);

/// Tells a push query's client, and SHOW QUERIES, what the query waits for.
pub(crate) struct WaitReporter {
    notice: WaitNotice,
    client: mpsc::Sender<String>,
    node: watch::Sender<Option<String>>,
}

impl WaitReporter {
    pub(crate) fn new(client: mpsc::Sender<String>, node: watch::Sender<Option<String>>) -> WaitReporter {
        WaitReporter {
            notice: WaitNotice::default(),
            client,
            node,
        }
    }

    pub(crate) fn report(&mut self, id: &str, scheduler: &InputScheduler) {
        let topic = self.notice.observe(
            scheduler.waits_for().map(|awaited| awaited.topic),
            scheduler.watermark_ms(),
            Instant::now(),
        );
        let message = topic.map(|topic| {
            format!(
                "The push query {id} waits for {topic}: a query that writes this topic is paused, has failed or is \
                 behind, or one of the topic's partitions is behind the others."
            )
        });
        if self.node.send_replace(message.clone()) != message
            && let Some(message) = message
        {
            // Most clients do not take notices.
            let _ = self.client.try_send(message);
        }
    }
}

#[derive(Default)]
struct WaitNotice {
    wait: Option<Wait>,
}

struct Wait {
    watermark_ms: Option<i64>,
    since: Instant,
}

impl WaitNotice {
    /// The topic that the query waits for, if it has waited for a while and its watermark has not moved.
    fn observe<'a>(
        &mut self,
        waits_for: Option<&'a Str>,
        watermark_ms: Option<i64>,
        now: Instant,
    ) -> Option<&'a Str> {
        self.wait
            .take_if(|wait| waits_for.is_none() || wait.watermark_ms != watermark_ms);
        let topic = waits_for?;
        let wait = self.wait.get_or_insert(Wait {
            watermark_ms,
            since: now,
        });
        (now - wait.since >= NOTICE_AFTER).then_some(topic)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_wait_without_progress_is_noticed() {
        let topic = Str::from_static("t");
        let start = Instant::now();
        let mut notice = WaitNotice::default();
        let rounds = [
            (true, 1, false),
            (true, 2, false),
            (true, 2, true),
            (false, 2, false),
            (true, 2, false),
        ];
        for (round, (waits, watermark_ms, is_noticed)) in (0..).zip(rounds) {
            let found = notice.observe(
                waits.then_some(&topic),
                Some(watermark_ms),
                start + NOTICE_AFTER * round,
            );
            assert_eq!(found.is_some(), is_noticed, "{round}");
        }
    }
}
