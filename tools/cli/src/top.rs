//! `klamm top`: a regularly updated view of problems, brokers, groups, topics and clients. It reads the metrics of admin ports,
//! which `docs/reference/metrics.md` describes.

mod problems;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::time::Duration;

use klamm_security::Secret;
use klamm_support::web;
use klamm_support::web::{StatusCode, WebError};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::problems::ClusterProblems;
use super::{Failure, Format, Report, Table};
use crate::options::may_get_login;
use crate::signals::StopSignals;
use crate::unseen::Unseen;

/// Arguments of `klamm top`.
#[derive(Debug, clap::Args)]
pub struct Top {
    /// Admin port of a broker, or a comma-separated list. The other brokers are found through it.
    #[arg(
        long,
        value_name = "URL",
        env = "KLAMM_ADMIN",
        default_value = "http://localhost:9644",
        value_delimiter = ','
    )]
    admin: Vec<String>,

    /// NAME:PASSWORD, if the brokers require a login.
    #[arg(long, value_name = "USER", env = "KLAMM_ADMIN_USER", hide_env_values = true)]
    user: Option<String>,

    /// Seconds between two updates.
    #[arg(long, value_name = "SECONDS", default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=3600))]
    every: u64,

    /// Exit after this many updates, with exit code 1 if one of them lacks a broker.
    #[arg(long, value_name = "NUMBER")]
    iterations: Option<u64>,

    /// Another name for --iterations.
    #[arg(long, value_name = "NUMBER", conflicts_with = "iterations")]
    looks: Option<u64>,

    /// How many groups, topics and clients to show.
    #[arg(long, value_name = "NUMBER", default_value_t = 10)]
    rows: usize,

    /// The output format.
    #[arg(long, value_name = "FORMAT", value_enum, default_value_t = Format::Table)]
    format: Format,
}

/// Clears the screen, and moves the cursor to the upper left corner.
const CLEAR: &[u8] = b"\x1b[H\x1b[J";

/// Runs `klamm top` until Ctrl-C.
///
/// # Errors
/// If no broker responds. With `--iterations`, also if an update lacks a broker.
pub(crate) async fn run(arguments: Top) -> Result<(), Failure> {
    let mut signals = StopSignals::listen()?;
    let user = arguments.user.as_deref().map(|user| {
        let (name, password) = user.split_once(':').unwrap_or((user, ""));
        (name.to_owned(), Secret::new(password))
    });
    let clears = arguments.format == Format::Table && std::io::stdout().is_terminal();
    let mut before = scrape(&arguments.admin, user.as_ref()).await?;
    let mut updates = 0;
    let mut unseen = Unseen::default();
    let iterations = arguments.iterations.or(arguments.looks);
    while iterations.is_none_or(|most| updates < most) {
        tokio::select! {
            () = tokio::time::sleep(Duration::from_secs(arguments.every)) => {}
            () = signals.next() => break,
        }
        let now = scrape(&arguments.admin, user.as_ref()).await?;
        if clears {
            std::io::stdout().write_all(CLEAR)?;
        }
        build_report(&before, &now, arguments.rows).show(arguments.format)?;
        if iterations.is_some() {
            now.add_unseen(&mut unseen);
        }
        before = now;
        updates += 1;
    }
    unseen.check()
}

/// The metrics of all brokers at one time.
struct Scrape {
    at: Instant,
    brokers: BTreeMap<String, Series>,
    /// The admin ports that did not respond, each with its error.
    unreachable: BTreeMap<String, String>,
    problems: ClusterProblems,
}

impl Scrape {
    fn add_unseen(&self, unseen: &mut Unseen) {
        for (address, error) in &self.unreachable {
            unseen.add(address, error);
        }
        self.problems.add_unseen(unseen);
        // A port that lists only its own problems names no other broker.
        let counts = self
            .brokers
            .values()
            .map(|series| sum(series, "klamm_brokers") as usize);
        let registered = counts.max().unwrap_or(0);
        if unseen.is_empty() && registered > self.brokers.len() {
            let name = format!("{} of {registered} brokers", registered - self.brokers.len());
            unseen.add(name, "their admin ports are unknown; --admin lists them");
        }
    }
}

/// Values by the name of the metric and its labels.
type Series = BTreeMap<(String, Labels), f64>;
type Labels = BTreeMap<String, String>;

/// Reads the metrics. Fails only if no broker responds.
async fn scrape(admin: &[String], user: Option<&(String, Secret)>) -> Result<Scrape, Failure> {
    let mut brokers = BTreeMap::new();
    let (mut unreachable, mut failed) = (BTreeMap::new(), None);
    let mut problems = ClusterProblems::default();
    let listed = Vec::from_iter(admin.iter().map(|url| url.trim_end_matches('/').to_owned()));
    let mut add = |response: PortResponse, problems: &mut ClusterProblems| {
        let name = address_of(&response.url).to_owned();
        match response.series {
            Ok(series) => {
                brokers.insert(name, series);
                problems.add_list(&response.url, response.problems);
            }
            Err(error) => {
                unreachable.insert(name, error.to_string());
                failed = Some(explain_error(&response.url, &error));
            }
        }
    };
    let ports = listed.iter().map(|url| (url.clone(), user.cloned()));
    for response in read_ports(ports.collect(), true).await {
        add(response, &mut problems);
    }
    let found = problems.urls().filter(|url| !listed.contains(url)).map(|url| {
        let user = user.filter(|_| may_get_login(url, &listed));
        (url.clone(), user.cloned())
    });
    let found = Vec::from_iter(found);
    // The user may see names there that the first node hides.
    for response in read_ports(found, false).await {
        add(response, &mut problems);
    }
    match failed {
        Some(error) if brokers.is_empty() => Err(Failure::Message(error)),
        _ => Ok(Scrape {
            at: Instant::now(),
            brokers,
            unreachable,
            problems,
        }),
    }
}

/// What one admin port has responded.
struct PortResponse {
    url: String,
    series: Result<Series, WebError>,
    problems: Option<Value>,
}

/// Reads admin ports, each with its login, and returns their responses in the same order. All are asked at once, so that
/// a lost rack costs one timeout, and the rates of a hundred brokers are of the same moment.
async fn read_ports(ports: Vec<(String, Option<(String, Secret)>)>, with_peers: bool) -> Vec<PortResponse> {
    let mut requests = JoinSet::new();
    for (index, (url, user)) in ports.into_iter().enumerate() {
        requests.spawn(async move {
            let text = web::get(user.as_ref(), &format!("{url}/metrics"), None).await;
            let series = text.map(|text| parse(&String::from_utf8_lossy(&text)));
            let mut problems = None;
            if series.is_ok() {
                problems = problems::request_list(&url, user.as_ref(), with_peers).await;
            }
            (
                index,
                PortResponse {
                    url,
                    series,
                    problems,
                },
            )
        });
    }
    let responses = BTreeMap::from_iter(requests.join_all().await);
    responses.into_values().collect()
}

/// `HOST:PORT` of a URL.
fn address_of(url: &str) -> &str {
    url.split("://").last().unwrap_or(url)
}

/// Why a port gave no metrics, with advice.
fn explain_error(url: &str, error: &WebError) -> String {
    if *error == WebError::Status(StatusCode::UNAUTHORIZED) {
        return format!("{url}: it asks for a login: --user NAME:PASSWORD, one of klamm.metrics.users");
    }
    let error = &error.to_string();
    // A port with TLS sends an alert to clients without it, or hangs up. These are the words of hyper for that.
    let signs = ["invalid HTTP", "connection closed", "connection error"];
    let advice = match url.strip_prefix("http://") {
        Some(place) if signs.iter().any(|sign| error.contains(*sign)) => {
            format!("it may speak TLS: --admin https://{place}")
        }
        _ => Failure::certificate_advice(error)
            .unwrap_or("--admin says where the admin port of a broker is (klamm.admin.listeners)")
            .to_owned(),
    };
    format!("{url}: {error}\n{advice}")
}

/// Parses Prometheus' text format; ignores invalid lines.
fn parse(text: &str) -> Series {
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    lines.filter_map(parse_line).collect()
}

fn parse_line(line: &str) -> Option<((String, Labels), f64)> {
    let (series, value) = line.rsplit_once(' ')?;
    let (name, mut rest) = series.split_once('{').unwrap_or((series, "}"));
    let mut labels = Labels::new();
    while rest != "}" {
        let (label, quoted) = rest.split_once("=\"")?;
        let mut value = String::new();
        let mut letters = quoted.char_indices();
        let end = loop {
            match letters.next()? {
                (end, '"') => break end,
                (_, '\\') => value.push(match letters.next()?.1 {
                    'n' => '\n',
                    letter => letter,
                }),
                (_, letter) => value.push(letter),
            }
        };
        labels.insert(label.trim_start_matches(',').to_owned(), value);
        rest = &quoted[end + 1..];
    }
    Some(((name.to_owned(), labels), value.parse().ok()?))
}

fn build_report(before: &Scrape, now: &Scrape, rows: usize) -> Report {
    let seconds = now.at.duration_since(before.at).as_secs_f64();
    let mut report = Report::default();
    if now
        .brokers
        .values()
        .any(|series| sum(series, "klamm_names_hidden") > 0.0)
    {
        report.fact(
            "hidden",
            "topics, groups and clients: name a --user who may see their names (docs/operate/monitoring.md)",
        );
    }
    now.problems.show(now.unreachable.keys(), &mut report);
    let mut topics: BTreeMap<String, Topic> = BTreeMap::new();
    let mut lags: BTreeMap<(String, String), TopicLag> = BTreeMap::new();
    let mut clients: BTreeMap<String, Client> = BTreeMap::new();
    for (name, series) in &now.brokers {
        let nothing = Series::new();
        let earlier = before.brokers.get(name).unwrap_or(&nothing);
        for ((metric, labels), value) in series {
            let label = |name| labels.get(name).cloned().unwrap_or_default();
            let passed = || {
                let earlier = earlier.get(&(metric.clone(), labels.clone()));
                (value - earlier.copied().unwrap_or(*value)).max(0.0) / seconds
            };
            let topic = |topics: &mut BTreeMap<String, Topic>, add: &dyn Fn(&mut Topic)| {
                add(topics.entry(label("topic")).or_default());
            };
            let lag = |lags: &mut BTreeMap<_, TopicLag>, add: &dyn Fn(&mut TopicLag)| {
                add(lags.entry((label("group"), label("topic"))).or_default());
            };
            let client = |clients: &mut BTreeMap<String, Client>, add: &dyn Fn(&mut Client)| {
                add(clients.entry(label("client_id")).or_default());
            };
            match metric.as_str() {
                "klamm_topic_produced_records_total" => {
                    topic(&mut topics, &|topic| topic.records += passed())
                }
                "klamm_topic_produced_bytes_total" => topic(&mut topics, &|topic| topic.bytes_in += passed()),
                "klamm_topic_fetched_bytes_total" => topic(&mut topics, &|topic| topic.bytes_out += passed()),
                "klamm_topic_log_bytes" => topic(&mut topics, &|topic| topic.log_bytes += value),
                "klamm_group_lag_records" => lag(&mut lags, &|lag| lag.records += value),
                "klamm_group_lag_unknown_partitions" => lag(&mut lags, &|lag| lag.lacks_partitions = true),
                "klamm_group_lag_undated_partitions" => lag(&mut lags, &|lag| lag.lacks_ages = true),
                "klamm_group_lag_seconds" => lag(&mut lags, &|lag| {
                    lag.seconds = Some(lag.seconds.unwrap_or(0.0).max(*value));
                }),
                "klamm_group_lag_cause" => lag(&mut lags, &|lag| lag.cause = Some(label("cause"))),
                "klamm_client_connections" => client(&mut clients, &|client| client.connections += value),
                "klamm_client_requests_total" => client(&mut clients, &|client| client.requests += passed()),
                "klamm_client_received_bytes_total" => {
                    client(&mut clients, &|client| client.bytes_in += passed())
                }
                "klamm_client_sent_bytes_total" => {
                    client(&mut clients, &|client| client.bytes_out += passed())
                }
                _ => {}
            }
        }
    }
    let lists = [
        RankedList {
            name: "groups",
            rows: lags.len(),
            left_out_metric: Some("klamm_group_lags_left_out"),
        },
        RankedList {
            name: "topics",
            rows: topics.len(),
            left_out_metric: Some("klamm_topics_left_out"),
        },
        RankedList {
            name: "clients",
            rows: clients.len(),
            left_out_metric: None,
        },
    ];
    let cut = Vec::from_iter(lists.iter().filter_map(|list| list.describe_cut(now, rows)));
    if !cut.is_empty() {
        report.fact("not_shown", format!("{} (see --rows)", cut.join(", ")));
    }
    if let Some(gaps) = describe_lag_gaps(now, &lags) {
        report.fact("lag_incomplete", gaps);
    }
    report.table("brokers", brokers(before, now, seconds));

    let mut behind: Vec<_> = lags.into_iter().collect();
    behind.sort_by_key(|(_, lag)| Reverse((lag.seconds.unwrap_or(0.0).to_bits(), lag.records.to_bits())));
    let mut groups = Table::with_sum(
        &[
            "group",
            "topic",
            "seconds_behind",
            "records_behind",
            "members",
            "cause",
        ],
        "records_behind",
    );
    for ((group, topic), lag) in behind.into_iter().take(rows) {
        let of_group = |((metric, labels), value): (&(String, Labels), &f64)| {
            (metric == "klamm_group_members" && labels.get("group") == Some(&group)).then_some(*value)
        };
        let members = now.brokers.values().flatten().find_map(of_group);
        let row = [
            json!(group),
            json!(topic),
            lag.seconds.map_or(Value::Null, rounded),
            rounded(lag.records),
            members.map_or(Value::Null, rounded),
            json!(lag.cause),
        ];
        groups.row_with_sum(row, !lag.lacks_partitions);
    }
    report.table("groups", groups);

    let mut busy: Vec<_> = topics.into_iter().collect();
    busy.sort_by_key(|(_, topic)| {
        Reverse((
            (topic.bytes_in + topic.bytes_out).to_bits(),
            topic.log_bytes.to_bits(),
        ))
    });
    let mut topics = Table::new(&[
        "topic",
        "records_in_per_s",
        "mb_in_per_s",
        "mb_out_per_s",
        "log_mb",
    ]);
    for (name, topic) in busy.into_iter().take(rows) {
        topics.row([
            json!(name),
            rounded(topic.records),
            rounded(topic.bytes_in / 1e6),
            rounded(topic.bytes_out / 1e6),
            rounded(topic.log_bytes / 1e6),
        ]);
    }
    report.table("topics", topics);

    let mut busy: Vec<_> = clients.into_iter().collect();
    busy.sort_by_key(|(_, client)| {
        Reverse((
            (client.bytes_in + client.bytes_out).to_bits(),
            client.requests.to_bits(),
        ))
    });
    let mut clients = Table::new(&[
        "client_id",
        "requests_per_s",
        "mb_in_per_s",
        "mb_out_per_s",
        "connections",
    ]);
    for (id, client) in busy.into_iter().take(rows) {
        clients.row([
            json!(id),
            rounded(client.requests),
            rounded(client.bytes_in / 1e6),
            rounded(client.bytes_out / 1e6),
            rounded(client.connections),
        ]);
    }
    report.table("clients", clients);
    report
}

/// What the figures in the table of groups leave out, if anything.
fn describe_lag_gaps(now: &Scrape, lags: &BTreeMap<(String, String), TopicLag>) -> Option<String> {
    let mut gaps = Vec::new();
    let mut undated = lags.iter().filter(|(_, lag)| lag.lacks_ages);
    if let Some(((group, topic), _)) = undated.next() {
        gaps.push(format!(
            "seconds_behind may be too low in {} rows, such as {} in {topic}",
            1 + undated.count(),
            group.escape_debug()
        ));
    }
    let brokers = now.brokers.values();
    let unreported: f64 = brokers
        .map(|series| sum(series, "klamm_share_groups_unreported"))
        .sum();
    if unreported > 0.0 {
        gaps.push(format!("{unreported} share groups have older figures, or none"));
    }
    (!gaps.is_empty()).then(|| format!("{}: `klamm group lag` reads for longer", gaps.join("; ")))
}

/// The table of brokers. Those that do not respond come first, then those with the worst problems.
fn brokers(before: &Scrape, now: &Scrape, seconds: f64) -> Table {
    let mut table = Table::new(&[
        "broker",
        "state",
        "records_in_per_s",
        "mb_in_per_s",
        "mb_out_per_s",
        "requests_per_s",
        "connections",
        "cpu_percent",
        "memory_mb",
        "partitions_out_of_service",
    ]);
    for name in now.unreachable.keys() {
        let mut row = [const { Value::Null }; 10];
        (row[0], row[1]) = (json!(name), json!("no answer"));
        table.row(row);
    }
    let mut responding: Vec<_> = now.brokers.iter().collect();
    responding.sort_by_key(|(name, _)| now.problems.state_of(name));
    for (name, series) in responding {
        // A broker that has just appeared has no rate yet.
        let earlier = before.brokers.get(name).unwrap_or(series);
        let rate = |metric: &str| (sum(series, metric) - sum(earlier, metric)).max(0.0) / seconds;
        table.row([
            json!(name),
            json!(now.problems.state_of(name).1),
            rounded(rate("klamm_produced_records_total")),
            rounded(rate("klamm_produced_bytes_total") / 1e6),
            rounded(rate("klamm_fetched_bytes_total") / 1e6),
            rounded(rate("klamm_request_seconds_count")),
            rounded(sum(series, "klamm_connections")),
            rounded(rate("process_cpu_seconds_total") * 100.0),
            rounded(sum(series, "process_resident_memory_bytes") / 1e6),
            rounded(sum(series, "klamm_partitions_out_of_service")),
        ]);
    }
    table
}

/// One of the tables that show only their first rows.
struct RankedList {
    name: &'static str,
    rows: usize,
    /// Counts the rows that a broker has no series for.
    left_out_metric: Option<&'static str>,
}

impl RankedList {
    /// How many of its rows are not shown, if any.
    fn describe_cut(&self, now: &Scrape, shown: usize) -> Option<String> {
        let left_out = |metric: &str| now.brokers.values().any(|series| sum(series, metric) > 0.0);
        match (
            self.rows.saturating_sub(shown),
            self.left_out_metric.is_some_and(left_out),
        ) {
            (0, false) => None,
            (0, true) => Some(format!("{} without series", self.name)),
            (cut, false) => Some(format!("{cut} rows of {}", self.name)),
            (cut, true) => Some(format!("{cut} rows of {} and those without series", self.name)),
        }
    }
}

/// A client id, summed over all brokers.
#[derive(Default)]
struct Client {
    requests: f64,
    bytes_in: f64,
    bytes_out: f64,
    connections: f64,
}

/// A topic, summed over all brokers.
#[derive(Default)]
struct Topic {
    records: f64,
    bytes_in: f64,
    bytes_out: f64,
    log_bytes: f64,
}

/// A group's lag in a topic.
#[derive(Default)]
struct TopicLag {
    records: f64,
    /// `None` while the broker does not know the age of the records.
    seconds: Option<f64>,
    cause: Option<String>,
    lacks_partitions: bool,
    /// Whether `seconds` leaves out partitions whose records are counted.
    lacks_ages: bool,
}

/// The sum over all labels.
fn sum(series: &Series, metric: &str) -> f64 {
    let from = (metric.to_owned(), Labels::new());
    let of_metric = series.range(from..).take_while(|((name, _), _)| name == metric);
    of_metric.map(|(_, value)| value).sum()
}

/// Small values get one decimal, so that columns can be compared.
fn rounded(value: f64) -> Value {
    if value >= 100.0 || value.fract() == 0.0 {
        json!(value.round() as i64)
    } else {
        json!((value * 10.0).round() / 10.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_has_the_state_of_its_own_problems_and_not_of_those_that_it_only_reports() {
        for (name, nodes, expected) in [
            ("KlammBrokerGone", json!([1]), "brokers missing"),
            ("KlammClockAhead", json!([1]), "problem"),
            ("KlammLogDirFull", json!([2]), "ok"),
            ("KlammConsumersBehind", json!([1]), "ok"),
            ("KlammRecordsMissed", json!([]), "ok"),
        ] {
            let mut problems = ClusterProblems::default();
            problems.add_list(
                "http://a:1",
                Some(json!({"node": 1, "problems": [{"name": name, "nodes": nodes}]})),
            );
            assert_eq!(problems.state_of("a:1").1, expected, "{name}");
        }
    }

    #[test]
    fn one_broker_of_three_is_no_complete_look() {
        let unseen_with = |list: Option<Value>| {
            let mut now = Scrape {
                at: Instant::now(),
                brokers: [("a:1".to_owned(), parse("klamm_brokers 3\n"))].into(),
                unreachable: BTreeMap::new(),
                problems: ClusterProblems::default(),
            };
            now.problems.add_list("http://a:1", list);
            let mut unseen = Unseen::default();
            now.add_unseen(&mut unseen);
            (
                now.problems.state_of("a:1").1,
                unseen.check().unwrap_err().in_words(),
            )
        };
        let nodes = json!([{"id": 1}, {"id": 2, "error": "refused"}, {"id": 3, "error": "refused"}]);
        assert_eq!(
            unseen_with(Some(json!({"node": 1, "nodes": nodes, "problems": []}))),
            ("ok", "not seen: broker 2, broker 3: refused".to_owned())
        );
        assert!(
            unseen_with(Some(json!({"problems": []})))
                .1
                .contains("2 of 3 brokers")
        );
        let (state, message) = unseen_with(None);
        assert!(
            state == "not seen" && message.contains("no list of problems"),
            "{message}"
        );
    }

    #[test]
    fn a_lag_that_lacks_ages_or_share_groups_is_named() {
        let mut now = Scrape {
            at: Instant::now(),
            brokers: BTreeMap::new(),
            unreachable: BTreeMap::new(),
            problems: ClusterProblems::default(),
        };
        assert_eq!(describe_lag_gaps(&now, &BTreeMap::new()), None);
        now.brokers
            .insert("a".to_owned(), parse("klamm_share_groups_unreported 7\n"));
        let lag = TopicLag {
            lacks_ages: true,
            ..TopicLag::default()
        };
        let lags = [(("billing".to_owned(), "orders".to_owned()), lag)];
        let gaps = describe_lag_gaps(&now, &lags.into()).unwrap();
        assert!(
            gaps.contains("billing in orders") && gaps.contains("7 share groups"),
            "{gaps}"
        );
    }

    #[test]
    fn errors_say_what_may_help() {
        let unauthorized = WebError::Status(StatusCode::UNAUTHORIZED);
        assert!(explain_error("http://a:1", &unauthorized).contains("--user NAME:PASSWORD"));
        for (url, error, advice) in [
            ("http://a:1", "invalid HTTP version parsed", "--admin https://a:1"),
            (
                "https://a:1",
                "invalid peer certificate: UnknownIssuer",
                "SSL_CERT_FILE",
            ),
            ("http://a:1", "Connection refused", "klamm.admin.listeners"),
        ] {
            let message = explain_error(url, &WebError::Unavailable(error.to_owned()));
            assert!(message.contains(advice), "{message}");
        }
    }

    #[test]
    fn metrics_are_read_as_they_are_written() {
        let text = "# HELP a Words.\na 1\nb{x=\"1\",y=\"a\\\"b}\\\\\\n\"} 2.5\n\nwhatever\n";
        let series = parse(text);
        let labels = [("x", "1"), ("y", "a\"b}\\\n")];
        let labels = labels.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let expected = [
            (("a".to_owned(), Labels::new()), 1.0),
            (("b".to_owned(), labels.into()), 2.5),
        ];
        assert_eq!(series, expected.into());
    }
}
