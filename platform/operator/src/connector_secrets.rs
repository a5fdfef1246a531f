//! The Secret through which Connect's workers get the values that `KafkaConnector`s take from other Secrets.
//!
//! Pods always mount it, and it exists only while a connector needs it. So a connector restarts no pod.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::PodTemplateSpec;
use serde_json::json;

use crate::grants::{self, INHERITED, InheritedGrants};
use crate::object::{CLUSTER, Kind, MANAGED_BY, OPERATOR, Object, ObjectId, labels};
use crate::plan::{ObservedState, Plan, Step};
use crate::secret_references::{SecretFiles, SecretReferences, is_copy_of};
use crate::secrets::secret;
use crate::status::Warning;
use crate::{pods, upgrade};

/// Where the Secret lies in a pod, and the variable that tells the worker.
const FOLDER: &str = "/etc/klamm/secrets";
const VARIABLE: &str = "CONNECT_SECRETS_DIRECTORY";

/// How the placeholder of a file in that folder begins.
const PLACEHOLDER_START: &str = "${mounted:";

/// The values for the connectors of one `KafkaConnect` or `Kafka`.
pub(crate) struct ConnectorSecrets<'a> {
    observed: &'a ObservedState,
    home: &'a Object,
    files: SecretFiles,
    inherited: InheritedGrants,
}

impl<'a> ConnectorSecrets<'a> {
    /// Begins without a value. `None` while the inherited grants are being written: they are found only once, before any
    /// connector is changed.
    pub(crate) fn new(
        plan: &mut Plan,
        observed: &'a ObservedState,
        home: &'a Object,
    ) -> Option<ConnectorSecrets<'a>> {
        let mut secrets = ConnectorSecrets {
            observed,
            home,
            files: SecretFiles::new(),
            inherited: InheritedGrants::default(),
        };
        if let Some(existing) = secrets.existing() {
            let Some(inherited) = InheritedGrants::read(existing) else {
                upgrade::list_inherited_grants(plan, observed, home, existing);
                return None;
            };
            secrets.inherited = inherited;
            secrets.inherited.remove_granted(observed);
        }
        Some(secrets)
    }

    /// The Secrets that a connector names, and whose annotation does not name the connector.
    fn without_grant(&self, connector: &Object) -> Vec<&'a Object> {
        let named = SecretReferences::of_connectors(self.home).secrets(&connector.json["spec"]["config"]);
        let named = BTreeSet::from_iter(named)
            .into_iter()
            .filter_map(|id| self.observed.objects.get(&id));
        named
            .filter(|secret| !grants::is_granted(secret, &connector.id.name))
            .collect()
    }

    /// A warning for each Secret that a connector has only inherited.
    pub(crate) fn warnings(&self, connector: &Object) -> Vec<Warning> {
        let inherited = self
            .without_grant(connector)
            .into_iter()
            .filter(|secret| self.inherited.contains(connector, secret));
        let warning = |secret| Warning {
            reason: "SecretNotGranted".to_owned(),
            message: format!(
                "{}. Until then, only this object keeps it, and not one that is created anew",
                grants::advice(secret, connector)
            ),
        };
        inherited.map(warning).collect()
    }

    /// The Secrets that a connector names and may not read.
    fn withheld(&self, connector: &Object) -> Vec<&'a Object> {
        let mut secrets = self.without_grant(connector);
        secrets.retain(|secret| !self.inherited.contains(connector, secret));
        secrets
    }

    /// Makes a connector's settings take their values from the Secret. Returns whether it has all of them already.
    ///
    /// # Errors
    /// The first setting whose value is missing, or may not be read.
    pub(crate) fn copy(
        &mut self,
        connector: &Object,
        config: &mut BTreeMap<String, String>,
    ) -> Result<bool, String> {
        if let Some((setting, _)) = config.iter().find(|(_, value)| value.contains(PLACEHOLDER_START)) {
            return Err(format!(
                "config: {setting}: only the operator names a mounted file: write ${{secrets:NAME:KEY}}"
            ));
        }
        let files = SecretReferences::of_connectors(self.home).copy(self.observed, config, placeholder)?;
        if let Some(secret) = self.withheld(connector).first() {
            return Err(grants::advice(secret, connector));
        }
        let is_written = |file: &String| self.existing().is_some_and(|own| own.secret(file).is_some());
        let is_complete = files.keys().all(is_written);
        self.files.extend(files);
        Ok(is_complete)
    }

    /// Plans the Secret. An old value stays for as long as a connector may have it in its settings, since that connector
    /// reads it again whenever a task starts. It goes when its grant is taken back.
    pub(crate) fn plan(mut self, plan: &mut Plan) {
        let (observed, home) = (self.observed, self.home);
        let existing = self.existing();
        let withheld = observed
            .of(Kind::Connector)
            .map(|each| (&each.id.name, self.withheld(each)));
        let withheld = BTreeMap::from_iter(withheld);
        let is_withheld = |connector: &String, file: &str| {
            let mut secrets = withheld.get(connector).into_iter().flatten();
            secrets.any(|secret| is_copy_of(file, &secret.id.name))
        };
        let is_in_use = |file: &str| match &observed.connectors {
            Some(connectors) => {
                let placeholder = placeholder(file);
                let entitled = connectors.iter().filter(|(name, _)| !is_withheld(name, file));
                let mut values = entitled.flat_map(|(_, connector)| connector.config.values());
                values.any(|value| value.contains(&placeholder))
            }
            // Connect is not asked while no connector is declared.
            None => observed.of(Kind::Connector).next().is_some(),
        };
        if let Some(existing) = existing {
            for (file, _) in existing.json["data"].as_object().into_iter().flatten() {
                if let Some(text) = existing.secret(file).filter(|_| is_in_use(file)) {
                    self.files.entry(file.clone()).or_insert(text);
                }
            }
            if self.files.is_empty() {
                plan.add(&home.id, Step::Delete(existing.id.clone()));
            }
        }
        let own = labels(&[
            (CLUSTER, &home.id.name),
            (MANAGED_BY, OPERATOR),
            ("strimzi.io/kind", home.id.kind.api().kind),
        ]);
        if !self.files.is_empty()
            && let Some(mut made) = secret(home.child(&secret_id(home).name, own), self.files)
        {
            made.json["metadata"]["annotations"] = json!({ INHERITED: self.inherited.to_annotation() });
            plan.want(observed, &home.id, made);
        }
    }

    fn existing(&self) -> Option<&'a Object> {
        let found = self.observed.objects.get(&secret_id(self.home));
        found.filter(|secret| secret.label(MANAGED_BY) == Some(OPERATOR))
    }
}

/// Gives the pods of a `KafkaConnect` or a `Kafka` the Secret.
pub(crate) fn add(home: &Object, pods: &mut PodTemplateSpec) {
    let mut volume = pods::secret_volume("klamm-secrets", secret_id(home).name);
    if let Some(source) = &mut volume.secret {
        source.optional = Some(true);
    }
    pods::attach(pods, volume, FOLDER, VARIABLE, FOLDER);
}

fn secret_id(home: &Object) -> ObjectId {
    let suffix = match home.id.kind {
        Kind::Connect => "klamm-connect-secrets",
        _ => "klamm-secrets",
    };
    ObjectId::new(
        Kind::Secret,
        &home.id.namespace,
        &format!("{}-{suffix}", home.id.name),
    )
}

/// How a worker names a file in its directory of secrets.
fn placeholder(file: &str) -> String {
    format!("{PLACEHOLDER_START}{file}}}")
}
