//! `KafkaConnect`: pods that run `klamm connect`, for any Kafka. Names and labels are those of Strimzi.
//!
//! The operator writes the `client_settings` into one file. The workers restart when that file changes. The module `connectors` manages their
//! connectors.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::{Container, EnvVar, Service, ServiceSpec, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use klamm_http::Listener;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::object::{
    CLUSTER, Kind, Labels, MANAGED_BY, OPERATOR, Object, ObjectId, PAUSED, as_texts, labels, parse,
};
use crate::plan::{Context, ObservedState, Plan};
use crate::pods::{self, PodGroup};
use crate::secrets::secret;
use crate::status::Readiness;
use crate::templates::{Resource, Template, service_port};
use crate::{client_settings, connector_secrets, handover, health, http_ports, names, policies, refusals};

const PORT: u16 = 8083;

/// The annotation without which `KafkaConnector`s are not applied to a `KafkaConnect`.
pub(crate) const USES_CONNECTORS: &str = "strimzi.io/use-connector-resources";

/// A worker's group and topics: the setting, its field in `v1`, and the suffix of its default.
const STORAGE: [(&str, &str, &str); 4] = [
    ("group.id", "groupId", ""),
    ("config.storage.topic", "configStorageTopic", "-configs"),
    ("offset.storage.topic", "offsetStorageTopic", "-offsets"),
    ("status.storage.topic", "statusStorageTopic", "-status"),
];

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    replicas: Option<u16>,
    bootstrap_servers: String,
    #[serde(default)]
    config: BTreeMap<String, Value>,
    #[serde(default)]
    external_configuration: External,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct External {
    env: Vec<EnvVar>,
    volumes: Vec<Volume>,
}

/// The REST interface of a `KafkaConnect`, or of the workers inside the brokers of a `Kafka`.
pub(crate) fn rest_api(home: &Object) -> Listener {
    let (name, namespace) = (&home.id.name, &home.id.namespace);
    match home.id.kind {
        Kind::Connect => Listener {
            tls: false,
            host: format!("{name}-connect-api.{namespace}.svc"),
            port: PORT,
        },
        _ => Listener {
            host: format!("{name}.{namespace}.svc"),
            ..http_ports::CONNECT.listener(home)
        },
    }
}

/// Variables for the workers in brokers. With the defaults, they would join the group of a `KafkaConnect`.
///
/// A cluster that runs without these variables gets none, because its connectors and offsets are in the default topics.
pub(crate) fn variables_of_brokers(observed: &ObservedState) -> Vec<EnvVar> {
    let has_group = |set: &Object| {
        let variables = set.json["spec"]["template"]["spec"]["containers"][0]["env"].as_array();
        variables.is_some_and(|all| all.iter().any(|each| each["name"] == "CONNECT_GROUP_ID"))
    };
    if !observed
        .of(Kind::StatefulSet)
        .all(|set| set.belongs_to_bridge() || has_group(set))
    {
        return Vec::new();
    }
    Vec::from(STORAGE.map(|(setting, _, suffix)| variable(setting, &format!("klamm-connect{suffix}"))))
}

/// A setting of a worker as a variable.
fn variable(setting: &str, value: &str) -> EnvVar {
    let name = setting.replace('_', "__").replace('-', "___").replace('.', "_");
    EnvVar {
        name: format!("CONNECT_{}", name.to_uppercase()),
        value: Some(value.to_owned()),
        value_from: None,
    }
}

/// Plans the objects and the status of a `KafkaConnect`.
pub(crate) fn plan(
    plan: &mut Plan,
    context: &Context,
    observed: &ObservedState,
    connect: &Object,
    image: &str,
) {
    if handover::holds_connect(observed) {
        let advice = format!(
            "Strimzi has run these workers. To hand them over, set the annotation {} to switch, and delete their StrimziPodSet",
            handover::REQUESTED_STAGE
        );
        return plan.leave(observed, connect, "LeftToStrimzi", &advice);
    }
    let name = format!("{}-connect", connect.id.name);
    let running = observed
        .objects
        .get(&ObjectId::new(Kind::StatefulSet, &connect.id.namespace, &name));
    let more = json!({
        "url": rest_api(connect).to_string(),
        "replicas": running.and_then(|pods| pods.json["spec"]["replicas"].as_i64()).unwrap_or(0),
        "labelSelector": format!("{CLUSTER}={},strimzi.io/name={name}", connect.id.name),
    });
    let workers = || {
        names::check_stateful_set(&name)?;
        Ok(ConnectWorkers {
            context,
            connect,
            spec: connect.spec()?,
            template: Template::read(&[&connect.json["spec"]["template"]])?,
            name: name.clone(),
            image,
        })
    };
    let ready = match refusals::refusal(observed, connect) {
        _ if connect.is_marked(PAUSED) => Ok(Readiness::Paused),
        Some(refusal) => Err(refusal),
        None => workers().and_then(|workers: ConnectWorkers| workers.plan(plan, observed)),
    };
    plan.tell(observed, connect, ready.unwrap_or_else(Readiness::No), &[], more);
}

struct ConnectWorkers<'a> {
    context: &'a Context,
    connect: &'a Object,
    spec: Spec,
    template: Template,
    /// The name of the StatefulSet.
    name: String,
    image: &'a str,
}

impl ConnectWorkers<'_> {
    fn plan(&self, plan: &mut Plan, observed: &ObservedState) -> Result<Readiness, String> {
        let (owner_id, metadata) = (&self.connect.id, self.metadata(&self.name));
        let id = |kind, name: &str| ObjectId::new(kind, &owner_id.namespace, name);
        let texts = [(
            "client.properties",
            pods::as_properties(&client_settings::of(self.connect, observed)?),
        )];
        let client = id(Kind::Secret, &format!("{}-client", self.name));
        // A refused template must not leave the pods with the login of the same edit.
        self.pods(&client, "")?;
        let is_written = secret(self.metadata(&client.name), texts)
            .is_some_and(|file| plan.want(observed, owner_id, file));
        let Some(client) = observed.objects.get(&client).filter(|_| is_written) else {
            return Ok(Readiness::Soon(
                "the settings of the workers are being written".to_owned(),
            ));
        };
        let headless = self.service(&self.name, &self.template.brokers_service, Some("None"));
        let api = self.service(
            &format!("{}-api", self.name),
            &self.template.bootstrap_service,
            None,
        );
        let budget = pods::budget(metadata.clone(), self.selector(), &self.template);
        let mut made = vec![
            (Kind::Service, json!(headless)),
            (Kind::Service, json!(api)),
            (Kind::Budget, json!(budget)),
            (Kind::StatefulSet, json!(self.pods(&client.id, client.version())?)),
        ];
        // The REST interface has no login, and shows the passwords of connectors.
        if self.connect.annotation(USES_CONNECTORS) == Some("true") {
            made.push((
                Kind::NetworkPolicy,
                json!(policies::closed(metadata, self.selector(), PORT)),
            ));
        }
        let (mut desired, mut is_applied) = (BTreeSet::new(), true);
        for object in made
            .into_iter()
            .filter_map(|(kind, json)| Object::new(kind, json))
        {
            desired.insert(object.id.clone());
            is_applied &= plan.apply_or_adopt(observed, owner_id, object);
        }
        observed.remove_others(plan, self.connect, &[Kind::NetworkPolicy], &desired);
        let own = id(Kind::StatefulSet, &self.name);
        let reason = health::rollout_reason(self.context, observed, &own, is_applied);
        Ok(reason.map_or(Readiness::Yes, Readiness::Soon))
    }

    fn selector(&self) -> Labels {
        labels(&[(CLUSTER, &self.connect.id.name), ("strimzi.io/name", &self.name)])
    }

    fn labels(&self) -> Labels {
        let mut all = self.selector();
        all.extend(labels(&[
            (MANAGED_BY, OPERATOR),
            ("strimzi.io/kind", "KafkaConnect"),
            ("app.kubernetes.io/name", "kafka-connect"),
            ("app.kubernetes.io/instance", &self.connect.id.name),
        ]));
        all
    }

    fn metadata(&self, name: &str) -> ObjectMeta {
        self.connect.child(name, self.labels())
    }

    fn service(&self, name: &str, template: &Resource, cluster_ip: Option<&str>) -> Service {
        let spec = ServiceSpec {
            selector: Some(self.selector()),
            ports: Some(vec![service_port("rest-api", PORT)]),
            cluster_ip: cluster_ip.map(str::to_owned),
            ..ServiceSpec::default()
        };
        template.service(self.metadata(name), spec)
    }

    fn variables(&self) -> Vec<EnvVar> {
        let mut settings = as_texts(&self.spec.config);
        for (setting, field, suffix) in STORAGE {
            let value = settings
                .entry(setting.to_owned())
                .or_insert(format!("connect-cluster{suffix}"));
            if let Some(given) = self.connect.json["spec"][field].as_str() {
                given.clone_into(value);
            }
        }
        let host = format!("$(POD_NAME).{}.{}.svc", self.name, self.connect.id.namespace);
        settings.insert("rest.advertised.host.name".to_owned(), host);
        let mut variables = vec![
            pods::field("POD_NAME", "metadata.name"),
            client_settings::shared_login(),
        ];
        variables.extend(settings.iter().map(|(setting, value)| variable(setting, value)));
        variables.extend(self.spec.external_configuration.env.iter().cloned());
        variables
    }

    fn pods(&self, client: &ObjectId, version: &str) -> Result<StatefulSet, String> {
        let mut volumes = vec![pods::secret_volume("klamm-client", client.name.clone())];
        let mut mounts = vec![pods::mount("klamm-client", "/etc/klamm/client")];
        for volume in &self.spec.external_configuration.volumes {
            let name = &volume.name;
            mounts.push(pods::mount(
                name,
                &format!("/opt/kafka/external-configuration/{name}"),
            ));
            volumes.push(volume.clone());
        }
        let requested = &self.connect.json["spec"];
        let container = Container {
            name: "connect".to_owned(),
            image: Some(self.image.to_owned()),
            command: Some(vec![
                "/usr/bin/klamm".to_owned(),
                "connect".to_owned(),
                format!("--bootstrap={}", self.spec.bootstrap_servers),
                format!("--listen=http://:{PORT}"),
                "--command-config=/etc/klamm/client/client.properties".to_owned(),
            ]),
            env: Some(self.variables()),
            ports: Some(vec![pods::port("rest-api", PORT)]),
            readiness_probe: Some(pods::probe(
                "rest-api",
                "/health",
                3,
                &requested["readinessProbe"],
            )?),
            resources: Some(parse("resources", &requested["resources"])?),
            volume_mounts: Some(mounts),
            ..Container::default()
        };
        let pods = PodGroup {
            context: self.context,
            template: &self.template,
            labels: pods::of_component(self.labels(), "kafka-connect"),
            peers: self.selector(),
            // The Secret's version: a checksum would leak information about the password to users that may read pods.
            settings: version,
            container,
            volumes,
        };
        let spec = StatefulSetSpec {
            service_name: Some(self.name.clone()),
            // Strimzi's default.
            replicas: Some(self.spec.replicas.unwrap_or(3).into()),
            selector: pods::selecting(self.selector()),
            ..StatefulSetSpec::default()
        };
        let mut made = pods.stateful_set(self.metadata(&self.name), spec)?;
        if let Some(spec) = &mut made.spec {
            connector_secrets::add(self.connect, &mut spec.template);
        }
        Ok(made)
    }
}
