//! `KafkaBridge`: pods that run `klamm proxy --strimzi`, for any Kafka. Names and labels are those of Strimzi.
//!
//! The pods reach Kafka as the workers of a `KafkaConnect` do. They find each other by a headless Service, so each of
//! them can serve every consumer instance.

use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::{Container, ServiceSpec};
use serde_json::{Value, json};

use crate::object::{
    CLUSTER, Kind, Labels, MANAGED_BY, OPERATOR, Object, ObjectId, PAUSED, labels, parse, to_text,
};
use crate::plan::{Context, ObservedState, Plan};
use crate::pods::{self, PodGroup};
use crate::secrets::secret;
use crate::status::Readiness;
use crate::templates::{Resource, Template, service_port};
use crate::{client_settings, fields, handover, health, names, refusals};

const PORT: u16 = 8080;

/// Plans the objects and the status of a `KafkaBridge`.
pub(crate) fn plan(
    plan: &mut Plan,
    context: &Context,
    observed: &ObservedState,
    bridge: &Object,
    image: &str,
) {
    if handover::holds_bridge(observed) {
        let advice = format!(
            "Strimzi has run this bridge. To hand it over, set the annotation {} to switch, and delete its Deployment",
            handover::REQUESTED_STAGE
        );
        return plan.leave(observed, bridge, "LeftToStrimzi", &advice);
    }
    let (name, namespace) = (format!("{}-bridge", bridge.id.name), &bridge.id.namespace);
    let running = observed
        .objects
        .get(&ObjectId::new(Kind::StatefulSet, namespace, &name));
    let port = number("http.port", &bridge.json["spec"]["http"]["port"], PORT);
    let more = json!({
        "url": format!("http://{name}-service.{namespace}.svc:{}", port.clone().unwrap_or(PORT)),
        "replicas": running.and_then(|pods| pods.json["spec"]["replicas"].as_i64()).unwrap_or(0),
        "labelSelector": format!("{CLUSTER}={},strimzi.io/name={name}", bridge.id.name),
    });
    let proxies = || {
        names::check_stateful_set(&name)?;
        Ok(BridgePods {
            context,
            bridge,
            template: Template::read(&[&bridge.json["spec"]["template"]])?,
            name: name.clone(),
            port: port?,
            image,
        })
    };
    let ready = match refusals::refusal(observed, bridge) {
        _ if bridge.is_marked(PAUSED) => Ok(Readiness::Paused),
        Some(refusal) => Err(refusal),
        None => proxies().and_then(|proxies: BridgePods| proxies.plan(plan, observed)),
    };
    plan.tell(observed, bridge, ready.unwrap_or_else(Readiness::No), &[], more);
}

fn number(what: &str, requested: &Value, default: u16) -> Result<u16, String> {
    if requested.is_null() {
        Ok(default)
    } else {
        parse(what, requested)
    }
}

struct BridgePods<'a> {
    context: &'a Context,
    bridge: &'a Object,
    template: Template,
    /// The name of the StatefulSet, and of its headless Service.
    name: String,
    port: u16,
    image: &'a str,
}

impl BridgePods<'_> {
    fn plan(&self, plan: &mut Plan, observed: &ObservedState) -> Result<Readiness, String> {
        let owner_id = &self.bridge.id;
        let metadata = |name: &str| self.bridge.child(name, self.labels());
        let client = ObjectId::new(
            Kind::Secret,
            &owner_id.namespace,
            &format!("{}-client", self.name),
        );
        let texts = [(
            "client.properties",
            pods::as_properties(&client_settings::of(self.bridge, observed)?),
        )];
        // A refused template must not leave the pods with the login of the same edit.
        self.pods(&client, "")?;
        let is_written =
            secret(metadata(&client.name), texts).is_some_and(|file| plan.want(observed, owner_id, file));
        let Some(client) = observed.objects.get(&client).filter(|_| is_written) else {
            return Ok(Readiness::Soon(
                "the settings of the bridge are being written".to_owned(),
            ));
        };
        let service = |name: &str, template: &Resource, is_headless: bool| {
            let spec = ServiceSpec {
                selector: Some(self.selector()),
                ports: Some(vec![service_port("rest-api", self.port)]),
                cluster_ip: is_headless.then(|| "None".to_owned()),
                ..ServiceSpec::default()
            };
            (Kind::Service, json!(template.service(metadata(name), spec)))
        };
        let budget = pods::budget(metadata(&self.name), self.selector(), &self.template);
        let made = [
            service(&self.name, &Resource::default(), true),
            service(
                &format!("{}-service", self.name),
                &self.template.bootstrap_service,
                false,
            ),
            (Kind::Budget, json!(budget)),
            (Kind::StatefulSet, json!(self.pods(&client.id, client.version())?)),
        ];
        let mut is_applied = true;
        for object in made
            .into_iter()
            .filter_map(|(kind, json)| Object::new(kind, json))
        {
            is_applied &= plan.apply_or_adopt(observed, owner_id, object);
        }
        let own = ObjectId::new(Kind::StatefulSet, &owner_id.namespace, &self.name);
        let reason = health::rollout_reason(self.context, observed, &own, is_applied);
        Ok(reason.map_or(Readiness::Yes, Readiness::Soon))
    }

    fn selector(&self) -> Labels {
        labels(&[(CLUSTER, &self.bridge.id.name), ("strimzi.io/name", &self.name)])
    }

    fn labels(&self) -> Labels {
        let mut all = self.selector();
        all.extend(labels(&[
            (MANAGED_BY, OPERATOR),
            ("strimzi.io/kind", "KafkaBridge"),
            ("app.kubernetes.io/name", "kafka-bridge"),
            ("app.kubernetes.io/instance", &self.bridge.id.name),
        ]));
        all
    }

    fn command(&self) -> Vec<String> {
        let (requested, port) = (&self.bridge.json["spec"], self.port);
        let mut command = Vec::from(["/usr/bin/klamm", "proxy", "--strimzi"].map(str::to_owned));
        command.extend([
            format!("--bootstrap={}", to_text(&requested["bootstrapServers"])),
            format!("--listen=http://:{port}"),
            format!(
                "--peers=http://{}.{}.svc:{port}",
                self.name, self.bridge.id.namespace
            ),
            "--command-config=/etc/klamm/client/client.properties".to_owned(),
        ]);
        for origin in requested["http"]["cors"]["allowedOrigins"]
            .as_array()
            .into_iter()
            .flatten()
        {
            command.push(format!("--cors-origins={}", to_text(origin).replace(".*", "*")));
        }
        for name in fields::CONSUMER_DEFAULTS {
            let value = requested["consumer"]["config"].get(name);
            command.extend(value.map(|value| format!("--consumer={name}={}", to_text(value))));
        }
        if let Some(seconds) = requested["consumer"]["timeoutSeconds"].as_u64() {
            let timeout_ms = seconds.saturating_mul(1000).clamp(1000, u32::MAX.into());
            command.push(format!("--instance-timeout-ms={timeout_ms}"));
        }
        command
    }

    fn pods(&self, client: &ObjectId, version: &str) -> Result<StatefulSet, String> {
        let requested = &self.bridge.json["spec"];
        let container = Container {
            name: self.name.clone(),
            image: Some(self.image.to_owned()),
            command: Some(self.command()),
            env: Some(vec![client_settings::shared_login()]),
            ports: Some(vec![pods::port("rest-api", self.port)]),
            readiness_probe: Some(pods::probe(
                "rest-api",
                "/ready",
                3,
                &requested["readinessProbe"],
            )?),
            liveness_probe: Some(pods::probe(
                "rest-api",
                "/healthy",
                3,
                &requested["livenessProbe"],
            )?),
            resources: Some(parse("resources", &requested["resources"])?),
            volume_mounts: Some(vec![pods::mount("klamm-client", "/etc/klamm/client")]),
            ..Container::default()
        };
        let pods = PodGroup {
            context: self.context,
            template: &self.template,
            labels: pods::of_component(self.labels(), "kafka-bridge"),
            peers: self.selector(),
            settings: version,
            container,
            volumes: vec![pods::secret_volume("klamm-client", client.name.clone())],
        };
        let spec = StatefulSetSpec {
            service_name: Some(self.name.clone()),
            replicas: Some(number("replicas", &requested["replicas"], 1)?.into()),
            selector: pods::selecting(self.selector()),
            ..StatefulSetSpec::default()
        };
        pods.stateful_set(self.bridge.child(&self.name, self.labels()), spec)
    }
}
