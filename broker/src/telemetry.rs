//! What clients report about themselves (KIP-714): which metrics each has to report, how often it may report,
//! and its latest values.
//!
//! A client is known as long as its connection, so there are no more of them than connections. The values of at most
//! [`REPORTING_CLIENTS_MAX`] clients are kept, those that came first; reports of others are not even decompressed.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::sync::Arc;

use klamm_consensus::image::Configs;
use klamm_protocol::{CollectMap, ErrorCode, Str, Uuid};

use crate::ConnectionId;
use crate::base::limits::REPORTING_CLIENTS_MAX;
use crate::config::{ClientMetricsConfig, ClientSelector};
use crate::context::Context;
use crate::job::pattern::Pattern;
use crate::job::report::Samples;

/// A client without a subscription asks again after this time.
const INTERVAL_MS: u32 = 300_000;

/// Values are forgotten after this many intervals without a report.
const MISSED_MAX: u64 = 3;

/// Stands for all metrics.
const ALL: &str = "*";

/// The subscriptions for client metrics, and the latest values that clients have pushed.
#[derive(Default)]
pub(crate) struct Telemetry {
    subscriptions: Vec<Subscription>,
    /// The settings that `subscriptions` were made from, and the metadata that these were last compared with.
    settings: Vec<(Str, Arc<Configs>)>,
    as_of: Option<u64>,
    /// How often they have changed.
    version: u64,
    clients: BTreeMap<ConnectionId, Client>,
    /// The latest reports, by the client's instance.
    reports: BTreeMap<Uuid, Arc<Report>>,
    /// Clients whose reports are not kept.
    left_out: BTreeSet<ConnectionId>,
}

struct Subscription {
    metrics: Vec<String>,
    interval_ms: u32,
    matches: Vec<(ClientSelector, Pattern)>,
}

/// The metrics that a client has to report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RequestedMetrics {
    /// Identifies it. Every broker with the same subscriptions gives it the same number.
    pub id: i32,
    pub interval_ms: u32,
    pub metrics: Vec<Str>,
}

/// What is known about a client besides its connection.
pub(crate) struct Reporter<'a> {
    pub connection: ConnectionId,
    pub peer: SocketAddr,
    pub client_id: &'a str,
    /// Name and version of its library.
    pub software: (&'a str, &'a str),
    pub instance: Uuid,
}

struct Client {
    /// The version of all subscriptions that it was last compared with.
    version: u64,
    instance: Uuid,
    /// The id of its subscription.
    subscription: i32,
    interval_ms: u32,
    requested_ms: Option<u64>,
    reported_ms: Option<u64>,
    /// Whether it has announced its last report.
    is_leaving: bool,
    /// Whether it may ask at once, because it got an error that its subscription is outdated.
    may_request: bool,
}

/// The latest values of a client.
#[derive(Debug)]
pub struct Report {
    connection: ConnectionId,
    /// When it is forgotten.
    until_ms: u64,
    /// The client id.
    pub client_id: Str,
    /// The id of the client's instance.
    pub instance: Uuid,
    /// The values.
    pub samples: Samples,
}

impl Telemetry {
    /// A client asks what to report. As in Kafka, it may do so once in an interval.
    ///
    /// # Errors
    /// THROTTLING_QUOTA_EXCEEDED if it asks too soon.
    pub(crate) fn call(
        &mut self,
        cx: &Context,
        reporter: &Reporter<'_>,
    ) -> Result<RequestedMetrics, ErrorCode> {
        let now_ms = cx.now.elapsed_ms;
        let client = self.client(cx, reporter);
        if !client.is_due(now_ms) && !client.may_request {
            return Err(ErrorCode::THROTTLING_QUOTA_EXCEEDED);
        }
        (client.requested_ms, client.may_request) = (Some(now_ms), false);
        Ok(self.requested_metrics(reporter))
    }

    /// A client reports for this subscription. Returns whether its values are kept.
    ///
    /// # Errors
    /// Those of Kafka: INVALID_REQUEST after its last report, THROTTLING_QUOTA_EXCEEDED too soon after the one before,
    /// UNKNOWN_SUBSCRIPTION_ID if its subscription has changed.
    pub(crate) fn report(
        &mut self,
        cx: &Context,
        reporter: &Reporter<'_>,
        subscription: i32,
        is_last: bool,
    ) -> Result<bool, ErrorCode> {
        let now_ms = cx.now.elapsed_ms;
        let client = self.client(cx, reporter);
        if client.is_leaving {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        client.is_leaving = is_last;
        // Clients spread their first reports, so one may come at any time after the question.
        let is_first = client.requested_ms > client.reported_ms;
        if !is_first && !client.is_due(now_ms) && !is_last {
            return Err(ErrorCode::THROTTLING_QUOTA_EXCEEDED);
        }
        client.reported_ms = Some(now_ms);
        if subscription != client.subscription {
            client.may_request = true;
            return Err(ErrorCode::UNKNOWN_SUBSCRIPTION_ID);
        }
        if self.reports.len() >= REPORTING_CLIENTS_MAX {
            self.reports.retain(|_, report| report.until_ms > now_ms);
        }
        let is_kept =
            self.reports.contains_key(&reporter.instance) || self.reports.len() < REPORTING_CLIENTS_MAX;
        match is_kept {
            true => self.left_out.remove(&reporter.connection),
            false => self.left_out.insert(reporter.connection),
        };
        Ok(is_kept)
    }

    /// A client got the error that its compression is unknown: it may ask for the known ones at once.
    pub(crate) fn allow_request(&mut self, connection: ConnectionId) {
        if let Some(client) = self.clients.get_mut(&connection) {
            client.may_request = true;
        }
    }

    /// Keeps the values of a report that was read.
    pub(crate) fn keep(&mut self, now_ms: u64, connection: ConnectionId, client_id: Str, samples: Samples) {
        let Some(client) = self.clients.get(&connection) else {
            return;
        };
        let instance = client.instance;
        // Other clients may have filled the table while this report was decoded.
        if self.reports.len() >= REPORTING_CLIENTS_MAX && !self.reports.contains_key(&instance) {
            self.left_out.insert(connection);
            return;
        }
        let report = Report {
            connection,
            until_ms: now_ms + MISSED_MAX * u64::from(client.interval_ms),
            client_id,
            instance,
            samples,
        };
        self.reports.insert(instance, Arc::new(report));
    }

    /// A connection is gone.
    pub(crate) fn disconnect(&mut self, connection: ConnectionId) {
        self.left_out.remove(&connection);
        if self.clients.remove(&connection).is_some() {
            self.reports.retain(|_, report| report.connection != connection);
        }
    }

    /// The latest reports, and how many clients' reports are not kept.
    pub(crate) fn latest(&self, now_ms: u64) -> (Vec<Arc<Report>>, usize) {
        let reports = self.reports.values();
        let latest = reports.filter(|report| report.until_ms > now_ms).cloned();
        (latest.collect(), self.left_out.len())
    }

    /// The client of a connection. Its metrics follow the current subscriptions.
    fn client(&mut self, cx: &Context, reporter: &Reporter<'_>) -> &mut Client {
        self.apply_metadata(cx);
        let known = self.clients.get(&reporter.connection);
        let is_current =
            |client: &Client| client.instance == reporter.instance && client.version == self.version;
        if !known.is_some_and(is_current) {
            // After a change of the subscriptions, a client may ask for them at once.
            let same = known.filter(|client| client.version == self.version);
            let (requested_ms, reported_ms) =
                same.map_or((None, None), |client| (client.requested_ms, client.reported_ms));
            let wanted = self.requested_metrics(reporter);
            let client = Client {
                version: self.version,
                instance: reporter.instance,
                subscription: wanted.id,
                interval_ms: wanted.interval_ms,
                requested_ms,
                reported_ms,
                is_leaving: false,
                may_request: false,
            };
            self.clients.insert(reporter.connection, client);
        }
        let client = self.clients.get_mut(&reporter.connection);
        client.expect("it is there now")
    }

    /// Takes over changed subscriptions.
    fn apply_metadata(&mut self, cx: &Context) {
        if self.as_of.replace(cx.metadata_index) == Some(cx.metadata_index) {
            return;
        }
        let settings = cx.image.client_metrics();
        let settings: Vec<_> = settings
            .map(|(name, configs)| (name.clone(), configs.clone()))
            .collect();
        if settings != self.settings {
            let read = settings.iter();
            let read = read.filter_map(|(name, configs)| subscription(name, configs));
            self.subscriptions = read.collect();
            self.settings = settings;
            self.version += 1;
        }
    }

    fn requested_metrics(&mut self, reporter: &Reporter<'_>) -> RequestedMetrics {
        let (mut interval_ms, mut metrics) = (None, BTreeSet::new());
        for subscription in &mut self.subscriptions {
            if subscription.concerns(reporter) {
                let others_ms = interval_ms.unwrap_or(u32::MAX);
                interval_ms = Some(subscription.interval_ms.min(others_ms));
                metrics.extend(subscription.metrics.iter().map(String::as_str));
            }
        }
        let interval_ms = interval_ms.unwrap_or(INTERVAL_MS);
        if metrics.contains(ALL) {
            metrics = [ALL].into();
        }
        let mut hasher = DefaultHasher::new();
        (&metrics, interval_ms, reporter.instance).hash(&mut hasher);
        let [a, b, c, d, ..] = hasher.finish().to_be_bytes();
        RequestedMetrics {
            id: i32::from_be_bytes([a, b, c, d]),
            interval_ms,
            metrics: metrics.into_iter().map(Str::from).collect(),
        }
    }
}

impl Client {
    /// Whether an interval has passed since its latest request. The client measures it on its own side of the network,
    /// so nine tenths are enough.
    fn is_due(&self, now_ms: u64) -> bool {
        let least_ms = u64::from(self.interval_ms) * 9 / 10;
        let latest_ms = self.requested_ms.max(self.reported_ms);
        latest_ms.is_none_or(|latest_ms| now_ms.saturating_sub(latest_ms) >= least_ms)
    }
}

/// Reads a subscription; `None` if an older version has accepted settings that are invalid now.
fn subscription(name: &str, configs: &Configs) -> Option<Subscription> {
    let read = || -> Result<Subscription, String> {
        let overrides = configs.iter();
        let overrides = overrides.map(|(name, value)| (name.to_string(), value.to_string()));
        let config = ClientMetricsConfig::read(&overrides.collect_map()).map_err(|(_, problem)| problem)?;
        let mut matches = Vec::new();
        for (of, text) in config.matches {
            matches.push((of, Pattern::small(&text).map_err(|error| error.to_string())?));
        }
        Ok(Subscription {
            metrics: config.metrics,
            interval_ms: config.interval_ms,
            matches,
        })
    };
    read()
        .inspect_err(|problem| tracing::warn!("client metrics {name} are ignored: {problem}"))
        .ok()
}

impl Subscription {
    fn concerns(&mut self, reporter: &Reporter<'_>) -> bool {
        self.matches.iter_mut().all(|(of, pattern)| {
            let text = match of {
                ClientSelector::Instance => reporter.instance.to_string(),
                ClientSelector::ClientId => reporter.client_id.to_owned(),
                ClientSelector::SoftwareName => reporter.software.0.to_owned(),
                ClientSelector::SoftwareVersion => reporter.software.1.to_owned(),
                ClientSelector::Address => reporter.peer.ip().to_string(),
                ClientSelector::Port => reporter.peer.port().to_string(),
            };
            // A search that would take too long matches nothing.
            pattern.matches(&text).unwrap_or(false)
        })
    }
}
