//! The volumes that a pool's `storage` gives each of its brokers. With the type `jbod`, each is a log directory.

use serde::Deserialize;
use serde_json::Value;

use crate::object::{bytes_of, parse};

/// Where the first volume lies in a pod. It also has the metadata log.
pub(crate) const DATA: &str = "/var/lib/kafka/data";

/// One volume of a broker.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct DataVolume {
    r#type: String,
    id: Option<i64>,
    /// The size of its claim; `None` for an ephemeral volume.
    pub size: Option<String>,
    /// The limit of an ephemeral volume.
    pub size_limit: Option<String>,
    pub class: Option<String>,
    pub delete_claim: bool,
    kraft_metadata: Option<String>,
}

impl DataVolume {
    /// A volume that has a claim.
    pub(crate) fn claimed(id: i64, size: &str, delete_claim: bool) -> DataVolume {
        DataVolume {
            id: Some(id),
            size: Some(size.to_owned()),
            delete_claim,
            ..DataVolume::default()
        }
    }

    /// The number in its name.
    pub(crate) fn id(&self) -> i64 {
        self.id.unwrap_or(0)
    }

    /// Its name in a pod, with which the names of its claims begin.
    pub(crate) fn name(&self) -> String {
        format!("data-{}", self.id())
    }

    /// Whether it is declared as the volume of the metadata log.
    pub(crate) fn asks_for_metadata(&self) -> bool {
        self.kraft_metadata.is_some()
    }

    fn checked(mut self) -> Result<DataVolume, String> {
        self.class = self.class.filter(|class| !class.is_empty());
        match self.r#type.as_str() {
            _ if self.id() < 0 => return Err("the id of a volume cannot be negative".to_owned()),
            "ephemeral" => self.size = None,
            "persistent-claim" => {
                let size = self.size.as_ref().ok_or("its storage has no size")?;
                bytes_of(size).ok_or_else(|| format!("{size} is not a size like 10Gi"))?;
            }
            other => return Err(format!("storage of type {other} is not supported")),
        }
        Ok(self)
    }
}

/// Reads a `storage`, which has at least one volume. The first is that of the metadata log: as with Strimzi, the one
/// with `kraftMetadata`, or else with the lowest id.
///
/// # Errors
/// An invalid volume, or volumes that one StatefulSet cannot have together.
pub(crate) fn read(storage: &Value) -> Result<Vec<DataVolume>, String> {
    let listed = storage["volumes"].as_array().filter(|listed| !listed.is_empty());
    let listed = listed.map_or(std::slice::from_ref(storage), Vec::as_slice);
    let volumes = listed
        .iter()
        .map(|volume| parse::<DataVolume>("storage", volume)?.checked());
    let mut volumes = volumes.collect::<Result<Vec<_>, _>>()?;
    volumes.sort_by_key(DataVolume::id);
    for [one, next] in volumes.array_windows() {
        let problem = if one.id.is_none() || next.id.is_none() || one.id == next.id {
            "each needs an id of its own"
        } else if one.r#type != next.r#type || one.delete_claim != next.delete_claim {
            "all need the same type and the same deleteClaim"
        } else {
            continue;
        };
        return Err(format!("storage.volumes: {problem}"));
    }
    if volumes.iter().filter(|volume| volume.asks_for_metadata()).count() > 1 {
        return Err("storage.volumes: only one can have kraftMetadata".to_owned());
    }
    volumes.sort_by_key(|volume| !volume.asks_for_metadata());
    Ok(volumes)
}

/// Where each of a broker's volumes lies in its pod.
pub(crate) fn paths(volumes: &[DataVolume]) -> Vec<String> {
    let others = volumes
        .iter()
        .skip(1)
        .map(|volume| format!("{DATA}-{}", volume.id()));
    [DATA.to_owned()].into_iter().chain(others).collect()
}
