//! The Kubernetes objects that make up a cluster.
//!
//! Names, labels and ports are those that users of Strimzi and Hikube know. Each pool is a StatefulSet, which keeps
//! disks and names. `restarts` replaces its pods.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::{
    StatefulSet, StatefulSetOrdinals, StatefulSetPersistentVolumeClaimRetentionPolicy, StatefulSetSpec,
    StatefulSetUpdateStrategy,
};
use k8s_openapi::api::core::v1::{
    ConfigMap, ConfigMapVolumeSource, Container, EmptyDirVolumeSource, EnvVar, PersistentVolumeClaimSpec,
    Service, ServicePort, ServiceSpec, Volume,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};

use crate::addresses::written;
use crate::declared::{Listener, Login, Pool};
use crate::http_certificate::HttpCertificate;
use crate::http_ports::{self, ADMIN, ADMIN_LISTENERS, KEYSTORE, PROXY};
use crate::layout::{BROKERS_PORT, CONTROLLER_PORT, ClusterLayout, NODE_USER, Node, OPERATOR_USER, VOTERS};
use crate::object::{CLUSTER, Kind, Object, checksum, labels, parse};
use crate::plan::{ObservedState, Plan, Step};
use crate::pods::{self, CERTIFICATES, PodGroup};
use crate::templates::{Resource, Template, service_port};
use crate::volumes::{self, DATA};
use crate::{
    accepted, certificates, connect, connector_secrets, disks, http_certificate, login, oauth, policies,
    racks, sign_on, storage,
};

impl ClusterLayout<'_> {
    /// The objects that depend on no other: Services, budget, network policy and monitor.
    pub(crate) fn supporting_objects(&self, observed: &ObservedState) -> Vec<Object> {
        let (metadata, selector) = (self.metadata(&format!("{}-kafka", self.name())), self.selector());
        let budget = pods::budget(metadata.clone(), selector.clone(), &self.template);
        let mut made = vec![
            (Kind::Budget, json!(budget)),
            (
                Kind::NetworkPolicy,
                json!(policies::broker_policy(self, observed)),
            ),
        ];
        if observed.has_pod_monitors {
            let mut metrics_endpoint = json!({ "port": "admin", "path": "/metrics" });
            let admin = ADMIN.listener(self.kafka);
            if admin.tls {
                metrics_endpoint["scheme"] = json!("https");
                metrics_endpoint["tlsConfig"] = self.monitor_tls(observed);
            }
            if admin.tls || (http_ports::may_need_login(self.kafka) && ADMIN.takes_login(self.kafka, &admin))
            {
                let name = login::metrics_secret_name(self);
                let key = |key| json!({ "name": name, "key": key });
                metrics_endpoint["basicAuth"] =
                    json!({ "username": key("username"), "password": key("password") });
            }
            let monitor = json!({
                "apiVersion": "monitoring.coreos.com/v1",
                "kind": "PodMonitor",
                "metadata": metadata,
                "spec": {
                    "selector": { "matchLabels": selector },
                    "podTargetLabels": [CLUSTER],
                    "podMetricsEndpoints": [metrics_endpoint],
                },
            });
            made.push((Kind::PodMonitor, monitor));
        }
        let services = self
            .services()
            .into_iter()
            .chain(self.endpoints().filter_map(|endpoint| endpoint.service()));
        made.extend(services.map(|service| (Kind::Service, json!(service))));
        made.into_iter()
            .filter_map(|(kind, json)| Object::new(kind, json))
            .collect()
    }

    /// How Prometheus checks the certificate of the admin port. It connects to the addresses of pods, which no
    /// certificate names.
    fn monitor_tls(&self, observed: &ObservedState) -> Value {
        let id = &self.kafka.id;
        let (secret, host) = match http_certificate::read(observed, self.kafka) {
            Ok(None) => (
                format!("{}-cluster-ca-cert", id.name),
                format!("{}-kafka-brokers.{}.svc", self.name(), id.namespace),
            ),
            Ok(Some(HttpCertificate { host: Some(host), .. })) => (login::metrics_secret_name(self), host),
            // Prometheus cannot pin a certificate without checking a name. Its login only reads metrics, and
            // refusing would silence the cluster's alerts.
            _ => return json!({ "insecureSkipVerify": true }),
        };
        json!({ "ca": { "secret": { "name": secret, "key": "ca.crt" } }, "serverName": host })
    }

    /// Builds the StatefulSet of each pool.
    ///
    /// # Errors
    /// If a template, a probe, the resources of a pool or the settings of an identity provider are invalid.
    pub(crate) fn stateful_sets(&self, observed: &ObservedState) -> Result<Vec<Object>, String> {
        oauth::check(observed, self.kafka)?;
        sign_on::check(self.kafka)?;
        // Brokers read their settings only at the start. These addresses are part of the pod template, so
        // that a change restarts the brokers.
        let addresses: Vec<_> = self
            .endpoints()
            .filter_map(|metrics_endpoint| metrics_endpoint.chosen_address(observed))
            .collect();
        let settings = checksum(&json!([self.common(), addresses]));
        let mut pools: Vec<_> = self.declared.pools.iter().cloned().zip(&self.first_ids).collect();
        if let Some(alone) = self.growing_alone(observed) {
            pools.retain(|(_, first)| alone.json["spec"]["ordinals"]["start"] == **first);
            pools.iter_mut().for_each(|(pool, _)| pool.replicas = 1);
        }
        let mut made = Vec::new();
        for (pool, first) in pools {
            let pods = self.stateful_set(observed, &pool, *first, &settings);
            let pods = pods.map_err(|problem| format!("{}: {problem}", pool.name))?;
            made.extend(Object::of(Kind::StatefulSet, &pods));
        }
        let keep_disks = |mut object: Object| {
            // A StatefulSet's volume claim templates apply only to new disks, and cannot be changed.
            if let Some(existing) = observed.objects.get(&object.id) {
                object.json["spec"]["volumeClaimTemplates"] =
                    existing.json["spec"]["volumeClaimTemplates"].clone();
            }
            object
        };
        Ok(made.into_iter().map(keep_disks).collect())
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
            let prefix = format!("listener.name.{}", listener.name);
            if let Some(file) = certificates::own_file(listener) {
                set(
                    &format!("{prefix}.ssl.keystore.location"),
                    format!("{CERTIFICATES}/{file}"),
                );
            }
            let (client_auth, trusted) = (
                format!("{prefix}.ssl.client.auth"),
                format!("{prefix}.ssl.truststore.location"),
            );
            if listener.login == Login::Tls {
                set(&client_auth, "required".to_owned());
            }
            // A listener of the type `custom` may have these settings itself.
            let is_declared = |name: &String| self.declared.settings.contains_key(name);
            if (listener.login == Login::Tls || is_declared(&client_auth)) && !is_declared(&trusted) {
                set(&trusted, format!("{CERTIFICATES}/clients-ca.crt"));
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
        // A user's own certificate may also get another subject, and brokers would go on serving the old one.
        set("ssl.allow.dn.changes", "true".to_owned());
        if self.has_metrics_port() {
            set(ADMIN_LISTENERS, http_ports::with_metrics_port(self.kafka));
        }
        // Written out, so that the operator knows the scheme whatever the brokers' defaults are.
        for service in http_ports::STANDARD.into_iter().chain(self.optional_services()) {
            if let Some(listener) = service.default_with_tls(self.kafka) {
                set(service.setting, listener.to_string());
            }
        }
        set("log.dirs", DATA.to_owned());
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
    pub(crate) fn settings(&self, observed: &ObservedState) -> Option<Object> {
        let common = self.common();
        let is_alone = !common.contains_key("controller.quorum.voters");
        let mut files = BTreeMap::new();
        for node in &self.nodes {
            let host = self.host(&node.pod);
            let mut listeners = vec![format!("BROKERS://:{BROKERS_PORT}")];
            let mut advertised = vec![format!("BROKERS://{host}:{BROKERS_PORT}")];
            for listener in &self.declared.listeners {
                let (name, port) = (listener.name.to_ascii_uppercase(), listener.port);
                listeners.push(format!("{name}://:{port}"));
                let address = self.endpoint(listener, Some(node)).address(observed)?;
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
            let keystore = format!("{CERTIFICATES}/{}.pem", node.pod);
            if http_ports::use_broker_certificate(self.kafka) {
                own.insert(KEYSTORE.to_owned(), keystore.clone());
            }
            own.insert("ssl.keystore.location".to_owned(), keystore);
            files.insert(format!("{}.properties", node.pod), pods::as_properties(&own));
        }
        files.extend(oauth::authority_files(observed, self.kafka));
        files.insert(accepted::FILE.to_owned(), accepted::record(observed, self.kafka));
        let settings = ConfigMap {
            metadata: self.metadata(&format!("{}-kafka-settings", self.name())),
            data: Some(files),
            ..ConfigMap::default()
        };
        Object::of(Kind::ConfigMap, &settings)
    }

    fn services(&self) -> Vec<Service> {
        let clients = self.declared.listeners.iter();
        let clients: Vec<ServicePort> = clients
            .map(|each| service_port(&format!("tcp-{}", each.name), each.port))
            .collect();
        let bootstrap = [
            vec![service_port("tcp-replication", BROKERS_PORT)],
            clients.clone(),
        ]
        .concat();
        let mut brokers = bootstrap.clone();
        brokers.push(service_port("tcp-ctrlplane", CONTROLLER_PORT));
        // The ports of the one Service that exposes everything a cluster offers.
        let mut all = clients;
        let http = http_ports::STANDARD.into_iter().chain(self.optional_services());
        let http = http.map(|service| service.port(self.kafka));
        let http = http.chain(sign_on::service_port(self.kafka));
        all.extend(http.map(|(name, port)| service_port(name, port)));
        let service = |name: &str, template: &Resource, ports: &[ServicePort], is_headless: bool| {
            let spec = ServiceSpec {
                selector: Some(self.selector()),
                ports: Some(ports.to_vec()),
                cluster_ip: is_headless.then(|| "None".to_owned()),
                publish_not_ready_addresses: is_headless.then_some(true),
                ..ServiceSpec::default()
            };
            template.service(self.metadata(name), spec)
        };
        let mut services = Vec::new();
        // A topic that the registry or SQL created now could not become the mirror of Strimzi's.
        if !self.is_beside_strimzi() {
            services.push(service(&self.kafka.id.name, &Resource::default(), &all, false));
        }
        let plain = Template::default();
        for stem in self.service_stems() {
            // The template's annotations may claim a host name, which only one Service can have.
            let template = if stem == self.kafka.id.name {
                &self.template
            } else {
                &plain
            };
            let named = |suffix: &str| format!("{stem}-kafka-{suffix}");
            services.push(service(
                &named("bootstrap"),
                &template.bootstrap_service,
                &bootstrap,
                false,
            ));
            services.push(service(
                &named("brokers"),
                &template.brokers_service,
                &brokers,
                true,
            ));
        }
        services
    }

    /// The container of a broker.
    fn container(&self, observed: &ObservedState, pool: &Pool) -> Result<Container, String> {
        // As with Strimzi: elsewhere, a volume could hide the broker's data or its certificates.
        let mut mounts = self.pool_templates[&pool.name].container.volume_mounts.iter();
        if let Some(mount) = mounts.find(|mount| !mount.mount_path.starts_with("/mnt")) {
            return Err(format!("volumeMounts: {} is not below /mnt", mount.mount_path));
        }
        let mut ports = vec![pods::port("replication", BROKERS_PORT)];
        let optional = self.optional_services().map(|service| service.port(self.kafka));
        let http = self.http_ports().into_iter().chain(optional);
        ports.extend(http.map(|(name, port)| pods::port(name, port)));
        ports.extend(
            self.declared
                .listeners
                .iter()
                .map(|each| pods::port(&each.name, each.port)),
        );
        let mut variables = vec![
            pods::field("POD_NAME", "metadata.name"),
            pods::field("KAFKA_KLAMM_NODE_ADDRESS", "status.hostIP"),
        ];
        variables.extend(connect::variables_of_brokers(observed));
        variables.extend(self.proxy_authority(pool));
        let probe = |path: &str, failure_threshold: i32, field: &str| {
            let declared = &self.kafka.json["spec"]["kafka"][field];
            let probe = pods::probe(ADMIN.name, path, failure_threshold, declared);
            probe.map(|probe| pods::with_scheme(probe, ADMIN.listener(self.kafka).tls))
        };
        let mut command =
            Vec::from(["/usr/bin/klamm", "/etc/klamm/settings/$(POD_NAME).properties"].map(str::to_owned));
        let data = &self.pool_volumes[&pool.name];
        let paths = volumes::paths(data);
        if paths.len() > 1 {
            // Not in the settings, which reach a pod also before it is replaced by one with these mounts.
            command.extend(["--override".to_owned(), format!("log.dirs={}", paths.join(","))]);
        }
        let mut mounts = Vec::from_iter(
            data.iter()
                .zip(&paths)
                .map(|(volume, path)| pods::mount(&volume.name(), path)),
        );
        mounts.push(pods::mount("settings", "/etc/klamm/settings"));
        mounts.push(pods::mount("certificates", CERTIFICATES));
        Ok(Container {
            name: "kafka".to_owned(),
            image: Some(self.image.to_owned()),
            command: Some(command),
            env: Some(variables),
            ports: Some(ports),
            readiness_probe: Some(probe("/health/in-sync?probe=readiness", 3, "readinessProbe")?),
            liveness_probe: Some(probe("/health/live", 12, "livenessProbe")?),
            resources: Some(parse("resources", &pool.resources)?),
            volume_mounts: Some(mounts),
            ..Container::default()
        })
    }

    /// The variable by which REST proxies with TLS trust each other, when they pass on a consumer's requests.
    fn proxy_authority(&self, pool: &Pool) -> Option<EnvVar> {
        const NAME: &str = "KLAMM_CA_FILE";
        let mut declared = self.pool_templates[&pool.name].container.env.iter();
        let is_needed = PROXY.listener(self.kafka).tls && http_ports::use_broker_certificate(self.kafka);
        (is_needed && declared.all(|variable| variable.name != NAME)).then(|| EnvVar {
            name: NAME.to_owned(),
            value: Some(format!("{CERTIFICATES}/cluster-ca.crt")),
            value_from: None,
        })
    }

    /// The volumes of a broker, except those that claims give it.
    fn volumes(&self, pool: &Pool) -> Vec<Volume> {
        let settings = Volume {
            name: "settings".to_owned(),
            config_map: Some(ConfigMapVolumeSource {
                name: format!("{}-kafka-settings", self.name()),
                ..ConfigMapVolumeSource::default()
            }),
            ..Volume::default()
        };
        let mut volumes = vec![
            settings,
            pods::secret_volume("certificates", format!("{}-kafka-brokers", self.name())),
        ];
        for volume in self.pool_volumes[&pool.name]
            .iter()
            .filter(|volume| volume.size.is_none())
        {
            volumes.push(Volume {
                name: volume.name(),
                empty_dir: Some(EmptyDirVolumeSource {
                    size_limit: volume.size_limit.clone().map(Quantity),
                    medium: None,
                }),
                ..Volume::default()
            });
        }
        volumes
    }

    fn stateful_set(
        &self,
        observed: &ObservedState,
        pool: &Pool,
        first: i32,
        settings: &str,
    ) -> Result<StatefulSet, String> {
        let of_pool = labels(&[("strimzi.io/pool-name", &pool.name)]);
        let mut selector = self.selector();
        selector.extend(of_pool.clone());
        let mut spec = StatefulSetSpec {
            service_name: Some(format!("{}-kafka-brokers", self.name())),
            replicas: Some(pool.replicas),
            ordinals: Some(StatefulSetOrdinals { start: Some(first) }),
            update_strategy: Some(StatefulSetUpdateStrategy {
                type_: Some("OnDelete".to_owned()),
                rolling_update: None,
            }),
            selector: pods::selecting(selector),
            ..StatefulSetSpec::default()
        };
        let claims = Vec::from_iter(self.pool_volumes[&pool.name].iter().filter_map(|volume| {
            let mut metadata = self.disk_metadata(pool, first);
            metadata.name = Some(volume.name());
            let claim = PersistentVolumeClaimSpec {
                access_modes: Some(vec!["ReadWriteOnce".to_owned()]),
                storage_class_name: volume.class.clone(),
                ..PersistentVolumeClaimSpec::default()
            };
            Some(disks::claim(metadata, volume.size.as_ref()?, claim))
        }));
        if !claims.is_empty() {
            spec.volume_claim_templates = Some(claims);
            spec.persistent_volume_claim_retention_policy =
                Some(StatefulSetPersistentVolumeClaimRetentionPolicy {
                    when_deleted: Some(if pool.delete_claim { "Delete" } else { "Retain" }.to_owned()),
                    when_scaled: Some("Retain".to_owned()),
                });
        }
        let mut pods = PodGroup {
            context: self.context,
            template: &self.pool_templates[&pool.name],
            labels: pods::of_component(self.labels(), "kafka"),
            peers: self.selector(),
            settings,
            container: self.container(observed, pool)?,
            volumes: self.volumes(pool),
        };
        pods.labels.extend(of_pool);
        pods.labels.extend(labels(&[("strimzi.io/broker-role", "true")]));
        let mut metadata = self.metadata(&format!("{}-{}", self.name(), pool.name));
        metadata.annotations = Some(labels(&[(VOTERS, &self.voters())]));
        let mut made = pods.stateful_set(metadata, spec)?;
        if let Some(spec) = &mut made.spec {
            racks::add(self, &self.pool_templates[&pool.name], &mut spec.template)?;
            storage::add(observed, self.kafka, &mut spec.template);
            login::add(observed, self.kafka, &mut spec.template);
            connector_secrets::add(self.kafka, &mut spec.template);
        }
        Ok(made)
    }

    /// The labels and annotations of a pool's disks.
    fn disk_metadata(&self, pool: &Pool, first: i32) -> ObjectMeta {
        let mut annotations = labels(&[(VOTERS, &self.voters()), (disks::FIRST_ID, &first.to_string())]);
        if let [with_metadata, _, ..] = &self.pool_volumes[&pool.name][..] {
            annotations.insert(disks::METADATA_VOLUME.to_owned(), with_metadata.id().to_string());
        }
        let own = ObjectMeta {
            labels: Some(self.labels()),
            annotations: Some(annotations),
            ..ObjectMeta::default()
        };
        self.pool_templates[&pool.name]
            .persistent_volume_claim
            .metadata
            .onto(own)
    }

    /// Plans the changes to disks that exist. A StatefulSet gives its claim template only to new ones.
    pub(crate) fn plan_disks(&self, plan: &mut Plan, observed: &ObservedState) {
        for disk in disks::of(observed, self.name()) {
            let mut pools = self.declared.pools.iter().zip(&self.first_ids);
            let Some((pool, first)) = pools.find(|(pool, _)| pool.name == disk.pool) else {
                continue;
            };
            let Some(volume) = disk.declared(&self.pool_volumes[&pool.name]) else {
                continue;
            };
            plan.mark(&self.kafka.id, disk.claim, &self.disk_metadata(pool, *first));
            if let Some(grown) = disk.grown(volume) {
                plan.add(&self.kafka.id, Step::Apply(grown));
            }
        }
    }
}
