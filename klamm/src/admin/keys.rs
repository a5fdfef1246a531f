//! The keys of the broker's listeners, of the HTTP ports and of outgoing connections, in health and metrics.

use std::fmt;

use klamm_broker::server::BrokerMetrics;
use klamm_security::tls::KeyStatus;
use klamm_support::key_watcher::outgoing_refusals;

use super::metrics::MetricWriter;

/// How long before its expiry a certificate should be renewed.
const RENEWAL_MS: i64 = 14 * DAY_MS;
const DAY_MS: i64 = 86_400_000;

const REFUSAL_ADVICE: &str =
    "Correct the file or the setting. Until then, the last good store stays in use, if there was one.";

/// The keys of all ports. A part that runs alone has no figures of a broker.
fn statuses(figures: Option<&BrokerMetrics>) -> Vec<KeyStatus> {
    let of_broker = figures.iter().flat_map(|figures| &figures.snapshot.keys);
    of_broker.cloned().chain(klamm_http::key_statuses()).collect()
}

/// When the certificate of each port expires, in milliseconds since 1970.
fn expiry_times(figures: Option<&BrokerMetrics>) -> Vec<(String, i64)> {
    let of_broker = figures.iter().flat_map(|figures| &figures.certificates);
    let of_http = klamm_http::key_statuses().into_iter();
    let of_http = of_http.filter_map(|status| Some((status.listener, status.ends_ms?)));
    of_broker.cloned().chain(of_http).collect()
}

/// Passes each problem's name, description and advice to `report`.
pub(super) fn report_problems(
    figures: &BrokerMetrics,
    report: &mut dyn FnMut(&'static str, String, &'static str),
) {
    let ends = |ends_ms: i64| match ends_ms - figures.now_ms {
        ..0 => Some("has expired".to_owned()),
        left_ms @ 0..RENEWAL_MS => Some(format!("ends in {} days", left_ms / DAY_MS)),
        _ => None,
    };
    for (listener, ends_ms) in expiry_times(Some(figures)) {
        if let Some(ends) = ends(ends_ms) {
            report(
                "KlammCertificateEnds",
                format!("The certificate of the listener {listener} {ends}."),
                "Put a new one in its file: the broker takes it up without a restart.",
            );
        }
    }
    let reason = |refusals: &[String]| match figures.snapshot.lacks_names {
        true => "the log says why".to_owned(),
        false => refusals.join("; "),
    };
    let outgoing = outgoing_refusals();
    if !outgoing.is_empty() {
        let reason = reason(&outgoing);
        report(
            "KlammCertificateRefused",
            format!("Outgoing connections have refused their new key store or trust store: {reason}."),
            REFUSAL_ADVICE,
        );
    }
    for status in statuses(Some(figures)) {
        let listener = &status.listener;
        if !status.refusals.is_empty() {
            let reason = reason(&status.refusals);
            report(
                "KlammCertificateRefused",
                format!("The listener {listener} has refused its new key store or trust store: {reason}."),
                REFUSAL_ADVICE,
            );
        }
        if let Some(ends) = status.authority_ends_ms.and_then(ends) {
            report(
                "KlammAuthorityEnds",
                format!("The certificate of an authority that the listener {listener} depends on {ends}."),
                "Renew it in the trust store, or in the chain of the key store: docs/operate/security.md#change-the-ca.",
            );
        }
    }
}

pub(super) fn write_metrics(figures: Option<&BrokerMetrics>, out: &mut MetricWriter<'_>) -> fmt::Result {
    let seconds = |ms: i64| ms as f64 / 1000.0;
    let (ends, statuses) = (expiry_times(figures), statuses(figures));
    let ends = ends
        .iter()
        .map(|(listener, ends_ms)| ([("listener", listener.as_str())], seconds(*ends_ms)));
    let help = "Expiry of a listener's certificate, in seconds since 1970.";
    out.gauges("klamm_certificate_end_timestamp_seconds", help, ends)?;
    let labelled = statuses
        .iter()
        .map(|status| ([("listener", status.listener.as_str())], status));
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
