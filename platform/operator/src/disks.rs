//! The claims of the brokers' disks. They outlive a deleted cluster, so they carry what must stay with the data: the
//! pool and the node id in their name, and in annotations the voters and the first id of the pool.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimSpec, VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::object::{Kind, Object, bytes_of};
use crate::plan::ObservedState;
use crate::volumes::DataVolume;

/// The annotation with the first node id of a disk's pool.
pub(crate) const FIRST_ID: &str = "klamm/first-id";

/// The annotation with the id of the volume that has the metadata log, if a broker has several.
pub(crate) const METADATA_VOLUME: &str = "klamm/metadata-volume";

/// A claim with the name `data-VOLUME-CLUSTER-POOL-NODE`.
pub(crate) struct Disk<'a> {
    pub claim: &'a Object,
    pub volume: i64,
    pub pool: &'a str,
    pub node: i32,
}

/// The disks of a cluster.
pub(crate) fn of<'a>(observed: &'a ObservedState, cluster: &str) -> Vec<Disk<'a>> {
    let read = |claim: &'a Object| {
        let (volume, pod) = claim.id.name.strip_prefix("data-")?.split_once('-')?;
        let (pool, node) = pod.strip_prefix(cluster)?.strip_prefix('-')?.rsplit_once('-')?;
        Some(Disk {
            claim,
            volume: volume.parse().ok()?,
            pool,
            node: node.parse().ok()?,
        })
    };
    let staying = observed.of(Kind::Claim).filter(|claim| !claim.is_leaving());
    staying.filter_map(read).collect()
}

/// Gives a pool the `volumes` that its StatefulSet has: with others, its brokers would restart without their data.
/// Returns the refusal, if the two differ.
pub(crate) fn keep(volumes: &mut Vec<DataVolume>, running: &Object) -> Option<&'static str> {
    let claims = running.json["spec"]["volumeClaimTemplates"]
        .as_array()
        .into_iter()
        .flatten();
    let delete_claim = volumes[0].delete_claim;
    let existing = Vec::from_iter(claims.filter_map(|claim| {
        let id = claim["metadata"]["name"]
            .as_str()?
            .strip_prefix("data-")?
            .parse()
            .ok()?;
        Some(DataVolume::claimed(
            id,
            claim["spec"]["resources"]["requests"]["storage"].as_str()?,
            delete_claim,
        ))
    }));
    let claimed = |volumes: &[DataVolume]| {
        BTreeSet::from_iter(
            volumes
                .iter()
                .filter(|volume| volume.size.is_some())
                .map(DataVolume::id),
        )
    };
    if claimed(volumes) == claimed(&existing) {
        put_first(volumes, existing.first().map(DataVolume::id));
        return None;
    }
    match existing.is_empty() {
        true => volumes.iter_mut().for_each(|volume| volume.size = None),
        false => *volumes = existing,
    }
    Some(
        "the type and the id of its storage cannot change, nor the number of its volumes: declare a new KafkaNodePool",
    )
}

/// Orders the `volumes` of a pool without a StatefulSet so that the metadata log stays on the `disks` that it has left.
///
/// # Errors
/// If the brokers would start with only some of their disks.
pub(crate) fn resume<'a>(
    volumes: &mut [DataVolume],
    disks: impl Iterator<Item = &'a Disk<'a>>,
) -> Result<(), String> {
    let mut first = None;
    for disk in disks {
        let marked = disk
            .claim
            .annotation(METADATA_VOLUME)
            .and_then(|id| id.parse().ok());
        match (disk.declared(volumes), marked) {
            (None, Some(_)) => {
                return Err(format!(
                    "the claim {} has data: declare its volume again, or delete it",
                    disk.claim.id.name
                ));
            }
            (None, None) => {}
            (Some(_), Some(_)) => first = marked,
            (Some(_), None) => first = first.or(Some(disk.volume)),
        }
    }
    put_first(volumes, first);
    Ok(())
}

fn put_first(volumes: &mut [DataVolume], id: Option<i64>) {
    volumes.sort_by_key(|volume| {
        (
            Some(volume.id()) != id,
            !volume.asks_for_metadata() || id.is_some(),
            volume.id(),
        )
    });
}

/// A claim for a disk of this size.
pub(crate) fn claim(
    metadata: ObjectMeta,
    size: &str,
    mut spec: PersistentVolumeClaimSpec,
) -> PersistentVolumeClaim {
    spec.resources = Some(VolumeResourceRequirements {
        requests: Some([("storage".to_owned(), Quantity(size.to_owned()))].into()),
        limits: None,
    });
    PersistentVolumeClaim {
        metadata,
        spec: Some(spec),
        status: None,
    }
}

impl Disk<'_> {
    /// Its volume among those of its pool.
    pub(crate) fn declared<'v>(&self, volumes: &'v [DataVolume]) -> Option<&'v DataVolume> {
        volumes.iter().find(|volume| volume.id() == self.volume)
    }

    /// How the disk differs from what its pool declares, if the operator can do no more about it.
    pub(crate) fn mismatch(&self, volume: &DataVolume) -> Option<String> {
        let name = &self.claim.id.name;
        let declared = volume.size.as_deref()?;
        let requested = self.claim.text("/spec/resources/requests/storage")?;
        if bytes_of(requested) > bytes_of(declared) {
            return Some(format!(
                "the claim {name} has {requested}, and cannot shrink to {declared}"
            ));
        }
        if let (Some(class), Some(declared)) = (self.claim.text("/spec/storageClassName"), &volume.class)
            && class != declared
        {
            return Some(format!(
                "the claim {name} has the class {class}, and cannot change to {declared}"
            ));
        }
        let capacity = self.claim.text("/status/capacity/storage")?;
        (bytes_of(capacity)? < bytes_of(requested)?).then(|| {
            format!("the volume of the claim {name} has {capacity}, and has not grown to {requested} yet")
        })
    }

    /// The change of the claim, if it is smaller than its pool declares.
    pub(crate) fn grown(&self, volume: &DataVolume) -> Option<Object> {
        let existing = self
            .claim
            .text("/spec/resources/requests/storage")
            .and_then(bytes_of);
        let size = volume.size.as_ref().filter(|size| existing < bytes_of(size))?;
        let metadata = ObjectMeta {
            name: Some(self.claim.id.name.clone()),
            namespace: Some(self.claim.id.namespace.clone()),
            ..ObjectMeta::default()
        };
        Object::of(
            Kind::Claim,
            &claim(metadata, size, PersistentVolumeClaimSpec::default()),
        )
    }
}
