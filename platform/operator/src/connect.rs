//! `KafkaConnect`: pods that run `klamm connect`, for any Kafka. Names and labels are those of Strimzi.
//!
//! The operator copies certificates and the login from the Secrets that the object names into one file of
//! client settings. The workers restart when that file changes. The module `connectors` manages their
//! connectors.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::{Value, json};

use crate::declared::not_applied;
use crate::object::{CLUSTER, Id, Kind, MANAGED_BY, OPERATOR, Object, as_texts};
use crate::plan::{Plan, Sight};
use crate::secrets::secret;
use crate::status::{Ready, Warning};
use crate::{pods, policies};

const PORT: u16 = 8083;

/// The annotation without which `KafkaConnector`s are not applied to a `KafkaConnect`.
pub const USES_CONNECTORS: &str = "strimzi.io/use-connector-resources";

/// A worker's group and topics: the setting, its field in `v1`, and the suffix of its default.
const STORAGE: [(&str, &str, &str); 4] = [
    ("group.id", "groupId", ""),
    ("config.storage.topic", "configStorageTopic", "-configs"),
    ("offset.storage.topic", "offsetStorageTopic", "-offsets"),
    ("status.storage.topic", "statusStorageTopic", "-status"),
];

const NOT_APPLIED: &[(&str, &str)] = &[
    ("/spec/version", "version: the operator's image is the version"),
    ("/spec/image", "image: workers run the operator's image"),
    (
        "/spec/build",
        "build: connectors are built in, no plugin is loaded",
    ),
    (
        "/spec/plugins",
        "plugins: connectors are built in, no plugin is loaded",
    ),
    ("/spec/jvmOptions", "jvmOptions: there is no JVM"),
    ("/spec/jmxOptions", "jmxOptions: there is no JVM"),
    ("/spec/logging", "logging: logs are lines on standard error"),
    ("/spec/metricsConfig", "metricsConfig is not served"),
    ("/spec/rack", "rack is not served"),
    ("/spec/tracing", "tracing is not served"),
];

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    replicas: Option<u16>,
    bootstrap_servers: String,
    tls: Option<Tls>,
    authentication: Option<Authentication>,
    #[serde(default)]
    config: BTreeMap<String, Value>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Tls {
    #[serde(default)]
    trusted_certificates: Vec<Source>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Authentication {
    r#type: String,
    username: String,
    #[serde(alias = "certificateAndKey")]
    password_secret: Source,
}

/// A Secret, and the names of texts in it.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Source {
    secret_name: String,
    #[serde(alias = "pattern")]
    certificate: String,
    key: String,
    password: String,
}

/// The names of the Secrets that a `KafkaConnect` takes certificates and its login from.
pub fn given_secrets(connect: &Object) -> Vec<String> {
    let Ok(spec) = connect.spec::<Spec>() else {
        return Vec::new();
    };
    let trusted = spec.tls.into_iter().flat_map(|tls| tls.trusted_certificates);
    let all = trusted.chain(spec.authentication.map(|login| login.password_secret));
    all.map(|source| source.secret_name)
        .filter(|name| !name.is_empty())
        .collect()
}

/// The URL of the REST interface of a `KafkaConnect`, or of the workers inside the brokers of a `Kafka`.
pub fn url(id: &Id) -> String {
    let ending = if id.kind == Kind::Connect {
        "-connect-api"
    } else {
        ""
    };
    format!("http://{}{ending}.{}.svc:{PORT}", id.name, id.namespace)
}

/// Variables for the workers in brokers. With the defaults, they would join the group of a `KafkaConnect`.
///
/// A cluster that runs without these variables gets none, because its connectors and offsets are in the default topics.
pub fn variables_of_brokers(sight: &Sight) -> Vec<Value> {
    let has_group = |set: &Object| {
        let variables = set.json["spec"]["template"]["spec"]["containers"][0]["env"].as_array();
        variables.is_some_and(|all| all.iter().any(|each| each["name"] == "CONNECT_GROUP_ID"))
    };
    if !sight.of(Kind::StatefulSet).all(has_group) {
        return Vec::new();
    }
    Vec::from(STORAGE.map(|(setting, _, ending)| variable(setting, &format!("klamm-connect{ending}"))))
}

/// A setting of a worker as a variable.
fn variable(setting: &str, value: &str) -> Value {
    let name = setting.replace('_', "__").replace('-', "___").replace('.', "_");
    json!({ "name": format!("CONNECT_{}", name.to_uppercase()), "value": value })
}

/// Plans the objects and the status of a `KafkaConnect`.
pub fn plan(plan: &mut Plan, sight: &Sight, connect: &Object, image: &str) {
    let name = format!("{}-connect", connect.id.name);
    let running = sight
        .objects
        .get(&Id::new(Kind::StatefulSet, &connect.id.namespace, &name));
    let more = json!({
        "url": url(&connect.id),
        "replicas": running.and_then(|pods| pods.json["spec"]["replicas"].as_i64()).unwrap_or(0),
        "labelSelector": format!("{CLUSTER}={},strimzi.io/name={name}", connect.id.name),
    });
    let ready = connect.spec().and_then(|spec| {
        Workers {
            connect,
            spec,
            name,
            image,
        }
        .plan(plan, sight)
    });
    let warnings: Vec<Warning> = not_applied(connect, NOT_APPLIED)
        .map(Warning::not_applied)
        .collect();
    plan.tell(sight, connect, ready.unwrap_or_else(Ready::No), &warnings, more);
}

struct Workers<'a> {
    connect: &'a Object,
    spec: Spec,
    /// The name of the StatefulSet.
    name: String,
    image: &'a str,
}

impl Workers<'_> {
    fn plan(&self, plan: &mut Plan, sight: &Sight) -> Result<Ready, String> {
        let (behalf, metadata) = (&self.connect.id, self.metadata(&self.name));
        let id = |kind, name: &str| Id::new(kind, &behalf.namespace, name);
        let client = id(Kind::Secret, &format!("{}-client", self.name));
        let texts = [("client.properties", pods::as_properties(&self.client(sight)?))];
        let is_written =
            secret(self.metadata(&client.name), texts).is_some_and(|file| plan.want(sight, behalf, file));
        let Some(client) = sight.objects.get(&client).filter(|_| is_written) else {
            return Ok(Ready::Soon(
                "the settings of the workers are being written".to_owned(),
            ));
        };
        let mut headless = self.service(&self.name);
        headless["spec"]["clusterIP"] = json!("None");
        let mut made = vec![
            (Kind::Service, headless),
            (Kind::Service, self.service(&format!("{}-api", self.name))),
            (Kind::Budget, pods::budget(&metadata, &self.selector())),
            (Kind::StatefulSet, self.pods(client)?),
        ];
        // The REST interface has no login, and shows the passwords of connectors.
        if self.connect.annotation(USES_CONNECTORS) == Some("true") {
            made.push((
                Kind::NetworkPolicy,
                policies::closed(&metadata, &self.selector(), PORT),
            ));
        }
        let (mut wanted, mut is_applied) = (BTreeSet::new(), true);
        for object in made
            .into_iter()
            .filter_map(|(kind, json)| Object::new(kind, json))
        {
            wanted.insert(object.id.clone());
            is_applied &= plan.want(sight, behalf, object);
        }
        sight.remove_others(plan, self.connect, &[Kind::NetworkPolicy], &wanted);
        Ok(match is_applied {
            true => pods::unready(sight, &id(Kind::StatefulSet, &self.name)).map_or(Ready::Yes, Ready::Soon),
            false => Ready::Soon(format!("{} is being changed", self.name)),
        })
    }

    /// The settings with which workers connect to Kafka.
    fn client(&self, sight: &Sight) -> Result<BTreeMap<String, String>, String> {
        let read = |source: &Source, pattern: &str| {
            let id = Id::new(Kind::Secret, &self.connect.id.namespace, &source.secret_name);
            let found = sight.objects.get(&id).and_then(|secret| texts(secret, pattern));
            found.ok_or_else(|| format!("there is no {pattern:?} in a Secret {:?}", id.name))
        };
        let mut settings = BTreeMap::new();
        let mut set = |name: &str, value: String| drop(settings.insert(name.to_owned(), value));
        let trusted = self.spec.tls.iter().flat_map(|tls| &tls.trusted_certificates);
        let trusted = trusted.map(|source| read(source, &source.certificate));
        let trusted = trusted.collect::<Result<Vec<_>, _>>()?;
        if !trusted.is_empty() {
            set("ssl.truststore.certificates", trusted.join("\n"));
        }
        let transport = if self.spec.tls.is_some() {
            "SSL"
        } else {
            "PLAINTEXT"
        };
        set("security.protocol", transport.to_owned());
        let Some(login) = &self.spec.authentication else {
            return Ok(settings);
        };
        let source = &login.password_secret;
        match login.r#type.as_str() {
            "tls" if self.spec.tls.is_none() => return Err("authentication tls needs spec.tls".to_owned()),
            "tls" => {
                set(
                    "ssl.keystore.certificate.chain",
                    read(source, &source.certificate)?,
                );
                set("ssl.keystore.key", read(source, &source.key)?);
            }
            "plain" | "scram-sha-256" | "scram-sha-512" => {
                set("security.protocol", format!("SASL_{transport}"));
                set("sasl.mechanism", login.r#type.to_uppercase());
                set("sasl.username", login.username.clone());
                set("sasl.password", read(source, &source.password)?);
            }
            other => return Err(format!("authentication {other} is not served")),
        }
        Ok(settings)
    }

    fn selector(&self) -> Value {
        json!({ (CLUSTER): self.connect.id.name, "strimzi.io/name": self.name })
    }

    fn metadata(&self, name: &str) -> Value {
        let id = &self.connect.id;
        let mut labels = self.selector();
        labels[MANAGED_BY] = json!(OPERATOR);
        labels["strimzi.io/kind"] = json!("KafkaConnect");
        labels["app.kubernetes.io/name"] = json!("kafka-connect");
        labels["app.kubernetes.io/instance"] = json!(id.name);
        json!({ "name": name, "namespace": id.namespace, "labels": labels, "ownerReferences": self.connect.as_owner() })
    }

    fn service(&self, name: &str) -> Value {
        let port = json!({ "name": "rest-api", "port": PORT, "protocol": "TCP", "targetPort": PORT });
        json!({
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": self.metadata(name),
            "spec": { "type": "ClusterIP", "selector": self.selector(), "ports": [port] },
        })
    }

    /// The elements of a list in the object.
    fn list(&self, pointer: &str) -> impl Iterator<Item = Value> {
        self.connect
            .json
            .pointer(pointer)
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
            .cloned()
    }

    fn variables(&self) -> Vec<Value> {
        let mut settings = as_texts(&self.spec.config);
        for (setting, field, ending) in STORAGE {
            let value = settings
                .entry(setting.to_owned())
                .or_insert(format!("connect-cluster{ending}"));
            if let Some(given) = self.connect.json["spec"][field].as_str() {
                given.clone_into(value);
            }
        }
        let host = format!("$(POD_NAME).{}.{}.svc", self.name, self.connect.id.namespace);
        settings.insert("rest.advertised.host.name".to_owned(), host);
        let mut variables = vec![pods::field("POD_NAME", "metadata.name")];
        variables.extend(settings.iter().map(|(setting, value)| variable(setting, value)));
        variables.extend(self.list("/spec/externalConfiguration/env"));
        variables.extend(self.list("/spec/template/connectContainer/env"));
        variables
    }

    fn pods(&self, client: &Object) -> Result<Value, String> {
        let mut volumes = vec![json!({ "name": "klamm-client", "secret": { "secretName": client.id.name } })];
        let mut mounts = vec![json!({ "name": "klamm-client", "mountPath": "/etc/klamm/client" })];
        for volume in self.list("/spec/externalConfiguration/volumes") {
            let name = volume["name"].as_str().unwrap_or_default();
            mounts.push(
                json!({ "name": name, "mountPath": format!("/opt/kafka/external-configuration/{name}") }),
            );
            volumes.push(volume);
        }
        volumes.extend(self.list("/spec/template/pod/volumes"));
        mounts.extend(self.list("/spec/template/connectContainer/volumeMounts"));
        // The right to write a KafkaConnect must not give access to the files of a Kubernetes node.
        if let Some(other) = volumes
            .iter()
            .find(|each| each["secret"].is_null() && each["configMap"].is_null())
        {
            return Err(format!(
                "volume {}: only secret and configMap are served",
                other["name"]
            ));
        }
        let asked = &self.connect.json["spec"];
        let container = json!({
            "name": "connect",
            "image": self.image,
            "command": [
                "/usr/bin/klamm", "connect",
                format!("--bootstrap={}", self.spec.bootstrap_servers),
                format!("--listen=http://:{PORT}"),
                "--command-config=/etc/klamm/client/client.properties",
            ],
            "env": self.variables(),
            "ports": [{ "name": "rest-api", "containerPort": PORT, "protocol": "TCP" }],
            "readinessProbe": pods::probe("rest-api", "/health", 3),
            "resources": asked["resources"],
            "volumeMounts": mounts,
        });
        let metadata = self.metadata(&self.name);
        let spec = json!({
            "serviceName": self.name,
            // Strimzi's default.
            "replicas": self.spec.replicas.unwrap_or(3),
            "podManagementPolicy": "Parallel",
            "selector": { "matchLabels": self.selector() },
            "template": {
                // Use the Secret's version: a checksum would leak information about the password to users
                // that may read pods.
                "metadata": { "labels": metadata["labels"], "annotations": { "klamm/settings": client.version() } },
                "spec": pods::spec(container, &volumes, &self.selector(), &asked["template"]["pod"]),
            },
        });
        Ok(json!({ "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": metadata, "spec": spec }))
    }
}

/// The texts of a Secret whose names match a pattern with at most one `*`, on lines of their own.
fn texts(secret: &Object, pattern: &str) -> Option<String> {
    let Some((start, end)) = pattern.split_once('*') else {
        return secret.secret(pattern);
    };
    let names = secret.json["data"].as_object()?.keys();
    let names = names.filter(|name| name.starts_with(start) && name.ends_with(end));
    let texts: Vec<String> = names.filter_map(|name| secret.secret(name)).collect();
    (!texts.is_empty()).then(|| texts.join("\n"))
}
