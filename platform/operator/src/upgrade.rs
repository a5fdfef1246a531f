//! Changes that bring the objects of earlier releases into the present form. Each is planned once.

use serde_json::json;

use crate::grants::{INHERITED, InheritedGrants};
use crate::object::{Kind, Object};
use crate::plan::{ObservedState, Plan};
use crate::secret_references::{SecretReferences, is_copy_of};
use crate::secrets::{SecretGenerator, encoded};

/// Release 0.5.0 needed no grants. This lists the Secrets of which it has made `copies`, for each connector that it has
/// seen as it is now.
pub(crate) fn list_inherited_grants(
    plan: &mut Plan,
    observed: &ObservedState,
    home: &Object,
    copies: &Object,
) {
    let references = SecretReferences::of_connectors(home);
    let files = || {
        copies.json["data"]
            .as_object()
            .into_iter()
            .flat_map(|data| data.keys())
    };
    let mut inherited = InheritedGrants::default();
    for connector in observed.of(Kind::Connector) {
        let is_seen = connector.json["status"]["observedGeneration"] == connector.generation();
        for secret in references.secrets(&connector.json["spec"]["config"]) {
            if is_seen && files().any(|file| is_copy_of(file, &secret.name)) {
                inherited.insert(connector, secret.name);
            }
        }
    }
    plan.annotate(&home.id, copies, INHERITED, Some(inherited.to_annotation()));
}

/// Release 0.5.0 has given the operator's own password to Prometheus. So when Prometheus gets one of its own, the
/// operator's is replaced too. `names` are the two files in the Secret `login`.
pub(crate) fn separate_passwords(
    plan: &mut Plan,
    kafka: &Object,
    login: &Object,
    names: [&str; 2],
    generator: &mut dyn SecretGenerator,
) {
    let data = serde_json::Map::from_iter(
        names.map(|name| (name.to_owned(), json!(encoded(&generator.password())))),
    );
    plan.patch(&kafka.id, login, json!({ "data": data }));
}
