//! The HTTP ports of a cluster's brokers, as `spec.kafka.config` sets them. Probes, Services, the monitor and the
//! operator's own requests follow their numbers and schemes.

use klamm_http::{Listener, parse_listeners};
use serde_json::Value;

use crate::object::Object;

/// The setting with the addresses of the admin port.
pub(crate) const ADMIN_LISTENERS: &str = "klamm.admin.listeners";
/// The setting with the certificate of all HTTP ports. Without it, they use the broker's own.
pub(crate) const KEYSTORE: &str = "klamm.http.keystore.location";
/// With this setting, a port with TLS requires a client certificate.
const TRUSTSTORE: &str = "klamm.http.truststore.location";

/// The annotation of a `Kafka` that names the [`OPTIONAL`] ports which its NetworkPolicy admits, separated by commas.
const OPEN_PORTS: &str = "klamm/open-ports";

/// A part of the broker that speaks HTTP.
#[derive(Clone, Copy)]
pub(crate) struct HttpService {
    /// The name of its port in pods and Services.
    pub name: &'static str,
    /// The setting with its listeners.
    pub setting: &'static str,
    default_port: u16,
}

const fn service(name: &'static str, setting: &'static str, default_port: u16) -> HttpService {
    HttpService {
        name,
        setting,
        default_port,
    }
}

/// Metrics, health and the console.
pub(crate) const ADMIN: HttpService = service("admin", ADMIN_LISTENERS, 9644);
/// Connect's REST interface.
pub(crate) const CONNECT: HttpService = service("connect", "klamm.connect.listeners", 8083);
/// The REST proxy.
pub(crate) const PROXY: HttpService = service("proxy", "klamm.proxy.listeners", 8082);
/// The parts for clients that the NetworkPolicy always admits.
pub(crate) const STANDARD: [HttpService; 3] = [
    service("registry", "klamm.registry.listeners", 8081),
    CONNECT,
    service("sql", "klamm.sql.listeners", 8088),
];
/// The parts for clients that the NetworkPolicy admits on request. Their ports give way to a listener of the same name
/// or number.
pub(crate) const OPTIONAL: [HttpService; 2] = [PROXY, service("catalog", "klamm.table.listeners", 8181)];

/// The admin port once more, where the monitoring of Strimzi and Hikube looks for metrics.
pub(crate) const METRICS_PORT: (&str, u16) = ("tcp-prometheus", 9404);

impl HttpService {
    /// Its listener for other pods: the first with TLS, or else the first. If the part is off, or listens only on loopback,
    /// this is its default.
    pub(crate) fn listener(self, kafka: &Object) -> Listener {
        let mut listeners = self.reachable(kafka);
        // The kubelet has no client certificate.
        if self.name == ADMIN.name && setting(kafka, TRUSTSTORE).is_some() {
            listeners.retain(|listener| !listener.tls);
        }
        listeners
            .into_iter()
            .min_by_key(|listener| !listener.tls)
            .unwrap_or(Listener {
                tls: false,
                host: String::new(),
                port: self.default_port,
            })
    }

    /// Whether a login may be sent to one of its listeners: a part that has TLS gets none over plain HTTP.
    pub(crate) fn takes_login(self, kafka: &Object, listener: &Listener) -> bool {
        listener.tls || self.reachable(kafka).iter().all(|declared| !declared.tls)
    }

    /// The name and the number of its port.
    pub(crate) fn port(self, kafka: &Object) -> (&'static str, u16) {
        (self.name, self.listener(kafka).port)
    }

    /// Whether the annotation [`OPEN_PORTS`] names it.
    pub(crate) fn is_open(self, kafka: &Object) -> bool {
        open_ports(kafka).any(|name| name == self.name)
    }

    /// Its listener if it has no setting, and all Kafka listeners have TLS: passwords then need TLS here too. The admin
    /// port keeps plain HTTP, for the monitors that users have set up.
    pub(crate) fn default_with_tls(self, kafka: &Object) -> Option<Listener> {
        let brokers = &kafka.json["spec"]["kafka"];
        let listeners = brokers["listeners"]
            .as_array()
            .filter(|listeners| !listeners.is_empty())?;
        let has_tls = self.name != ADMIN.name
            && brokers["config"][self.setting].is_null()
            && listeners.iter().all(|listener| listener["tls"] == true);
        has_tls.then(|| Listener {
            tls: true,
            host: String::new(),
            port: self.default_port,
        })
    }

    fn declared(self, kafka: &Object) -> Result<Vec<Listener>, String> {
        if let Some(listener) = self.default_with_tls(kafka) {
            return Ok(vec![listener]);
        }
        parse_listeners(&setting(kafka, self.setting).unwrap_or_default())
            .map_err(|problem| format!("kafka.config: {}: {problem}", self.setting))
    }

    fn reachable(self, kafka: &Object) -> Vec<Listener> {
        let mut listeners = self.declared(kafka).unwrap_or_default();
        listeners.retain(|listener| matches!(&*listener.host, "" | "0.0.0.0" | "::"));
        listeners
    }
}

/// Checks the declared HTTP ports.
///
/// # Errors
/// A listener or a name that is invalid, or an admin port that the kubelet could not probe.
pub(crate) fn check(kafka: &Object) -> Result<(), String> {
    for service in STANDARD.into_iter().chain(OPTIONAL).chain([ADMIN]) {
        service.declared(kafka)?;
    }
    let is_declared = !kafka.json["spec"]["kafka"]["config"][ADMIN_LISTENERS].is_null();
    if is_declared && !ADMIN.reachable(kafka).contains(&ADMIN.listener(kafka)) {
        return Err(format!(
            "kafka.config: {ADMIN_LISTENERS} needs a listener for the probes: on all addresses, as in https://:9644, \
             and with http if {TRUSTSTORE} requires client certificates"
        ));
    }
    match open_ports(kafka).find(|name| OPTIONAL.iter().all(|service| service.name != *name)) {
        Some(name) => Err(format!(
            "annotation {OPEN_PORTS}: {name} is neither proxy nor catalog"
        )),
        None => Ok(()),
    }
}

/// Whether the admin port of a cluster may ask every client for a login. The users can also come from a variable.
pub(crate) fn may_need_login(kafka: &Object) -> bool {
    let brokers = &kafka.json["spec"]["kafka"];
    let mut listeners = brokers["listeners"].as_array().into_iter().flatten();
    let is_open = |listener: &Value| listener["tls"] != true && listener["authentication"].is_null();
    if !brokers["authorization"].is_null() || !listeners.any(is_open) {
        return true;
    }
    let variables = brokers["template"]["kafkaContainer"]["env"].as_array();
    [
        "klamm.console.oidc.issuer",
        "klamm.http.users",
        "klamm.admin.users",
        "klamm.metrics.users",
        "klamm.http.acls",
    ]
    .iter()
    .any(|name| {
        let variable = format!("KAFKA_{}", name.replace('.', "_").to_uppercase());
        (setting(kafka, name).is_some() || kafka.json["spec"]["kafka"]["config"][name] == true)
            || variables
                .into_iter()
                .flatten()
                .any(|each| each["name"] == variable)
    })
}

/// Whether a port has TLS with the broker's own certificate, which the cluster's authority has signed.
pub(crate) fn use_broker_certificate(kafka: &Object) -> bool {
    let has_tls = |name: &String| {
        let listeners = parse_listeners(&setting(kafka, name).unwrap_or_default());
        listeners.is_ok_and(|listeners| listeners.iter().any(|listener| listener.tls))
    };
    let settings = kafka.json["spec"]["kafka"]["config"].as_object();
    let mut names = settings.into_iter().flatten().map(|(name, _)| name);
    let mut services = STANDARD.into_iter().chain(OPTIONAL);
    setting(kafka, KEYSTORE).is_none()
        && (names.any(|name| name.ends_with(".listeners") && has_tls(name))
            || services.any(|service| service.default_with_tls(kafka).is_some()))
}

/// The value of [`ADMIN_LISTENERS`] with the [`METRICS_PORT`]. That port also serves the console, so it has the scheme
/// of the admin port, unless it is declared.
pub(crate) fn with_metrics_port(kafka: &Object) -> String {
    let admin = ADMIN.listener(kafka);
    let mut listeners = ADMIN.declared(kafka).unwrap_or_default();
    if listeners.is_empty() {
        listeners.push(admin.clone());
    }
    let (_, port) = METRICS_PORT;
    if listeners.iter().all(|listener| listener.port != port) {
        listeners.push(Listener { port, ..admin });
    }
    let listeners: Vec<String> = listeners.iter().map(Listener::to_string).collect();
    listeners.join(",")
}

fn open_ports(kafka: &Object) -> impl Iterator<Item = &str> {
    let names = kafka.annotation(OPEN_PORTS).unwrap_or_default().split(',');
    names.map(str::trim).filter(|name| !name.is_empty())
}

/// A setting that is a text or a list of texts; `None` if it is empty.
pub(crate) fn setting(kafka: &Object, name: &str) -> Option<String> {
    let text = match &kafka.json["spec"]["kafka"]["config"][name] {
        Value::Array(list) => Vec::from_iter(list.iter().filter_map(Value::as_str)).join(","),
        value => value.as_str()?.to_owned(),
    };
    Some(text).filter(|text| !text.trim().is_empty())
}
