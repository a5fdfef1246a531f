//! Features: switches with a level that is the same in the whole cluster (KIP-584).

use klamm_consensus::MetadataImage;
use klamm_protocol::Str;

use super::values::Values;

/// The setting with the levels of a new cluster.
pub(super) const FIRST_LEVELS: &str = "klamm.features";

/// The features epoch that clients get before any level has changed. They ignore a list with a lower epoch than they
/// have seen, and release a28ee64c sent them this one.
pub(crate) const FIRST_EPOCH: i64 = 6;

/// A feature that this broker knows.
pub(crate) struct Feature {
    /// Kafka's name for it.
    pub name: &'static str,
    /// The lowest level that this broker can run at.
    pub min: i16,
    /// The highest level.
    pub max: i16,
    /// The level while the metadata has no record of the feature. It must never change, or an upgrade would change the
    /// level of existing clusters.
    pub unrecorded: i16,
    /// What the level does.
    pub effect: FeatureEffect,
}

/// What the level of a feature does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FeatureEffect {
    /// It switches something on and off.
    Switch,
    /// It names a format of Kafka's, for the tools that read it. A new cluster does not record it.
    Label,
    /// Nothing: the feature is on at any level, so a downgrade is refused.
    AlwaysOn,
}

const fn feature(name: &'static str, min: i16, max: i16, unrecorded: i16, effect: FeatureEffect) -> Feature {
    Feature {
        name,
        min,
        max,
        unrecorded,
        effect,
    }
}

/// Groups of the consumer protocol (KIP-848), from level 1 on.
pub(crate) const GROUP_VERSION: Feature = feature("group.version", 0, 1, 1, FeatureEffect::Switch);

/// The format of Kafka's metadata, from Kafka 3.3 to 4.4. Tools derive a broker's release from it. Only cordoned log
/// directories depend on it.
pub(crate) const METADATA_VERSION: Feature = feature("metadata.version", 7, 33, 33, FeatureEffect::Label);

/// Share groups (KIP-932), from level 1 on; from level 2 on with dead letters (KIP-1191).
pub(crate) const SHARE_VERSION: Feature = feature("share.version", 0, 2, 2, FeatureEffect::Switch);

/// Streams groups (KIP-1071), from level 1 on.
pub(crate) const STREAMS_VERSION: Feature = feature("streams.version", 0, 1, 1, FeatureEffect::Switch);

/// All features, by name.
pub(crate) const FEATURES: &[Feature] = &[
    // KIP-966.
    feature(
        "eligible.leader.replicas.version",
        0,
        1,
        1,
        FeatureEffect::AlwaysOn,
    ),
    GROUP_VERSION,
    // Voters can be added and removed (KIP-853).
    feature("kraft.version", 0, 1, 1, FeatureEffect::AlwaysOn),
    METADATA_VERSION,
    SHARE_VERSION,
    STREAMS_VERSION,
    // Clients read it. From level 2 on, they give each transaction its own epoch (KIP-890).
    feature("transaction.version", 0, 2, 2, FeatureEffect::Switch),
];

impl Feature {
    pub(crate) fn named(name: &str) -> Option<&'static Feature> {
        FEATURES.iter().find(|feature| feature.name == name)
    }

    pub(crate) fn level(&self, image: &MetadataImage) -> i16 {
        image.features.get(self.name).copied().unwrap_or(self.unrecorded)
    }
}

/// The levels that a new cluster records. Features that switch nothing are left out unless `klamm.features` names them:
/// a broker that does not know a recorded feature cannot join.
///
/// # Errors
/// What is wrong with `klamm.features`.
pub(crate) fn first_levels(values: &Values) -> Result<Vec<(Str, i16)>, String> {
    let switches = FEATURES
        .iter()
        .filter(|feature| feature.effect == FeatureEffect::Switch);
    let mut levels: Vec<_> = switches
        .map(|feature| (Str::from(feature.name), feature.max))
        .collect();
    for entry in values.list(FIRST_LEVELS) {
        let (name, level) = entry.split_once('=').unwrap_or((&entry, ""));
        let Some(Feature { name, min, max, .. }) = Feature::named(name.trim()) else {
            let names: Vec<_> = FEATURES.iter().map(|feature| feature.name).collect();
            return Err(format!("{name} is no feature; there are {}", names.join(", ")));
        };
        let level = level.trim().parse().ok();
        let level = level.filter(|level| (*min..=*max).contains(level));
        let level = level.ok_or_else(|| format!("write {name}=LEVEL, with a level from {min} to {max}"))?;
        levels.retain(|(other, _)| **other != **name);
        levels.push((Str::from(*name), level));
    }
    Ok(levels)
}
