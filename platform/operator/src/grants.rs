//! Which Secrets a `KafkaConnector` may read: those that name it in the annotation [`GRANT`].
//!
//! The same annotation of a `Kafka` with ACLs names the connectors that may run in its brokers.
//!
//! A connector that has got a Secret before grants were needed *inherits* that one, until it is granted or the
//! `KafkaConnector` is deleted. These are listed once, on the Secret with the copies, where a connector's author cannot add any.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use crate::object::{Kind, Object, ObjectId};
use crate::plan::ObservedState;

/// The annotation of a Secret with the names of the connectors that may read it, separated by commas, or `*` for all.
pub(crate) const GRANT: &str = "klamm/connectors";

/// The annotation with the [`InheritedGrants`], in JSON.
pub(crate) const INHERITED: &str = "klamm/inherited-grants";

/// The names of Secrets, by the uid of the `KafkaConnector` that has inherited them.
#[derive(Default)]
pub(crate) struct InheritedGrants(BTreeMap<String, BTreeSet<String>>);

/// Whether the annotation of a Secret or a `Kafka` names a connector.
pub(crate) fn is_granted(object: &Object, connector: &str) -> bool {
    let mut names = object.annotation(GRANT).unwrap_or_default().split(',');
    names.any(|name| name.trim() == connector || name.trim() == "*")
}

/// Says that a Secret is not granted, and how to grant it.
pub(crate) fn advice(secret: &Object, connector: &Object) -> String {
    format!(
        "{} is not granted to this connector: add {} to the Secret's annotation {GRANT}",
        secret.id, connector.id.name
    )
}

impl InheritedGrants {
    /// The list on the Secret with the `copies`; `None` until `upgrade` has written it.
    pub(crate) fn read(copies: &Object) -> Option<InheritedGrants> {
        let listed = serde_json::from_str(copies.annotation(INHERITED)?);
        Some(InheritedGrants(listed.unwrap_or_default()))
    }

    pub(crate) fn insert(&mut self, connector: &Object, secret: String) {
        self.0
            .entry(uid(connector).to_owned())
            .or_default()
            .insert(secret);
    }

    /// Whether a connector has inherited a Secret.
    pub(crate) fn contains(&self, connector: &Object, secret: &Object) -> bool {
        self.0
            .get(uid(connector))
            .is_some_and(|names| names.contains(&secret.id.name))
    }

    /// Forgets the Secrets that have been granted since, so that such a grant can be taken back.
    pub(crate) fn remove_granted(&mut self, observed: &ObservedState) {
        for connector in observed.of(Kind::Connector) {
            let has_grant = |name: &str| {
                let secret =
                    observed
                        .objects
                        .get(&ObjectId::new(Kind::Secret, &connector.id.namespace, name));
                secret.is_some_and(|secret| is_granted(secret, &connector.id.name))
            };
            if let Some(names) = self.0.get_mut(uid(connector)) {
                names.retain(|name| !has_grant(name));
            }
        }
    }

    /// The value of the annotation [`INHERITED`].
    pub(crate) fn to_annotation(&self) -> String {
        json!(self.0).to_string()
    }
}

fn uid(object: &Object) -> &str {
    object.text("/metadata/uid").unwrap_or_default()
}
