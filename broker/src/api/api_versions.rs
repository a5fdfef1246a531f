//! ApiVersions (key 18): the APIs and versions that this broker serves. The API table in `codec`
//! decides, except that clients' telemetry is offered only while a subscription exists.

use klamm_consensus::MetadataImage;
use klamm_protocol::messages::api_versions::{
    ApiVersion, ApiVersionsRequest, ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
};
use klamm_protocol::{ErrorCode, Str};

use crate::codec::nodes::{BETWEEN_NODES, FOR_TOOLS};
use crate::codec::{SERVED, SupportedApi};
use crate::config::Values;
use crate::config::features::{FEATURES, FIRST_EPOCH, first_levels};

const API_VERSIONS: i16 = 18;

/// GetTelemetrySubscriptions and PushTelemetry (KIP-714). Kafka offers them only with a plugin that takes the reports.
/// librdkafka logs a line and starts more work whenever a broker offers them.
const TELEMETRY: [i16; 2] = [71, 72];

/// APIs from this key on are Klamm's own. ApiVersions lists them only to Klamm's own client: kafka-python 3.0
/// fails on unknown keys.
const OWN_SINCE: i16 = 20_000;

/// The name that `klamm_client` gives itself.
const OWN_CLIENT: &str = "klamm";

/// Features and the levels that a new cluster begins with, unless its settings name others.
pub fn first_features() -> Vec<(Str, i16)> {
    first_levels(&Values::default()).expect("no setting names a level")
}

/// Java clients before Kafka 3.9 fail on a feature with minimum level 0 (KAFKA-17011). They do not use version 4.
const MIN_0_SINCE: i16 = 4;

/// The response to a version of ApiVersions that this broker does not know: version 0 with the known versions of
/// ApiVersions (KIP-511).
pub(crate) fn unsupported() -> ApiVersionsResponse {
    let mut response = refused(ErrorCode::UNSUPPORTED_VERSION);
    response.api_keys = table(SERVED).filter(|api| api.api_key == API_VERSIONS).collect();
    response
}

/// The response of this node. `for_nodes`: the request came to a controller's listener.
pub(crate) fn respond(
    request: &ApiVersionsRequest,
    version: i16,
    image: &MetadataImage,
    node_id: i32,
    for_nodes: bool,
) -> ApiVersionsResponse {
    if version >= 3
        && !(is_software_name(&request.client_software_name)
            && is_software_name(&request.client_software_version))
    {
        return refused(ErrorCode::INVALID_REQUEST);
    }
    match (&request.cluster_id, request.node_id) {
        (None, -1) => {}
        // A client has to name the cluster and node it expects completely, or not at all.
        (None, _) | (Some(_), -1) => return refused(ErrorCode::INVALID_REQUEST),
        (Some(cluster_id), node) if *cluster_id == image.cluster_id && node == node_id => {}
        // The client has reached another cluster and has to start from its bootstrap servers (KIP-1242).
        _ => return refused(ErrorCode::REBOOTSTRAP_REQUIRED),
    }
    let supported = FEATURES
        .iter()
        .filter(|feature| version >= MIN_0_SINCE || feature.min > 0);
    let finalized = FEATURES.iter().filter_map(|feature| {
        let level = feature.level(image);
        (level > 0).then(|| FinalizedFeatureKey {
            name: Str::from(feature.name),
            max_version_level: level,
            min_version_level: level,
        })
    });
    ApiVersionsResponse {
        api_keys: match for_nodes {
            true => {
                let for_tools = SERVED.iter().filter(|row| FOR_TOOLS.contains(&row.name));
                table(for_tools.chain(BETWEEN_NODES)).collect()
            }
            false => table(SERVED)
                .filter(|api| api.api_key < OWN_SINCE || *request.client_software_name == *OWN_CLIENT)
                .filter(|api| !TELEMETRY.contains(&api.api_key) || image.client_metrics().next().is_some())
                .collect(),
        },
        supported_features: supported
            .map(|feature| SupportedFeatureKey {
                name: Str::from(feature.name),
                min_version: feature.min,
                max_version: feature.max,
            })
            .collect(),
        finalized_features_epoch: FIRST_EPOCH + image.features_epoch,
        finalized_features: finalized.collect(),
        ..ApiVersionsResponse::default()
    }
}

pub(crate) fn refused(error_code: ErrorCode) -> ApiVersionsResponse {
    ApiVersionsResponse {
        error_code,
        ..ApiVersionsResponse::default()
    }
}

fn table(rows: impl IntoIterator<Item = &'static SupportedApi>) -> impl Iterator<Item = ApiVersion> {
    rows.into_iter().map(|row| ApiVersion {
        api_key: row.key,
        min_version: row.min,
        max_version: row.max,
    })
}

/// Letters, digits, `-` and `.`; the first and last character is a letter or digit (Kafka:
/// `ApiVersionsRequest`).
pub(crate) fn is_software_name(name: &str) -> bool {
    let alphanumeric = |byte: Option<&u8>| byte.is_some_and(u8::is_ascii_alphanumeric);
    let bytes = name.as_bytes();
    alphanumeric(bytes.first())
        && alphanumeric(bytes.last())
        && bytes
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.'))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn request(name: &'static str) -> ApiVersionsRequest {
        ApiVersionsRequest {
            client_software_name: name.into(),
            client_software_version: "1.0".into(),
            ..ApiVersionsRequest::default()
        }
    }

    #[allow(clippy::field_reassign_with_default, reason = "not all fields are public")]
    fn image() -> MetadataImage {
        let mut image = MetadataImage::default();
        image.cluster_id = "c".into();
        let levels = [("transaction.version", 1), ("share.version", 0)];
        image.features = Arc::new(levels.map(|(name, level)| (Str::from(name), level)).into());
        image
    }

    fn ask(request: &ApiVersionsRequest, version: i16) -> ApiVersionsResponse {
        respond(request, version, &image(), 1, false)
    }

    #[test]
    fn every_served_api_is_listed_with_its_version_range() {
        let listed = |client| {
            let response = ask(&request(client), 3);
            assert_eq!(response.error_code, ErrorCode::NONE);
            let listed = response.api_keys.into_iter();
            listed
                .map(|api| (api.api_key, api.min_version, api.max_version))
                .collect::<Vec<_>>()
        };
        let mut served: Vec<_> = SERVED.iter().map(|row| (row.key, row.min, row.max)).collect();
        served.retain(|(key, ..)| !TELEMETRY.contains(key));
        assert_eq!(listed("klamm"), served);
        served.retain(|(key, ..)| *key < OWN_SINCE);
        assert_eq!(listed("kcat"), served);
    }

    #[test]
    fn an_unknown_version_gets_unsupported_version_and_only_the_range_of_api_versions() {
        let response = unsupported();
        assert_eq!(response.error_code, ErrorCode::UNSUPPORTED_VERSION);
        let listed: Vec<_> = response
            .api_keys
            .iter()
            .map(|api| (api.api_key, api.min_version, api.max_version))
            .collect();
        assert_eq!(listed, [(18, 0, 5)]);
    }

    #[test]
    fn a_malformed_software_name_is_an_invalid_request_from_version_3_on() {
        for name in ["", "-kcat", "kcat.", "k cat", "k_cat", "é"] {
            assert_eq!(
                ask(&request(name), 3).error_code,
                ErrorCode::INVALID_REQUEST,
                "{name:?}"
            );
            assert_eq!(ask(&request(name), 2).error_code, ErrorCode::NONE, "{name:?}");
        }
    }

    /// The response of Kafka 4.4.0.
    #[test]
    fn version_5_checks_the_cluster_and_node_that_the_client_expects() {
        use ErrorCode as E;
        let code = |cluster: Option<&'static str>, node_id| {
            let request = ApiVersionsRequest {
                cluster_id: cluster.map(Into::into),
                node_id,
                ..request("kcat")
            };
            let response = ask(&request, 5);
            assert_eq!(response.api_keys.is_empty(), response.error_code != E::NONE);
            response.error_code
        };
        assert_eq!(code(None, -1), E::NONE);
        assert_eq!(code(Some("c"), 1), E::NONE);
        for (cluster, node) in [(Some("d"), 1), (Some("c"), 2), (Some("c"), -2), (Some(""), 1)] {
            assert_eq!(code(cluster, node), E::REBOOTSTRAP_REQUIRED, "{cluster:?} {node}");
        }
        for (cluster, node) in [(None, 1), (None, -2), (Some("c"), -1), (Some("d"), -1)] {
            assert_eq!(code(cluster, node), E::INVALID_REQUEST, "{cluster:?} {node}");
        }
    }

    #[test]
    fn features_are_listed_unless_they_are_recorded_as_off() {
        let response = ask(&request("kcat"), 4);
        let listed: Vec<_> = response
            .finalized_features
            .iter()
            .map(|feature| {
                (
                    &*feature.name,
                    feature.min_version_level,
                    feature.max_version_level,
                )
            })
            .collect();
        let expected = [
            ("eligible.leader.replicas.version", 1, 1),
            ("group.version", 1, 1),
            ("kraft.version", 1, 1),
            ("metadata.version", 33, 33),
            ("streams.version", 1, 1),
            ("transaction.version", 1, 1),
        ];
        assert_eq!(listed, expected);
        assert!(response.finalized_features_epoch >= 0);
        assert_eq!(response.supported_features.len(), FEATURES.len());
    }
}
