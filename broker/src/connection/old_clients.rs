//! Which clients still use versions from before Kafka 4.0, and what converting their records costs.
//!
//! Everything here is bounded. Beyond [`USES_MAX`] uses, those seen longest ago are merged into one sum, and a client
//! is logged once an hour. The driver measures how long conversions take. `klamm cluster` asks for the figures with a
//! DescribeCluster (docs/internals/decisions/old-clients-in-describe-cluster.md).

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_protocol::Str;
use klamm_protocol::messages::describe_cluster::{self, OldClientUse};

use crate::codec::served;
use crate::{ConnectionId, Now};

/// Most uses that are counted separately.
const USES_MAX: usize = 1_000;

/// Most uses in one response.
const LISTED_USES: usize = 200;

/// Clients whose last log line is remembered.
const LOGGED_MAX: usize = 1_000;

/// Uses that the log line at shutdown names.
const SUMMARY_USES: usize = 10;

/// A client is logged again after this time.
const QUIET_MS: u64 = 3_600_000;

/// Characters that are kept of a client id.
const NAME_MAX: usize = 64;

/// The lowest version that Kafka 4.0 serves, of each API that had lower ones (KIP-896).
const OLDEST_IN_KAFKA_4: [(i16, i16); 19] = [
    (0, 3),
    (1, 4),
    (2, 1),
    (8, 2),
    (9, 1),
    (19, 2),
    (20, 1),
    (23, 2),
    (27, 1),
    (29, 1),
    (30, 1),
    (31, 1),
    (32, 1),
    (34, 1),
    (35, 1),
    (38, 1),
    (39, 1),
    (40, 1),
    (41, 1),
];

/// Whether Kafka 4.0 refuses this version.
fn is_old(key: i16, version: i16) -> bool {
    let row = OLDEST_IN_KAFKA_4.binary_search_by_key(&key, |row| row.0);
    row.is_ok_and(|at| version < OLDEST_IN_KAFKA_4[at].1)
}

/// What converting records has cost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Conversion {
    /// Records converted.
    pub records: u64,
    /// Bytes before the conversion.
    pub bytes: u64,
    /// Microseconds that conversion jobs took. Short message sets are converted without a job and not measured.
    pub us: u64,
}

impl Conversion {
    pub(crate) fn add(&mut self, more: Conversion) {
        self.records += more.records;
        self.bytes += more.bytes;
        self.us += more.us;
    }
}

/// Name and version of a client's library, shortened; empty if the client did not send them.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClientSoftware {
    /// Its name.
    pub name: Str,
    /// Its version.
    pub version: Str,
}

/// One client's use of one API version.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ApiUse {
    /// The client id, shortened; empty where there is none.
    pub client: Str,
    /// The client's library.
    pub software: ClientSoftware,
    /// The API.
    pub key: i16,
    /// Its version.
    pub version: i16,
}

/// How often a use was seen, and when.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ApiUsage {
    /// Requests.
    pub requests: u64,
    /// When the first came, in milliseconds since 1970.
    pub first_ms: i64,
    /// When the last came.
    pub last_ms: i64,
    /// What was converted for them.
    pub converted: Conversion,
}

/// The sender of a request in an old version.
#[derive(Clone, Debug)]
pub(crate) struct Sender {
    pub connection: ConnectionId,
    pub client_id: Option<Str>,
    pub key: i16,
    pub version: i16,
}

impl Sender {
    /// `None` if Kafka 4.0 serves this version.
    pub(crate) fn of(
        connection: ConnectionId,
        client_id: Option<&Str>,
        key: i16,
        version: i16,
    ) -> Option<Sender> {
        is_old(key, version).then(|| Sender {
            connection,
            client_id: client_id.cloned(),
            key,
            version,
        })
    }
}

/// An old request that was counted.
pub(crate) struct CountedRequest {
    pub used: Arc<ApiUse>,
    /// Whether to log the client now.
    pub should_log: bool,
}

/// What is known about clients older than Kafka 4.0.
#[derive(Debug, Default)]
pub(crate) struct OldClients {
    uses: BTreeMap<Arc<ApiUse>, ApiUsage>,
    /// Requests of uses that are no longer counted separately.
    rest: u64,
    /// The libraries that the connected clients have reported.
    software: BTreeMap<ConnectionId, ClientSoftware>,
    /// When a client was last named in the log.
    logged_ms: BTreeMap<Str, u64>,
    /// Message sets that became batches.
    pub converted_on_produce: Conversion,
    /// Batches that became message sets.
    pub converted_on_fetch: Conversion,
}

impl OldClients {
    /// A client has reported its library.
    pub(crate) fn introduce(&mut self, connection: ConnectionId, name: &Str, version: &Str) {
        let software = ClientSoftware {
            name: shortened(name),
            version: shortened(version),
        };
        if software != ClientSoftware::default() {
            self.software.insert(connection, software);
        }
    }

    /// Name and version of a client's library, shortened; empty if it has not reported them.
    pub(crate) fn software(&self, connection: ConnectionId) -> (&str, &str) {
        let software = self.software.get(&connection);
        software.map_or(("", ""), |software| (&software.name, &software.version))
    }

    /// A client has gone.
    pub(crate) fn forget(&mut self, connection: ConnectionId) {
        self.software.remove(&connection);
    }

    fn use_of(&self, sender: &Sender) -> ApiUse {
        ApiUse {
            client: sender.client_id.as_ref().map(shortened).unwrap_or_default(),
            software: self.software.get(&sender.connection).cloned().unwrap_or_default(),
            key: sender.key,
            version: sender.version,
        }
    }

    /// Counts a request.
    pub(crate) fn note(&mut self, sender: &Sender, now: Now) -> CountedRequest {
        let used = Arc::new(self.use_of(sender));
        let usage = self.usage_of(used.clone(), now);
        usage.requests += 1;
        usage.last_ms = now.unix_ms;
        let should_log = self.may_log(&used.client, now.elapsed_ms);
        CountedRequest { used, should_log }
    }

    fn usage_of(&mut self, used: Arc<ApiUse>, now: Now) -> &mut ApiUsage {
        if self.uses.len() >= USES_MAX && !self.uses.contains_key(&used) {
            self.forget_the_oldest();
        }
        self.uses.entry(used).or_insert(ApiUsage {
            requests: 0,
            first_ms: now.unix_ms,
            last_ms: now.unix_ms,
            converted: Conversion::default(),
        })
    }

    fn forget_the_oldest(&mut self) {
        let oldest = self.uses.iter().min_by_key(|(_, usage)| usage.last_ms);
        if let Some(usage) = oldest
            .map(|(used, _)| used.clone())
            .and_then(|used| self.uses.remove(&used))
        {
            self.rest += usage.requests;
        }
    }

    /// Records were converted for a request. This news may overtake that of the request itself.
    pub(crate) fn converted(&mut self, sender: &Sender, price: Conversion, now: Now) {
        let used = self.use_of(sender);
        match served(used.key).map(|row| row.name) {
            Some("Produce") => self.converted_on_produce.add(price),
            _ => self.converted_on_fetch.add(price),
        }
        self.usage_of(Arc::new(used), now).converted.add(price);
    }

    fn may_log(&mut self, client: &Str, now_ms: u64) -> bool {
        let is_quiet = |at_ms: u64| now_ms.saturating_sub(at_ms) < QUIET_MS;
        if self.logged_ms.get(client).is_some_and(|&at_ms| is_quiet(at_ms)) {
            return false;
        }
        if self.logged_ms.len() >= LOGGED_MAX && !self.logged_ms.contains_key(client) {
            self.logged_ms.retain(|_, at_ms| is_quiet(*at_ms));
            if self.logged_ms.len() >= LOGGED_MAX {
                return false;
            }
        }
        self.logged_ms.insert(client.clone(), now_ms);
        true
    }

    /// Everything in one line for the log; `None` if no old client came.
    pub(crate) fn summary(&self) -> Option<String> {
        let requests = self.requests();
        if requests == 0 {
            return None;
        }
        let mut most: Vec<_> = self.uses().collect();
        most.sort_by_key(|(_, usage)| Reverse(usage.requests));
        let most = most.iter().take(SUMMARY_USES).map(|(used, usage)| {
            let name = served(used.key).map_or("?", |row| row.name);
            format!(
                "{} {name} version {} by {:?}",
                usage.requests, used.version, used.client
            )
        });
        let cost = |conversion: &Conversion| {
            let Conversion { records, bytes, us } = conversion;
            format!("{records} records, {bytes} bytes, {us} us")
        };
        Some(format!(
            "{requests} requests that Kafka 4 would refuse, most often {}; converted on produce: {}, on fetch: {}",
            most.collect::<Vec<_>>().join(", "),
            cost(&self.converted_on_produce),
            cost(&self.converted_on_fetch),
        ))
    }

    /// The part for DescribeCluster.
    pub(crate) fn listing(&self) -> describe_cluster::OldClients {
        let mut latest: Vec<_> = self.uses().collect();
        latest.sort_by_key(|(_, usage)| Reverse(usage.last_ms));
        latest.truncate(LISTED_USES);
        let listed: u64 = latest.iter().map(|(_, usage)| usage.requests).sum();
        let number = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
        let uses = latest.into_iter().map(|(used, usage)| OldClientUse {
            client_id: used.client.clone(),
            software_name: used.software.name.clone(),
            software_version: used.software.version.clone(),
            api_key: used.key,
            api_version: used.version,
            requests: number(usage.requests),
            first_ms: usage.first_ms,
            last_ms: usage.last_ms,
            converted_records: number(usage.converted.records),
            converted_bytes: number(usage.converted.bytes),
            conversion_us: number(usage.converted.us),
        });
        describe_cluster::OldClients {
            uses: uses.collect(),
            further_requests: number(self.requests() - listed),
        }
    }

    /// Every use that is remembered.
    pub(crate) fn uses(&self) -> impl Iterator<Item = (&ApiUse, &ApiUsage)> {
        self.uses.iter().map(|(used, usage)| (&**used, usage))
    }

    /// Old requests since the start.
    pub(crate) fn requests(&self) -> u64 {
        self.uses.values().map(|usage| usage.requests).sum::<u64>() + self.rest
    }
}

/// A copy: a slice would keep the whole frame in memory.
fn shortened(name: &Str) -> Str {
    Str::from(name.chars().take(NAME_MAX).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::SERVED;

    const CLIENT: ConnectionId = ConnectionId(1);

    fn at(ms: u64) -> Now {
        Now {
            elapsed_ms: ms,
            unix_ms: ms as i64,
        }
    }

    fn note(
        old: &mut OldClients,
        client: Option<&Str>,
        key: i16,
        version: i16,
        now: Now,
    ) -> Option<CountedRequest> {
        Sender::of(CLIENT, client, key, version).map(|sender| old.note(&sender, now))
    }

    #[test]
    fn only_what_kafka_4_refuses_is_counted_and_by_client_api_and_version() {
        let mut old = OldClients::default();
        let (one, other) = (Str::from("one"), Str::from("other"));
        for (client, key, version) in [(&one, 0, 2), (&one, 0, 2), (&other, 0, 2), (&one, 1, 3)] {
            note(&mut old, Some(client), key, version, at(0));
        }
        for (key, version) in [(0, 3), (1, 4), (3, 0), (18, 0), (11, 0)] {
            assert!(note(&mut old, Some(&one), key, version, at(0)).is_none());
        }
        let counts: Vec<_> = old
            .uses()
            .map(|(used, usage)| (&*used.client, used.key, usage.requests))
            .collect();
        assert_eq!(counts, [("one", 0, 2), ("one", 1, 1), ("other", 0, 1)]);
        let summary = old.summary().expect("there is something to say");
        assert!(summary.starts_with(
            "4 requests that Kafka 4 would refuse, most often 2 Produce version 2 by \"one\", 1 Fetch version 3 by"
        ));
        assert_eq!(OldClients::default().summary(), None);
        assert!(OLDEST_IN_KAFKA_4.is_sorted_by_key(|row| row.0));
    }

    #[test]
    fn a_conversion_that_is_reported_before_its_request_is_counted() {
        let mut old = OldClients::default();
        let sender = Sender::of(CLIENT, None, 1, 2).unwrap();
        let price = Conversion {
            records: 2,
            ..Conversion::default()
        };
        old.converted(&sender, price, at(0));
        old.note(&sender, at(1));
        let counts = old
            .uses()
            .map(|(_, usage)| (usage.requests, usage.converted.records));
        assert_eq!(counts.collect::<Vec<_>>(), [(1, 2)]);
    }

    /// Kafka 3.9 serves every API from version 0 on. The list has the APIs whose lowest version is higher in
    /// 4.0. Version 0 of share groups was for trying them out, and no release has it switched on.
    #[test]
    fn what_kafka_4_removed_is_served_of_every_api_that_is_served_at_all() {
        for row in SERVED.iter().filter(|row| !(76..=79).contains(&row.key)) {
            assert_eq!(row.min, 0, "{}", row.name);
        }
        assert!(OLDEST_IN_KAFKA_4.iter().all(|(key, _)| served(*key).is_some()));
    }

    #[test]
    fn a_client_is_named_once_an_hour() {
        let mut old = OldClients::default();
        let client = Str::from("one");
        let mut should_log = |now_ms| {
            let noted = note(&mut old, Some(&client), 0, 0, at(now_ms));
            noted.expect("it is old").should_log
        };
        assert_eq!(
            [0, 1, QUIET_MS - 1, QUIET_MS, QUIET_MS + 1].map(&mut should_log),
            [true, false, false, true, false]
        );
    }

    #[test]
    fn made_up_client_ids_fill_neither_the_memory_nor_the_log_nor_a_response() {
        let mut old = OldClients::default();
        let told = (0..5_000).filter(|n| {
            let client = Str::from(format!("{n}{}", "x".repeat(30_000)));
            let noted = note(&mut old, Some(&client), 0, 0, at(*n)).expect("it is old");
            assert!(noted.used.client.chars().count() <= NAME_MAX);
            noted.should_log
        });
        assert_eq!(told.count(), LOGGED_MAX);
        assert_eq!(old.uses().count(), USES_MAX);
        let listing = old.listing();
        assert_eq!(listing.uses.len(), LISTED_USES);
        assert_eq!(listing.further_requests, 5_000 - LISTED_USES as i64);
        let latest = listing.uses.iter().map(|one| one.last_ms);
        assert!(latest.eq((4_800..5_000).rev()), "who was here last is told");
        let noted = note(&mut old, None, 0, 0, at(QUIET_MS));
        assert!(
            noted.is_some_and(|noted| noted.should_log),
            "after an hour others have their turn"
        );
    }

    #[test]
    fn a_use_records_its_software_its_times_and_its_conversion_cost() {
        let mut old = OldClients::default();
        let client = Str::from("c");
        old.introduce(CLIENT, &"lib".into(), &"1.2".into());
        note(&mut old, Some(&client), 1, 3, at(5));
        note(&mut old, Some(&client), 1, 3, at(9));
        let price = Conversion {
            records: 10,
            bytes: 100,
            us: 7,
        };
        old.converted(&Sender::of(CLIENT, Some(&client), 1, 3).unwrap(), price, at(9));
        old.forget(CLIENT);
        note(&mut old, Some(&client), 1, 3, at(8));
        let expected = OldClientUse {
            client_id: "c".into(),
            software_name: "lib".into(),
            software_version: "1.2".into(),
            api_key: 1,
            api_version: 3,
            requests: 2,
            first_ms: 5,
            last_ms: 9,
            converted_records: 10,
            converted_bytes: 100,
            conversion_us: 7,
        };
        let uses = old.listing().uses;
        assert_eq!(uses[0], expected);
        assert_eq!((&*uses[1].software_name, uses[1].requests), ("", 1));
        assert_eq!(
            (old.converted_on_fetch, old.converted_on_produce),
            (price, Conversion::default())
        );
    }
}
