//! The objects that the API server has reported, by cluster. They are kept as text, which takes far less
//! memory than parsed JSON.

use std::collections::BTreeMap;

use klamm_protocol::CollectMap;

use super::ClusterKey;
use crate::object::{Kind, Object, ObjectId};

/// The objects that belong to a cluster.
#[derive(Default)]
pub(crate) struct ObjectCache {
    clusters: BTreeMap<ClusterKey, BTreeMap<ObjectId, Box<str>>>,
    homes: BTreeMap<ObjectId, ClusterKey>,
}

impl ObjectCache {
    /// Stores an object. Returns the affected clusters: two if its label now names another cluster.
    pub(crate) fn upsert(&mut self, object: &Object) -> Vec<ClusterKey> {
        let (id, text) = (&object.id, Box::<str>::from(object.json.to_string()));
        let known = self.homes.get(id).and_then(|key| self.clusters.get(key)?.get(id));
        if known == Some(&text) {
            return Vec::new();
        }
        let mut changed = Vec::from_iter(self.forget(id));
        if let Some(cluster) = object.cluster() {
            let key = (id.namespace.clone(), cluster);
            self.clusters
                .entry(key.clone())
                .or_default()
                .insert(id.clone(), text);
            self.homes.insert(id.clone(), key.clone());
            changed.push(key);
        }
        changed.dedup();
        changed
    }

    /// Removes an object, and returns its cluster.
    pub(crate) fn forget(&mut self, id: &ObjectId) -> Option<ClusterKey> {
        let key = self.homes.remove(id)?;
        let objects = self.clusters.get_mut(&key)?;
        objects.remove(id);
        if objects.is_empty() {
            self.clusters.remove(&key);
        }
        Some(key)
    }

    /// The objects of a kind.
    pub(crate) fn ids(&self, kind: Kind) -> Vec<ObjectId> {
        self.homes.keys().filter(|id| id.kind == kind).cloned().collect()
    }

    /// Whether a cluster has any object.
    pub(crate) fn has(&self, key: &ClusterKey) -> bool {
        self.clusters.contains_key(key)
    }

    /// The objects of a cluster.
    pub(crate) fn of(&self, key: &ClusterKey) -> BTreeMap<ObjectId, Object> {
        let own = self.clusters.get(key).into_iter().flatten();
        let own = own.filter_map(|(id, text)| Object::new(id.kind, serde_json::from_str(text).ok()?));
        own.map(|object| (object.id.clone(), object)).collect_map()
    }
}
