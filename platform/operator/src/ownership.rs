//! What a `KafkaTopic` or a `KafkaUser` declares or has declared. The operator removes nothing else from a cluster.
//!
//! Each setting, ACL, quota and password has a name here, and an annotation of the object lists these names. It is not
//! a field of the status, because Strimzi's CRDs would drop that.
//!
//! Invariant: a name is in the annotation before the operator sets it in the cluster, and until it is gone from there.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use serde_json::json;

use crate::object::{FINALIZER, Object, ObjectId};
use crate::plan::Plan;

/// The annotation with the names, as a list in JSON.
const DECLARED: &str = "klamm/declared";

/// The names of settings, ACLs, quotas or passwords.
pub(crate) type DeclaredNames = BTreeSet<String>;

/// The list in an annotation; `None` if the object has none.
pub(crate) fn read_list<T: DeserializeOwned + Ord>(object: &Object, annotation: &str) -> Option<BTreeSet<T>> {
    serde_json::from_str(object.annotation(annotation)?).ok()
}

/// Whether an object has been served without a list: by Strimzi, or by release 0.4.0. Both kept the cluster exactly as
/// the object declared it, so everything that is there now has been declared. An object that `kubectl replace` has
/// stripped of its annotations counts too, or an ACL that the replacement has dropped would stay.
pub(crate) fn is_inherited(object: &Object) -> bool {
    let has_status = object.text("/status/topicId").or(object.text("/status/username"));
    read_list::<String>(object, DECLARED).is_none()
        && (has_status.is_some() || object.finalizers().contains(&FINALIZER))
}

/// Those of the `existing` names that an object declares or has declared.
pub(crate) fn owned(object: &Object, existing: DeclaredNames) -> DeclaredNames {
    match is_inherited(object) {
        true => existing,
        false => &existing & &read_list(object, DECLARED).unwrap_or_default(),
    }
}

impl Plan {
    /// Lists the `declared` and the [`owned`] names in an object. Returns whether the declared ones may be set already.
    /// Until then, the object must not get its finalizer either: it would count as inherited.
    pub(crate) fn claim(&mut self, object: &Object, declared: &DeclaredNames, owned: &DeclaredNames) -> bool {
        let listed: Option<DeclaredNames> = read_list(object, DECLARED);
        let names = declared | owned;
        if listed.as_ref() != Some(&names) {
            self.annotate(&object.id, object, DECLARED, Some(json!(names).to_string()));
        }
        is_inherited(object) || listed.is_some_and(|listed| declared.is_subset(&listed))
    }

    /// Empties the list of an object that no longer stands for anything in the cluster.
    pub(crate) fn disown(&mut self, object: &Object) {
        let empty = json!([]).to_string();
        if object.annotation(DECLARED) != Some(&empty) {
            self.annotate(&object.id, object, DECLARED, Some(empty));
        }
    }

    /// Sets an annotation, or with `None` removes it.
    pub(crate) fn annotate(
        &mut self,
        owner_id: &ObjectId,
        object: &Object,
        name: &str,
        value: Option<String>,
    ) {
        self.patch(
            owner_id,
            object,
            json!({ "metadata": { "annotations": { name: value } } }),
        );
    }
}
