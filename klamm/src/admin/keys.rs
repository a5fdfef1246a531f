//! The keys of the broker's listeners, of the HTTP ports and of outgoing connections, in health and metrics.

use klamm_monitoring::health::{Findings, Problem};
use std::fmt;

use klamm_broker::server::BrokerMetrics;
use klamm_security::tls::KeyStatus;
use klamm_support::key_watcher::outgoing_refusals;

use super::metrics::MetricWriter;

const DAY_MS: i64 = 86_400_000;

/// A short-lived certificate is due in this last part of its lifetime. Tools such as cert-manager renew it when a third is left.
const LIFETIME_PARTS: i64 = 4;

/// The keys of all ports. A part that runs alone has no figures of a broker.
fn statuses(figures: Option<&BrokerMetrics>) -> Vec<KeyStatus> {
    let of_broker = figures.iter().flat_map(|figures| &figures.snapshot.keys);
    of_broker.cloned().chain(klamm_http::key_statuses()).collect()
}

pub(super) fn report_problems(
    figures: Option<&BrokerMetrics>,
    with_names: bool,
    now_ms: i64,
    found: &mut Findings,
) {
    let ends = |problem: Problem, ends_ms: Option<i64>, lifetime_ms: i64| match ends_ms? - now_ms {
        ..0 => Some("has expired".to_owned()),
        left_ms if left_ms < problem.limit_ms().min(lifetime_ms / LIFETIME_PARTS) => {
            Some(format!("ends in {} days", left_ms / DAY_MS))
        }
        _ => None,
    };
    let reason = |refusals: &[String]| {
        if with_names {
            refusals.join("; ")
        } else {
            "the log says why".to_owned()
        }
    };
    for status in statuses(figures) {
        let listener = &status.listener;
        if let Some(ends) = ends(Problem::CertificateEnds, status.ends_ms, status.lifetime_ms) {
            found.add_about(
                Problem::CertificateEnds,
                listener,
                format!("The certificate of the listener {listener} {ends}."),
            );
        }
        if !status.refusals.is_empty() {
            let reason = reason(&status.refusals);
            let what =
                format!("The listener {listener} has refused its new key store or trust store: {reason}.");
            found.add_about(Problem::CertificateRefused, listener, what);
        }
        if let Some(ends) = ends(
            Problem::AuthorityEnds,
            status.authority_ends_ms,
            status.authority_lifetime_ms,
        ) {
            let what =
                format!("The certificate of an authority that the listener {listener} depends on {ends}.");
            found.add_about(Problem::AuthorityEnds, listener, what);
        }
    }
    let outgoing = outgoing_refusals();
    if !outgoing.is_empty() {
        let reason = reason(&outgoing);
        let what = format!("Outgoing connections have refused their new key store or trust store: {reason}.");
        found.add(Problem::CertificateRefused, what);
    }
}

pub(super) fn write_metrics(figures: Option<&BrokerMetrics>, out: &mut MetricWriter<'_>) -> fmt::Result {
    let seconds = |ms: i64| ms as f64 / 1000.0;
    let statuses = statuses(figures);
    let labelled = statuses
        .iter()
        .map(|status| ([("listener", status.listener.as_str())], status));
    let ends = (labelled.clone()).filter_map(|(labels, status)| Some((labels, seconds(status.ends_ms?))));
    let help = "Expiry of a listener's certificate, in seconds since 1970.";
    out.gauges("klamm_certificate_end_timestamp_seconds", help, ends)?;
    let ends =
        (labelled.clone()).filter_map(|(labels, status)| Some((labels, seconds(status.authority_ends_ms?))));
    let help = "First expiry of an authority that a listener depends on, in seconds since 1970.";
    out.gauges("klamm_authority_end_timestamp_seconds", help, ends)?;
    let refused = labelled.map(|(labels, status)| (labels, i64::from(!status.refusals.is_empty())));
    let outgoing = (!outgoing_refusals().is_empty()).then_some(([("listener", "outgoing connections")], 1));
    let refused = refused.chain(outgoing);
    let help = "1 while a listener, or any outgoing connection, refuses its new key store or trust store.";
    out.gauges("klamm_certificate_refused", help, refused)
}
