//! The Kubernetes objects that make up a cluster.
//!
//! Names, labels and ports are those that users of Strimzi and Hikube know. Each pool is a StatefulSet: it keeps disks and names, restarts
//! one pod after the other, and waits until each is in sync.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::addresses::written;
use crate::declared::{Listener, Login, Pool, http_login};
use crate::layout::{
    BROKERS_PORT, CONTROLLER_PORT, HTTP_PORTS, Layout, NODE_USER, Node, OPERATOR_USER, VOTERS,
};
use crate::object::{CLUSTER, Kind, Object, bytes_of, checksum};
use crate::plan::Sight;
use crate::secrets::secret;
use crate::{connect, pods, policies};

impl Layout<'_> {
    /// The objects that depend on no other: Services, budget, network policy and monitor.
    pub fn surroundings(&self, sight: &Sight) -> Vec<Object> {
        let (metadata, selector) = (self.metadata(&format!("{}-kafka", self.name())), self.selector());
        let mut made = vec![
            (Kind::Budget, pods::budget(&metadata, &selector)),
            (Kind::NetworkPolicy, policies::of_brokers(self)),
        ];
        if sight.has_pod_monitors {
            let mut endpoint = json!({ "port": "admin", "path": "/metrics" });
            if let Some((user, password)) = http_login(self.kafka) {
                let name = format!("{}-kafka-metrics", self.name());
                let key = |key| json!({ "name": name, "key": key });
                endpoint["basicAuth"] = json!({ "username": key("username"), "password": key("password") });
                let login = [("username", user.to_owned()), ("password", password.to_owned())];
                made.extend(secret(self.metadata(&name), login).map(|secret| (Kind::Secret, secret.json)));
            }
            let monitor = json!({
                "apiVersion": "monitoring.coreos.com/v1",
                "kind": "PodMonitor",
                "metadata": metadata,
                "spec": {
                    "selector": { "matchLabels": selector },
                    "podTargetLabels": [CLUSTER],
                    "podMetricsEndpoints": [endpoint],
                },
            });
            made.push((Kind::PodMonitor, monitor));
        }
        let services = self
            .services()
            .chain(self.entrances().filter_map(|entrance| entrance.service()));
        made.extend(services.map(|service| (Kind::Service, service)));
        made.into_iter()
            .filter_map(|(kind, json)| Object::new(kind, json))
            .collect()
    }

    /// The StatefulSet of each pool.
    pub fn stateful_sets(&self, sight: &Sight) -> Vec<Object> {
        // Brokers read their settings only at the start. These addresses are part of the pod template, so
        // that a change restarts the brokers.
        let addresses: Vec<_> = self
            .entrances()
            .filter_map(|entrance| entrance.chosen_address(sight))
            .collect();
        let settings = checksum(&json!([self.common(), addresses]));
        let mut pools: Vec<_> = self.declared.pools.iter().cloned().zip(&self.first_ids).collect();
        if let Some(alone) = self.growing_alone(sight) {
            pools.retain(|(_, first)| alone.json["spec"]["ordinals"]["start"] == **first);
            pools.iter_mut().for_each(|(pool, _)| pool.replicas = 1);
        }
        let made = pools.iter().filter_map(|(pool, first)| {
            Object::new(Kind::StatefulSet, self.pods(sight, pool, **first, &settings))
        });
        let keep_disks = |mut object: Object| {
            // A StatefulSet's volume claim templates apply only to new disks, and cannot be changed.
            if let Some(there) = sight.objects.get(&object.id) {
                object.json["spec"]["volumeClaimTemplates"] =
                    there.json["spec"]["volumeClaimTemplates"].clone();
            }
            object
        };
        made.map(keep_disks).collect()
    }

    /// Settings that all brokers have.
    fn common(&self) -> BTreeMap<String, String> {
        let mut settings = self.declared.settings.clone();
        // For `kubectl port-forward`. Users turn it off where a sidecar brings all clients to the loopback address.
        let names: Vec<&str> = self
            .declared
            .listeners
            .iter()
            .map(|each| each.name.as_str())
            .collect();
        settings
            .entry("klamm.relay.listener.names".to_owned())
            .or_insert(names.join(","));
        let mut set = |name: &str, value: String| settings.insert(name.to_owned(), value);
        let named = |listener: &Listener| listener.name.to_ascii_uppercase();
        let mut protocols = vec!["BROKERS:SSL".to_owned(), "CONTROLLER:SSL".to_owned()];
        for listener in &self.declared.listeners {
            let protocol = match (listener.tls, listener.login) {
                (false, Login::Scram) => "SASL_PLAINTEXT",
                (false, _) => "PLAINTEXT",
                (true, Login::Scram) => "SASL_SSL",
                (true, _) => "SSL",
            };
            protocols.push(format!("{}:{protocol}", named(listener)));
            if listener.login == Login::Tls {
                let prefix = format!("listener.name.{}", listener.name);
                set(&format!("{prefix}.ssl.client.auth"), "required".to_owned());
                set(
                    &format!("{prefix}.ssl.truststore.location"),
                    format!("{CERTIFICATES}/clients-ca.crt"),
                );
            }
        }
        set("listener.security.protocol.map", protocols.join(","));
        set("inter.broker.listener.name", "BROKERS".to_owned());
        for inner in ["brokers", "controller"] {
            set(
                &format!("listener.name.{inner}.ssl.client.auth"),
                "required".to_owned(),
            );
        }
        set(
            "ssl.truststore.location",
            format!("{CERTIFICATES}/cluster-ca.crt"),
        );
        if self
            .declared
            .listeners
            .iter()
            .any(|listener| listener.login == Login::Scram)
        {
            set("sasl.enabled.mechanisms", "SCRAM-SHA-512".to_owned());
        }
        if let Some(others) = &self.declared.authorization {
            set(
                "authorizer.class.name",
                "org.apache.kafka.metadata.authorizer.StandardAuthorizer".to_owned(),
            );
            let own = [NODE_USER, OPERATOR_USER].map(|name| format!("User:CN={name}"));
            let others = others.iter().map(|user| match user.starts_with("User:") {
                true => user.clone(),
                false => format!("User:{user}"),
            });
            let all: Vec<String> = own.into_iter().chain(others).collect();
            set("super.users", all.join(";"));
        }
        // A renewed certificate may have other names, such as the address of another Kubernetes node.
        set("ssl.allow.san.changes", "true".to_owned());
        set("log.dirs", "/var/lib/kafka/data".to_owned());
        let voters: Vec<&Node> = self.nodes.iter().filter(|node| node.votes).collect();
        if voters.len() > 1 {
            set("klamm.cluster.grow", "true".to_owned());
            let voters = voters
                .iter()
                .map(|node| format!("{}@{}:{CONTROLLER_PORT}", node.id, self.host(&node.pod)));
            set("controller.quorum.voters", voters.collect::<Vec<_>>().join(","));
        }
        settings
    }

    /// The ConfigMap with the settings of each broker; `None` while an address is not known.
    pub fn settings(&self, sight: &Sight) -> Option<Object> {
        let common = self.common();
        let is_alone = !common.contains_key("controller.quorum.voters");
        let mut files = serde_json::Map::new();
        for node in &self.nodes {
            let host = self.host(&node.pod);
            let mut listeners = vec![format!("BROKERS://:{BROKERS_PORT}")];
            let mut advertised = vec![format!("BROKERS://{host}:{BROKERS_PORT}")];
            for listener in &self.declared.listeners {
                let (name, port) = (listener.name.to_ascii_uppercase(), listener.port);
                listeners.push(format!("{name}://:{port}"));
                let address = self.entrance(listener, Some(node)).address(sight)?;
                advertised.push(format!("{name}://{}", written(&address)));
            }
            let mut own = common.clone();
            if node.votes && !is_alone {
                listeners.push(format!("CONTROLLER://:{CONTROLLER_PORT}"));
            } else if !is_alone {
                own.insert("process.roles".to_owned(), "broker".to_owned());
            }
            own.insert("node.id".to_owned(), node.id.to_string());
            own.insert("listeners".to_owned(), listeners.join(","));
            own.insert("advertised.listeners".to_owned(), advertised.join(","));
            own.insert(
                "ssl.keystore.location".to_owned(),
                format!("{CERTIFICATES}/{}.pem", node.pod),
            );
            files.insert(
                format!("{}.properties", node.pod),
                json!(pods::as_properties(&own)),
            );
        }
        let json = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": self.metadata(&format!("{}-kafka-settings", self.name())),
            "data": files,
        });
        Object::new(Kind::ConfigMap, json)
    }

    fn services(&self) -> impl Iterator<Item = Value> {
        let port = |name: &str, port: u16| json!({ "name": name, "port": port, "protocol": "TCP", "targetPort": port });
        let inner = [port("tcp-replication", BROKERS_PORT)];
        let clients: Vec<Value> = self
            .declared
            .listeners
            .iter()
            .map(|each| port(&format!("tcp-{}", each.name), each.port))
            .collect();
        let bootstrap: Vec<Value> = inner.iter().chain(&clients).cloned().collect();
        let mut brokers = bootstrap.clone();
        brokers.push(port("tcp-ctrlplane", CONTROLLER_PORT));
        // The ports of the one Service that exposes everything a cluster offers.
        let mut all = clients;
        all.extend([port("registry", 8081), port("connect", 8083), port("sql", 8088)]);
        let service = |name: String, ports: Vec<Value>| {
            json!({
                "apiVersion": "v1",
                "kind": "Service",
                "metadata": self.metadata(&name),
                "spec": { "type": "ClusterIP", "selector": self.selector(), "ports": ports },
            })
        };
        let mut headless = service(format!("{}-kafka-brokers", self.name()), brokers);
        headless["spec"]["clusterIP"] = json!("None");
        headless["spec"]["publishNotReadyAddresses"] = json!(true);
        let bootstrap = service(format!("{}-kafka-bootstrap", self.name()), bootstrap);
        [bootstrap, headless, service(self.name().to_owned(), all)].into_iter()
    }

    /// The pod of a broker. `data` names the volume with its logs.
    fn pod(&self, sight: &Sight, pool: &Pool, data: &str) -> Value {
        let clients = self
            .declared
            .listeners
            .iter()
            .map(|each| (each.name.as_str(), each.port));
        let ports = [("replication", BROKERS_PORT)]
            .into_iter()
            .chain(HTTP_PORTS)
            .chain(clients);
        let ports =
            ports.map(|(name, port)| json!({ "name": name, "containerPort": port, "protocol": "TCP" }));
        let mut variables = vec![
            pods::field("POD_NAME", "metadata.name"),
            pods::field("KAFKA_KLAMM_NODE_ADDRESS", "status.hostIP"),
        ];
        variables.extend(connect::variables_of_brokers(sight));
        let container = json!({
            "name": "kafka",
            "image": self.image,
            "command": ["/usr/bin/klamm", "/etc/klamm/settings/$(POD_NAME).properties"],
            "env": variables,
            "ports": ports.collect::<Value>(),
            "readinessProbe": pods::probe("admin", "/health/in-sync", 3),
            "livenessProbe": pods::probe("admin", "/health/live", 12),
            "resources": pool.resources,
            "volumeMounts": [
                { "name": data, "mountPath": "/var/lib/kafka/data" },
                { "name": "settings", "mountPath": "/etc/klamm/settings" },
                { "name": "certificates", "mountPath": CERTIFICATES },
            ],
        });
        let volumes = [
            json!({ "name": "settings", "configMap": { "name": format!("{}-kafka-settings", self.name()) } }),
            json!({ "name": "certificates", "secret": { "secretName": format!("{}-kafka-brokers", self.name()) } }),
        ];
        pods::spec(container, &volumes, &self.selector(), &self.declared.pod)
    }

    fn pods(&self, sight: &Sight, pool: &Pool, first: i32, settings: &str) -> Value {
        let name = format!("{}-{}", self.name(), pool.name);
        let mut labels = self.labels();
        labels["strimzi.io/pool-name"] = json!(pool.name);
        labels["strimzi.io/broker-role"] = json!("true");
        let mut selector = self.selector();
        selector["strimzi.io/pool-name"] = json!(pool.name);
        let data = format!("data-{}", pool.volume);
        let mut spec = json!({
            "serviceName": format!("{}-kafka-brokers", self.name()),
            "replicas": pool.replicas,
            "ordinals": { "start": first },
            "podManagementPolicy": "Parallel",
            "selector": { "matchLabels": selector },
            "template": {
                "metadata": { "labels": labels, "annotations": { "klamm/settings": settings } },
                "spec": self.pod(sight, pool, &data),
            },
        });
        match &pool.size {
            Some(size) => {
                let mut claim = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": size } } });
                if let Some(class) = &pool.class {
                    claim["storageClassName"] = json!(class);
                }
                spec["volumeClaimTemplates"] =
                    json!([{ "metadata": { "name": data, "labels": self.labels() }, "spec": claim }]);
                let when_deleted = if pool.delete_claim { "Delete" } else { "Retain" };
                spec["persistentVolumeClaimRetentionPolicy"] =
                    json!({ "whenDeleted": when_deleted, "whenScaled": "Retain" });
            }
            None => {
                let volumes = spec["template"]["spec"]["volumes"].as_array_mut();
                volumes
                    .into_iter()
                    .for_each(|volumes| volumes.push(json!({ "name": data, "emptyDir": {} })));
            }
        }
        let mut metadata = self.metadata(&name);
        metadata["annotations"] = json!({ (VOTERS): self.voters() });
        json!({ "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": metadata, "spec": spec })
    }

    /// Disks that are to grow.
    pub fn growing(&self, sight: &Sight) -> Vec<Object> {
        let mut growing = Vec::new();
        for pool in &self.declared.pools {
            let Some(size) = &pool.size else { continue };
            let prefix = format!("data-{}-{}-{}-", pool.volume, self.name(), pool.name);
            for claim in sight
                .of(Kind::Claim)
                .filter(|claim| claim.id.name.starts_with(&prefix))
            {
                let there = claim.text("/spec/resources/requests/storage").and_then(bytes_of);
                if there < bytes_of(size) {
                    let wanted = json!({
                        "apiVersion": "v1",
                        "kind": "PersistentVolumeClaim",
                        "metadata": { "name": claim.id.name, "namespace": claim.id.namespace },
                        "spec": { "resources": { "requests": { "storage": size } } },
                    });
                    growing.extend(Object::new(Kind::Claim, wanted));
                }
            }
        }
        growing
    }
}

/// Where certificates lie in a pod.
const CERTIFICATES: &str = "/etc/klamm/certificates";
