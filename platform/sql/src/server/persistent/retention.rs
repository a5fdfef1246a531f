//! [`ResultRetention`]: keeps the results of old events from expiring as soon as they are written.
//!
//! Brokers delete records by their timestamps, and a result has the time of its event. With a TIMESTAMP column, that can
//! be far older than the source's record. And a source may keep its records longer than the result does, as a compacted
//! topic does. The query then adds the age to the `retention.ms` of its result, unless somebody else has chosen that value.
//! It does the same for long windows, whose rows grow old before the window ends.

use std::sync::Arc;

use klamm_client::Error;
use klamm_client::admin::ConfigChange;
use klamm_protocol::Str;
use tokio::sync::watch;

use super::topic_configs::{TopicConfigs, value_of};
use crate::engine::{RecordError, RecordErrorKind, Topology};
use crate::language::SourceKind;
use crate::metastore::{Metastore, PersistentQuery};
use crate::plan::WindowSpan;

const SETTING: Str = Str::from_static("retention.ms");
const CLEANUP_POLICY: Str = Str::from_static("cleanup.policy");

/// How long the topics' settings are cached.
const CACHE_MS: i64 = 60_000;

const HOUR_MS: i64 = 3_600_000;

/// The year 1980. An earlier time is most likely 0 or in seconds, and must not turn the retention off.
const PLAUSIBLE_FROM_MS: i64 = 315_532_800_000;

/// The least timestamps among the results of a transaction.
#[derive(Clone, Copy, Default)]
pub(crate) struct OldestResults {
    any_ms: Option<i64>,
    plausible_ms: Option<i64>,
}

impl OldestResults {
    /// Notes a result's timestamp. One before 1980 is most likely wrong, so it can cause a warning but no
    /// longer retention.
    pub(crate) fn add(&mut self, timestamp_ms: i64) {
        let lowered =
            |oldest_ms: Option<i64>| Some(oldest_ms.map_or(timestamp_ms, |ms| ms.min(timestamp_ms)));
        self.any_ms = lowered(self.any_ms);
        if timestamp_ms >= PLAUSIBLE_FROM_MS {
            self.plausible_ms = lowered(self.plausible_ms);
        }
    }
}

pub(crate) struct ResultRetention {
    configs: TopicConfigs,
    metastore: watch::Receiver<Arc<Metastore>>,
    sink: Str,
    /// The topics whose times the results have. There is at least one.
    sources: Vec<Str>,
    may_extend: bool,
    /// The retention that the sink has got from its source, if the command has stored it.
    inherited_ms: Option<i64>,
    /// `None` if the sink's records do not expire, or its settings cannot be read.
    known: Option<Retention>,
    read_ms: Option<i64>,
    window: Option<WindowSpan>,
    /// When the retention was last compared with the windows.
    window_checked_ms: Option<i64>,
}

/// The settings of a topic. If the server may not read them, the topic counts as keeping its records.
#[derive(Clone, Copy)]
struct TopicCleanup {
    /// `None` if it is unlimited.
    retention_ms: Option<i64>,
    deletes: bool,
}

impl TopicCleanup {
    /// The age at which its records are deleted, if there is one.
    fn expiry_ms(self) -> Option<i64> {
        self.retention_ms.filter(|_| self.deletes)
    }
}

#[derive(Clone, Copy)]
struct Retention {
    sink_ms: i64,
    /// How long a result should stay after it is written: the retention that SQL gave the sink at first.
    lifetime_ms: Option<i64>,
}

impl Retention {
    /// The retention for a result of this age, if the present one is SQL's and leaves it less than half of its lifetime.
    fn needed_ms(self, age_ms: i64) -> Option<i64> {
        let lifetime_ms = self.lifetime_ms?;
        let is_own = self.sink_ms == lifetime_ms || self.is_extended();
        // The result is one millisecond short of whole hours, so that `is_extended` recognizes it as SQL's.
        let hours = age_ms.saturating_add(lifetime_ms) / HOUR_MS + 1;
        (is_own && self.sink_ms.saturating_sub(age_ms) < lifetime_ms / 2)
            .then(|| hours.saturating_mul(HOUR_MS) - 1)
    }

    /// Whether SQL has raised the sink's retention.
    ///
    /// Kafka does not tell who has set a value. So an extension is one millisecond short of whole hours, by
    /// which the workers on all nodes tell it from an operator's choice.
    fn is_extended(self) -> bool {
        self.sink_ms % HOUR_MS == HOUR_MS - 1
    }
}

/// The retention of a new topic for windows, whose rows should stay for `lifetime_ms` after their window has closed.
pub(crate) fn retention_for_windows(lifetime_ms: i64, window: WindowSpan) -> i64 {
    let retention = Retention {
        sink_ms: lifetime_ms,
        lifetime_ms: Some(lifetime_ms),
    };
    retention.needed_ms(window.open_ms).unwrap_or(lifetime_ms)
}

impl ResultRetention {
    /// Returns `None` for a table without windows, whose topic is only compacted.
    pub(crate) fn new(
        configs: TopicConfigs,
        metastore: watch::Receiver<Arc<Metastore>>,
        query: &PersistentQuery,
        topology: &Topology,
    ) -> Option<ResultRetention> {
        let sources = || topology.inputs.iter().filter_map(|input| input.from.source());
        // A table that a stream looks up gives no result its time.
        let kind = sources().next()?.kind;
        // The first source is the left side of any join, so only sources of its kind count.
        let timed = sources().filter(|source| source.kind == kind);
        (query.plan.kind == SourceKind::Stream || query.sink.window.is_some()).then(|| ResultRetention {
            configs,
            metastore,
            sink: query.sink.topic.as_str().into(),
            sources: timed.map(|source| source.topic.as_str().into()).collect(),
            may_extend: query.may_extend_retention,
            inherited_ms: query.facts.retention_ms.filter(|ms| *ms >= 0),
            known: None,
            read_ms: None,
            window: query.plan.root.window_span(),
            window_checked_ms: None,
        })
    }

    /// The sink's retention, if SQL has extended it.
    pub(crate) fn extended_ms(&self) -> Option<i64> {
        self.known
            .filter(|known| known.is_extended())
            .map(|known| known.sink_ms)
    }

    /// Extends the retention for a transaction's results. Returns an error for the processing log if one of them
    /// expires at once nevertheless.
    pub(crate) async fn cover(
        &mut self,
        oldest: OldestResults,
        now_ms: i64,
    ) -> Result<Option<RecordError>, Error> {
        let Some(timestamp_ms) = oldest.any_ms else {
            return Ok(None);
        };
        let age_ms = now_ms.saturating_sub(timestamp_ms);
        let extension_ms =
            |known: Option<Retention>| known?.needed_ms(now_ms.saturating_sub(oldest.plausible_ms?));
        // Another worker may have extended it further.
        let is_stale = self.read_ms.is_none_or(|read_ms| now_ms - read_ms > CACHE_MS);
        if is_stale || self.may_extend && extension_ms(self.known).is_some() {
            self.known = self.read().await?;
            self.read_ms = Some(now_ms);
        }
        let Some(Retention { sink_ms, .. }) = self.known else {
            return Ok(None);
        };
        let needed_ms = extension_ms(self.known).filter(|_| self.may_extend);
        let is_expired = age_ms >= sink_ms;
        let is_at_risk = needed_ms.is_some() || is_expired;
        if !is_at_risk || !self.expires_before_sources(sink_ms).await? {
            return Ok(None);
        }
        if let Some(needed_ms) = needed_ms
            && self.extend(needed_ms).await?
        {
            return Ok(None);
        }
        Ok(is_expired.then(|| {
            RecordErrorKind::Expired.with(format!(
                "Results with an age of {age_ms} ms will be deleted within minutes: raise their topic's {SETTING}={sink_ms}"
            ))
        }))
    }

    /// Extends the retention so that the rows of a window outlast it. Returns an error for the processing log if they
    /// expire before it ends nevertheless.
    pub(crate) async fn cover_windows(&mut self, now_ms: i64) -> Result<Option<RecordError>, Error> {
        let is_due = self
            .window_checked_ms
            .is_none_or(|checked_ms| now_ms - checked_ms > CACHE_MS);
        let Some(WindowSpan { size_ms, open_ms }) = self.window.filter(|_| is_due) else {
            return Ok(None);
        };
        self.window_checked_ms = Some(now_ms);
        self.known = self.read().await?;
        let Some(known) = self.known else {
            return Ok(None);
        };
        if let Some(needed_ms) = known.needed_ms(open_ms).filter(|_| self.may_extend)
            && self.extend(needed_ms).await?
        {
            self.known = Some(Retention {
                sink_ms: needed_ms,
                ..known
            });
            return Ok(None);
        }
        Ok((known.sink_ms < size_ms).then(|| {
            RecordErrorKind::Expired.with(format!(
                "Rows will be deleted before their window of {size_ms} ms ends: raise their topic's {SETTING}={}",
                known.sink_ms
            ))
        }))
    }

    /// Sets the sink's retention. Returns `false` if the brokers reject that.
    async fn extend(&mut self, needed_ms: i64) -> Result<bool, Error> {
        let change = [ConfigChange::Set(SETTING, needed_ms.to_string().into())];
        match self.configs.alter(&self.sink, &change).await {
            Ok(()) => {
                tracing::info!(
                    "{SETTING} of {} is now {needed_ms}, to keep the results of old events and long windows",
                    self.sink
                );
                Ok(true)
            }
            Err(error) if error.code().is_some() && !error.retriable() => {
                tracing::warn!("cannot raise {SETTING} of {} to {needed_ms}: {error}", self.sink);
                self.may_extend = false;
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Whether a result can expire while its source's record stays. If not, an ordinary backlog changes no retention.
    async fn expires_before_sources(&self, sink_ms: i64) -> Result<bool, Error> {
        if self.is_backdated() {
            return Ok(true);
        }
        // Not cached, since a query upstream may just have extended its retention.
        for source in &self.sources {
            if self
                .cleanup_of(source)
                .await?
                .expiry_ms()
                .is_none_or(|source_ms| source_ms > sink_ms)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether the results may have the times of a TIMESTAMP column. This is not cached, because an INSERT
    /// INTO upstream may bring such times long after this worker has started.
    fn is_backdated(&self) -> bool {
        self.metastore
            .borrow()
            .backdated_results
            .contains(self.sink.as_str())
    }

    /// Reads the result topic's present retention, and the one that it was created with, for which results should stay.
    /// `None` if its records do not expire. If the query's command lacks the second one, the first source's stands in for it.
    async fn read(&self) -> Result<Option<Retention>, Error> {
        let Some(sink_ms) = self.cleanup_of(&self.sink).await?.expiry_ms() else {
            return Ok(None);
        };
        let lifetime_ms = match self.inherited_ms {
            None => self.cleanup_of(&self.sources[0]).await?.retention_ms,
            inherited_ms => inherited_ms,
        };
        Ok(Some(Retention { sink_ms, lifetime_ms }))
    }

    async fn cleanup_of(&self, topic: &Str) -> Result<TopicCleanup, Error> {
        let entries = self.configs.read(topic, &[SETTING, CLEANUP_POLICY]).await?;
        let retention_ms = value_of(&entries, SETTING.as_str()).and_then(|value| value.parse::<i64>().ok());
        let policy = value_of(&entries, CLEANUP_POLICY.as_str());
        Ok(TopicCleanup {
            retention_ms: retention_ms.filter(|ms| *ms >= 0),
            deletes: policy.is_some_and(|policy| policy.contains("delete")),
        })
    }
}
