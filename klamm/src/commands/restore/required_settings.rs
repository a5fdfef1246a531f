//! The settings that a cluster's metadata needs. A backup has no settings file, so they are easily left out after a restore.

use klamm_broker::config::{BrokerConfig, SecurityProtocol};
use klamm_consensus::MetadataImage;
use klamm_consensus::record::TopicCreated;

pub(super) const URL: &str = "klamm.storage.url";

/// The bucket in a node's own settings.
pub(super) fn own_url(config: &BrokerConfig) -> Option<&str> {
    let url = config.values.find(URL).0;
    url.filter(|url| !url.is_empty())
}

/// The features of the metadata that need a setting.
pub(crate) struct RequiredSettings {
    pub needs_authorizer: bool,
    pub has_users: bool,
    /// Some records are only in the bucket.
    pub has_tiers: bool,
}

impl RequiredSettings {
    /// A sentence for each required setting that is missing.
    pub(crate) fn unmet(&self, config: &BrokerConfig) -> Vec<&'static str> {
        let mut protocols = config.listeners.iter().map(|listener| listener.protocol);
        let has_sasl =
            protocols.any(|one| matches!(one, SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslSsl));
        let all = [
            (
                config.security.exposes(self.needs_authorizer),
                "ACLs protect the cluster, but authorizer.class.name is not set: the node starts only with it, or with \
                 klamm.acls.ignore=true",
            ),
            (
                self.has_users && !has_sasl,
                "the cluster has SCRAM users, but none of this broker's listeners asks for a SASL login",
            ),
            (
                self.has_tiers && own_url(config).is_none(),
                "the cluster has tiered records, but klamm.storage.url is not set: this broker cannot read them",
            ),
        ];
        let unmet = all
            .into_iter()
            .filter(|(is_unmet, _)| *is_unmet && config.cluster.is_broker);
        unmet.map(|(_, sentence)| sentence).collect()
    }
}

/// Logs the settings that a starting node lacks.
pub(crate) fn warn_of_missing_settings(config: &BrokerConfig, image: &MetadataImage) {
    let required = RequiredSettings {
        needs_authorizer: image.security.needs_authorizer(),
        has_users: image.security.scram_users().next().is_some(),
        has_tiers: image.tiers.iter().any(|(_, tier)| !tier.pointer.is_empty()),
    };
    for sentence in required.unmet(config) {
        tracing::warn!("{sentence}");
    }
}

/// The value of a topic's own setting in a backup.
pub(super) fn own_setting<'a>(topic: &'a TopicCreated, name: &str) -> Option<&'a str> {
    let found = topic.configs.iter().find(|config| config.name == name)?;
    found.value.as_deref().map(str::trim)
}
