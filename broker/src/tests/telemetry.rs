//! What clients report about themselves: subscriptions, reports, and their limits.

use std::sync::Arc;

use klamm_protocol::messages::api_versions::ApiVersionsRequest;
use klamm_protocol::messages::get_telemetry_subscriptions::{
    GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse,
};
use klamm_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use klamm_protocol::messages::list_config_resources::ListConfigResourcesRequest;
use klamm_protocol::messages::push_telemetry::PushTelemetryRequest;
use klamm_protocol::record::Compression;
use klamm_protocol::{ErrorCode, Str, Uuid};
use klamm_security::Identity;

use super::{Harness, expect_response};
use crate::ConnectionId;
use crate::base::limits::REPORTING_CLIENTS_MAX;
use crate::job::report::tests::report;
use crate::telemetry::Report;

const METRICS: i8 = 16;
const MINUTE_MS: u64 = 60_000;

fn subscribe(
    harness: &mut Harness,
    name: &'static str,
    settings: &[(&'static str, Option<&'static str>)],
) -> ErrorCode {
    let configs = settings.iter().map(|(name, value)| AlterableConfig {
        name: (*name).into(),
        config_operation: i8::from(value.is_none()),
        value: value.map(Str::from),
    });
    let resource = AlterConfigsResource {
        resource_type: METRICS,
        resource_name: name.into(),
        configs: configs.collect(),
    };
    let request = IncrementalAlterConfigsRequest {
        resources: vec![resource],
        validate_only: false,
    };
    expect_response!(IncrementalAlterConfigs, harness.call(1, &request)).responses[0].error_code
}

/// A client on a connection of its own.
struct Client {
    connection: ConnectionId,
    id: &'static str,
    instance: Uuid,
    subscription: i32,
}

impl Client {
    fn new(harness: &mut Harness, number: u64, id: &'static str) -> Client {
        let connection = ConnectionId(100 + number);
        harness.connect_as(connection, Identity::anonymous());
        Client {
            connection,
            id,
            instance: Uuid::ZERO,
            subscription: 0,
        }
    }

    fn call(&mut self, harness: &mut Harness) -> GetTelemetrySubscriptionsResponse {
        let request = GetTelemetrySubscriptionsRequest {
            client_instance_id: self.instance,
        };
        let sequence = harness.send_as(self.connection, self.id, 0, &request);
        let response = expect_response!(
            GetTelemetrySubscriptions,
            harness.take_response(sequence).unwrap()
        );
        if response.error_code.is_none() {
            (self.instance, self.subscription) = (response.client_instance_id, response.subscription_id);
        }
        response
    }

    fn push(&self, harness: &mut Harness, change: impl FnOnce(&mut PushTelemetryRequest)) -> ErrorCode {
        let mut request = PushTelemetryRequest {
            client_instance_id: self.instance,
            subscription_id: self.subscription,
            terminating: false,
            compression_type: Compression::Zstd.id() as i8,
            metrics: Compression::Zstd.compress(&report()).into(),
        };
        change(&mut request);
        let sequence = harness.send_as(self.connection, self.id, 0, &request);
        expect_response!(PushTelemetry, harness.take_response(sequence).unwrap()).error_code
    }
}

/// Clients with values, and how many are left out.
fn shown(harness: &Harness) -> (usize, usize) {
    let mut snapshot = crate::control_plane::metrics::MetricsSnapshot::default();
    while harness.state_machines.node.collect_metrics(&mut snapshot) {}
    let is_whole = |report: &Arc<Report>| report.samples.len() == 2;
    assert!(snapshot.reports.iter().all(is_whole));
    (snapshot.reports.len(), snapshot.reports_left_out)
}

#[test]
fn telemetry_is_offered_only_while_a_subscription_exists() {
    let mut harness = Harness::new(&[]);
    let offered = |harness: &mut Harness| {
        let apis = expect_response!(ApiVersions, harness.call(0, &ApiVersionsRequest::default())).api_keys;
        apis.iter().filter(|api| matches!(api.api_key, 71 | 72)).count()
    };
    assert_eq!(offered(&mut harness), 0);
    subscribe(&mut harness, "all", &[("metrics", Some("*"))]);
    assert_eq!(offered(&mut harness), 2);
    subscribe(&mut harness, "all", &[("metrics", None)]);
    assert_eq!(offered(&mut harness), 0);
}

#[test]
fn a_client_is_asked_for_what_all_subscriptions_that_match_it_say() {
    let mut harness = Harness::new(&[]);
    let mut app = Client::new(&mut harness, 1, "app-1");
    let nothing = app.call(&mut harness);
    assert_eq!(nothing.push_interval_ms, 300_000);
    assert!(nothing.requested_metrics.is_empty() && !app.instance.is_zero());
    let of_apps = [
        ("metrics", Some("b,a")),
        ("match", Some("client_id=app-.*")),
        ("interval.ms", Some("60000")),
    ];
    assert_eq!(subscribe(&mut harness, "apps", &of_apps), ErrorCode::NONE);
    assert_eq!(
        subscribe(&mut harness, "all", &[("metrics", Some("a,c"))]),
        ErrorCode::NONE
    );
    // The subscriptions have changed, so it may ask again at once.
    let wanted = app.call(&mut harness);
    assert_eq!(wanted.push_interval_ms, 60_000);
    assert_eq!(wanted.requested_metrics, ["a", "b", "c"]);
    let mut other = Client::new(&mut harness, 2, "other");
    assert_eq!(other.call(&mut harness).requested_metrics, ["a", "c"]);
    subscribe(&mut harness, "all", &[("metrics", Some("*"))]);
    assert_eq!(app.call(&mut harness).requested_metrics, ["*"]);
    let listed = expect_response!(
        ListConfigResources,
        harness.call(0, &ListConfigResourcesRequest::default())
    );
    let names: Vec<_> = listed
        .config_resources
        .iter()
        .map(|one| &*one.resource_name)
        .collect();
    assert_eq!(names, ["all", "apps"]);
    // A subscription without settings does not exist.
    subscribe(&mut harness, "all", &[("metrics", None)]);
    let listed = expect_response!(
        ListConfigResources,
        harness.call(0, &ListConfigResourcesRequest::default())
    );
    assert_eq!(listed.config_resources.len(), 1);
    for wrong in [("interval.ms", "7"), ("match", "client_id=("), ("colour", "blue")] {
        assert_ne!(
            subscribe(&mut harness, "wrong", &[(wrong.0, Some(wrong.1))]),
            ErrorCode::NONE,
            "{wrong:?}"
        );
    }
}

#[test]
fn a_report_is_shown_until_its_client_goes_or_falls_silent() {
    let mut harness = Harness::new(&[]);
    subscribe(
        &mut harness,
        "all",
        &[("metrics", Some("*")), ("interval.ms", Some("60000"))],
    );
    let mut client = Client::new(&mut harness, 1, "app");
    client.call(&mut harness);
    assert_eq!(client.push(&mut harness, |_| {}), ErrorCode::NONE);
    assert_eq!(shown(&harness), (1, 0));
    harness.pass_ms(4 * MINUTE_MS);
    assert_eq!(shown(&harness), (0, 0));
    assert_eq!(client.push(&mut harness, |_| {}), ErrorCode::NONE);
    // On another connection it is still the same client.
    let moved = Client {
        connection: ConnectionId(200),
        ..client
    };
    harness.connect(moved.connection);
    assert_eq!(moved.push(&mut harness, |_| {}), ErrorCode::NONE);
    assert_eq!(shown(&harness), (1, 0));
    harness.event(crate::Event::Disconnected(client.connection));
    assert_eq!(shown(&harness), (1, 0));
    harness.event(crate::Event::Disconnected(moved.connection));
    assert_eq!(shown(&harness), (0, 0));
}

#[test]
fn an_early_oversized_or_broken_report_gets_kafkas_error() {
    let mut harness = Harness::new(&[("telemetry.max.bytes", "1000")]);
    subscribe(
        &mut harness,
        "all",
        &[("metrics", Some("*")), ("interval.ms", Some("60000"))],
    );
    let mut client = Client::new(&mut harness, 1, "app");
    client.call(&mut harness);
    assert_eq!(
        client.call(&mut harness).error_code,
        ErrorCode::THROTTLING_QUOTA_EXCEEDED
    );
    assert_eq!(client.push(&mut harness, |_| {}), ErrorCode::NONE);
    assert_eq!(
        client.push(&mut harness, |_| {}),
        ErrorCode::THROTTLING_QUOTA_EXCEEDED
    );
    type Change = fn(&mut PushTelemetryRequest);
    let cases: [(Change, ErrorCode); 6] = [
        (
            |push| push.client_instance_id = Uuid::ZERO,
            ErrorCode::INVALID_REQUEST,
        ),
        (
            |push| push.compression_type = 9,
            ErrorCode::UNSUPPORTED_COMPRESSION_TYPE,
        ),
        (
            |push| push.metrics = vec![0; 1001].into(),
            ErrorCode::TELEMETRY_TOO_LARGE,
        ),
        (
            |push| push.metrics = Compression::Zstd.compress(&[0; 1001]).into(),
            ErrorCode::TELEMETRY_TOO_LARGE,
        ),
        (
            |push| push.metrics = vec![1; 10].into(),
            ErrorCode::INVALID_RECORD,
        ),
        (
            |push| push.subscription_id += 1,
            ErrorCode::UNKNOWN_SUBSCRIPTION_ID,
        ),
    ];
    for (change, code) in cases {
        harness.pass_ms(MINUTE_MS);
        assert_eq!(client.push(&mut harness, change), code);
    }
    // The error reported that its subscription is outdated, so the client may request a new one at once.
    assert_eq!(client.call(&mut harness).error_code, ErrorCode::NONE);
    assert_eq!(
        client.push(&mut harness, |push| push.terminating = true),
        ErrorCode::NONE
    );
    harness.pass_ms(MINUTE_MS);
    assert_eq!(client.push(&mut harness, |_| {}), ErrorCode::INVALID_REQUEST);
}

#[test]
fn reports_beyond_the_client_limit_are_dropped_until_a_client_leaves() {
    let mut harness = Harness::new(&[]);
    subscribe(&mut harness, "all", &[("metrics", Some("*"))]);
    let clients: Vec<Client> = (0..=REPORTING_CLIENTS_MAX as u64)
        .map(|number| {
            let mut client = Client::new(&mut harness, number, "app");
            client.call(&mut harness);
            assert_eq!(client.push(&mut harness, |_| {}), ErrorCode::NONE);
            client
        })
        .collect();
    assert_eq!(shown(&harness), (REPORTING_CLIENTS_MAX, 1));
    harness.event(crate::Event::Disconnected(clients[0].connection));
    harness.pass_ms(5 * MINUTE_MS);
    assert_eq!(
        clients[REPORTING_CLIENTS_MAX].push(&mut harness, |_| {}),
        ErrorCode::NONE
    );
    assert_eq!(shown(&harness), (REPORTING_CLIENTS_MAX, 0));
}
