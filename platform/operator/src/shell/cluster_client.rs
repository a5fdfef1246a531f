//! Queries and changes the brokers and the Connect of one cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use klamm_balance::DRAINED;
use klamm_client::admin::{ConfigChange, ConfigResource, ConfigSource, NewTopic};
use klamm_client::{Admin, Cluster, Error, Options, SecureDialer};
use klamm_http::Listener;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::alter_client_quotas::{EntityData, OpData};
use klamm_protocol::{CollectMap, ErrorCode, Str};
use klamm_security::Secret;
use klamm_security::sasl::ScramHash;
use klamm_support::{Dial, Tcp};
use serde_json::{Value, json};

use super::generator::RandomGenerator;
use super::pod_client::{HttpEndpoint, HttpLogin, ProbePort};
use crate::authorities::Authority;
use crate::declared::http_login;
use crate::layout::{BROKERS_PORT, OPERATOR_USER};
use crate::object::{Kind, Object, as_texts};
use crate::plan::{
    Change, Context, ObservedConnector, ObservedState, ObservedTopic, ReportedState, SyncState,
};
use crate::secrets::SecretGenerator;
use crate::{connect, connectors, health, http_certificate, http_ports, login, topics};

/// The number of SCRAM-SHA-512 on the wire.
const SCRAM_SHA_512: i8 = 2;

/// A client of one cluster's brokers and of its Connect.
pub(crate) struct ClusterClient {
    namespace: String,
    cluster: String,
    admin: Option<Admin>,
    /// Connect's REST interface.
    connect: Option<HttpEndpoint>,
    /// Passwords that were set here, by user: the version of the Secret that they are from.
    set: BTreeMap<String, String>,
}

impl ClusterClient {
    /// Creates a client that connects on first use.
    pub(crate) fn new(namespace: &str, cluster: &str) -> ClusterClient {
        ClusterClient {
            namespace: namespace.to_owned(),
            cluster: cluster.to_owned(),
            admin: None,
            connect: None,
            set: BTreeMap::new(),
        }
    }

    /// Adds the state that the cluster's brokers and Connect report, if they are running. `context` says
    /// which brokers are in sync.
    pub(crate) async fn observe(&mut self, context: &mut Context, observed: &mut ObservedState) {
        (context.health, context.cluster_health) =
            join(pod_problems(context, observed), cluster_health(context, observed)).await;
        (context.behind, context.connect_error) = (BTreeSet::new(), None);
        let bootstrap = serving_brokers(context, observed);
        if !bootstrap.is_empty() {
            match self.query_brokers(observed, &bootstrap).await {
                Ok((reported, behind)) => (observed.inside, context.behind) = (Some(reported), behind),
                Err(problem) => {
                    tracing::info!("operator: {}/{}: {problem}", self.namespace, self.cluster)
                }
            }
        }
        if observed.inside.is_none() {
            self.close();
        }
        let is_served = observed
            .of(Kind::StatefulSet)
            .any(|pods| pods.json["status"]["readyReplicas"].as_i64() > Some(0));
        if is_served
            && observed.of(Kind::Connector).next().is_some()
            && let Ok(home) = connectors::home(observed)
        {
            match self.query_connectors(observed, home).await {
                Ok(connectors) => observed.connectors = Some(connectors),
                Err(problem) => {
                    tracing::info!(
                        "operator: Connect of {}/{}: {problem}",
                        self.namespace,
                        self.cluster
                    );
                    context.connect_error = Some(problem);
                }
            }
        }
    }

    /// Closes the connections to the brokers, until they are needed again.
    pub(crate) fn close(&mut self) {
        (self.admin, self.connect) = (None, None);
    }

    async fn connect(&mut self, observed: &ObservedState, bootstrap: &[String]) -> Result<Admin, String> {
        if let Some(admin) = &self.admin {
            return Ok(admin.clone());
        }
        let options = Options {
            bootstrap: bootstrap.join(","),
            client_id: Str::from_static("klamm-operator"),
            request_timeout: Duration::from_secs(15),
            retry_timeout: Duration::from_secs(15),
            dial: tls_dialer(observed, None)?,
            ..Options::default()
        };
        let cluster = Cluster::connect(options)
            .await
            .map_err(|error| error.to_string())?;
        Ok(self.admin.insert(Admin::new(cluster)).clone())
    }

    async fn query_brokers(
        &mut self,
        observed: &ObservedState,
        bootstrap: &[String],
    ) -> Result<(ReportedState, BTreeSet<i32>), String> {
        let admin = self.connect(observed, bootstrap).await?;
        let ask = async {
            let mut reported = ReportedState {
                cluster_id: admin.describe_cluster().await?.cluster_id.to_string(),
                ..ReportedState::default()
            };
            let declared: Vec<&str> = observed.of(Kind::Topic).map(topics::name_of).collect();
            // One broker that does not respond holds up moves, and nothing else.
            let dirs = admin.log_dirs().await;
            reported.unmeasured = dirs.as_ref().err().map(ToString::to_string);
            // Query twice, as a move may begin or end while the metadata is read.
            let mut moving = admin.moving_topics().await?;
            reported.placement = klamm_balance::read_placement(&admin, &dirs.unwrap_or_default()).await?;
            let topics = admin.cluster().metadata().topics.clone();
            moving.extend(admin.moving_topics().await?);
            for (name, topic) in topics {
                let mut seen = ObservedTopic {
                    id: topic.id.to_string(),
                    placement: topic
                        .partitions
                        .values()
                        .map(|each| each.replicas.clone())
                        .collect(),
                    is_moving: moving.contains(&name),
                    config: BTreeMap::new(),
                };
                if declared.contains(&&*name) {
                    let own = admin
                        .configs(&ConfigResource::Topic(name.clone()), None, false)
                        .await?;
                    let own = own
                        .into_iter()
                        .filter(|entry| entry.source == ConfigSource::Topic);
                    let own = own.map(|entry| {
                        (
                            entry.name.to_string(),
                            entry.value.unwrap_or_default().to_string(),
                        )
                    });
                    seen.config = own.collect_map();
                }
                reported.topics.insert(name.to_string(), seen);
            }
            if observed.of(Kind::User).next().is_some() {
                for user in admin.scram_users().await? {
                    if user
                        .credential_infos
                        .iter()
                        .any(|info| info.mechanism == SCRAM_SHA_512)
                    {
                        reported
                            .passwords
                            .insert(user.user.to_string(), self.set.get(&*user.user).cloned());
                    }
                }
                // A cluster without an authorizer has no access rules.
                reported.acls = match admin.acls().await {
                    Err(Error::Refused { code, .. }) if code == ErrorCode::SECURITY_DISABLED => Vec::new(),
                    acls => acls?,
                };
                for entry in admin.quotas().await? {
                    if let [
                        EntityData {
                            entity_type,
                            entity_name: Some(name),
                        },
                    ] = &entry
                        .entity
                        .iter()
                        .map(|part| EntityData {
                            entity_type: part.entity_type.clone(),
                            entity_name: part.entity_name.clone(),
                        })
                        .collect::<Vec<_>>()[..]
                        && &**entity_type == "user"
                    {
                        let values = entry
                            .values
                            .iter()
                            .map(|value| (value.key.to_string(), value.value));
                        reported.quotas.insert(name.to_string(), values.collect_map());
                    }
                }
            }
            Ok::<_, Error>((reported, behind(&admin).await?))
        };
        ask.await.map_err(|error| error.to_string())
    }

    async fn query_connectors(
        &mut self,
        observed: &ObservedState,
        home: &Object,
    ) -> Result<BTreeMap<String, ObservedConnector>, String> {
        self.connect = Some(http_endpoint(observed, home, &connect::rest_api(home))?);
        let response = self.request("GET", "?expand=info&expand=status", None).await?;
        let reported: BTreeMap<String, Value> =
            serde_json::from_slice(&response).map_err(|error| error.to_string())?;
        let connectors = reported.into_iter().map(|(name, reported)| {
            let config = reported["info"]["config"].as_object().into_iter().flatten();
            let config = config
                .map(|(name, value)| (name.clone(), value.clone()))
                .collect_map();
            (
                name,
                ObservedConnector {
                    config: as_texts(&config),
                    status: reported["status"].clone(),
                },
            )
        });
        Ok(connectors.collect_map())
    }

    async fn request(&self, method: &str, path: &str, json: Option<&str>) -> Result<Vec<u8>, String> {
        let connect = self.connect.as_ref().ok_or("Connect does not answer")?;
        let (status, body) = connect.send(method, &format!("/connectors{path}"), json).await?;
        match status {
            200..=299 => Ok(body),
            401 => Err(
                "it does not know the operator's login, which a broker reads from its Secret when it starts"
                    .to_owned(),
            ),
            _ => {
                let reported: Value = serde_json::from_slice(&body).unwrap_or_default();
                Err(reported["message"]
                    .as_str()
                    .map_or_else(|| format!("Connect answers {status}"), str::to_owned))
            }
        }
    }

    /// Elects the preferred leaders of these partitions, where they are in sync.
    ///
    /// # Errors
    /// The cluster's error, if it refuses the request.
    pub(crate) async fn elect(&self, partitions: Vec<TopicPartition>) -> Result<(), String> {
        match &self.admin {
            Some(admin) if !partitions.is_empty() => {
                let elected = admin.elect_preferred(partitions).await;
                elected.map_err(|error| error.to_string())
            }
            _ => Ok(()),
        }
    }

    /// Carries a change out.
    ///
    /// # Errors
    /// The cluster's error, if it refuses the change.
    pub(crate) async fn change(&mut self, change: Change) -> Result<(), String> {
        match change {
            Change::CreateConnector { name, config, state } => {
                let made = json!({ "name": name, "config": config, "initial_state": state });
                self.request("POST", "", Some(&made.to_string()))
                    .await
                    .map(|_| ())
            }
            Change::PutConnector { name, config } => {
                let config = serde_json::to_string(&config).map_err(|error| error.to_string())?;
                self.request("PUT", &format!("/{name}/config"), Some(&config))
                    .await
                    .map(|_| ())
            }
            Change::Steer { name, verb } => {
                let method = if verb.starts_with("restart") {
                    "POST"
                } else {
                    "PUT"
                };
                self.request(method, &format!("/{name}/{verb}"), None)
                    .await
                    .map(|_| ())
            }
            Change::DeleteConnector(name) => self
                .request("DELETE", &format!("/{name}"), None)
                .await
                .map(|_| ()),
            change => {
                let admin = self.admin.clone().ok_or("the cluster does not answer")?;
                let set = match &change {
                    Change::SetPassword { user, version, .. } => Some((user.clone(), version.clone())),
                    _ => None,
                };
                change_brokers(&admin, change)
                    .await
                    .map_err(|error| error.to_string())?;
                self.set.extend(set);
                Ok(())
            }
        }
    }
}

/// The name of a broker's pod in its headless Service, which also has the pods that are not ready.
fn host(pool: &Object, pod: &Object) -> String {
    let service = pool.text("/spec/serviceName").unwrap_or_default();
    format!("{}.{service}.{}.svc", pod.id.name, pod.id.namespace)
}

/// The addresses of the brokers that accept clients, whether or not their pods are ready.
fn serving_brokers(context: &Context, observed: &ObservedState) -> Vec<String> {
    let mut addresses = Vec::new();
    for pool in observed.pools() {
        let serving = health::pods_of(observed, pool).filter(|pod| match context.sync.get(&pod.id.name) {
            Some(SyncState::InSync | SyncState::NoneToSpare(_) | SyncState::Behind) => true,
            Some(SyncState::Unregistered) => false,
            Some(SyncState::Unknown(_)) | None => health::is_ready(pod),
        });
        addresses.extend(serving.map(|pod| format!("{}:{BROKERS_PORT}", host(pool, pod))));
    }
    addresses
}

/// Reads the health of the brokers that are not in sync, and of the workers that are not ready. One ready pod of each
/// `KafkaConnect` and `KafkaBridge` is asked whether it reaches its Kafka.
async fn pod_problems(context: &Context, observed: &ObservedState) -> BTreeMap<String, String> {
    let (mut names, mut requests) = (Vec::new(), Vec::new());
    for set in observed.of(Kind::StatefulSet) {
        let sample = health::pods_of(observed, set).find(|pod| !set.is_of_brokers() && health::is_ready(pod));
        let impaired = health::pods_of(observed, set).filter(|pod| health::is_impaired(context, pod));
        for pod in impaired.chain(sample) {
            names.push(pod.id.name.clone());
            requests.push(pod_problem(context, observed, set, pod));
        }
    }
    let problems = names.into_iter().zip(join_all(requests).await);
    problems
        .filter_map(|(name, problem)| Some((name, problem?)))
        .collect_map()
}

async fn pod_problem(
    context: &Context,
    observed: &ObservedState,
    set: &Object,
    pod: &Object,
) -> Option<String> {
    if !set.is_of_brokers() {
        let port = ProbePort::of(pod, "rest-api")?;
        return match (set.belongs_to_bridge(), health::is_ready(pod)) {
            (true, true) => port.kafka_problem("/healthy", "/brokers").await,
            (true, false) => None,
            (false, true) => port.kafka_problem("/health", "/").await,
            (false, false) => port.worker_problem().await,
        };
    }
    let (SyncState::Behind | SyncState::Unregistered) = context.sync.get(&pod.id.name)? else {
        return None;
    };
    admin_endpoint(observed, set, pod)?.0.broker_problems().await
}

/// Asks one broker that serves clients for the problems of all nodes.
async fn cluster_health(context: &Context, observed: &ObservedState) -> Option<Result<Value, String>> {
    let (mut endpoint, has_tls) = observed.pools().find_map(|pool| {
        let serves = |pod: &&Object| {
            matches!(
                context.sync.get(&pod.id.name),
                Some(SyncState::InSync | SyncState::NoneToSpare(_) | SyncState::Behind)
            )
        };
        admin_endpoint(observed, pool, health::pods_of(observed, pool).find(serves)?)
    })?;
    // This request is repeated for as long as the cluster runs, so it must not show a password to the network.
    endpoint.login.take_if(|_| !has_tls);
    Some(endpoint.cluster_health().await)
}

/// The admin port of a broker, and whether it has TLS.
fn admin_endpoint(observed: &ObservedState, pool: &Object, pod: &Object) -> Option<(HttpEndpoint, bool)> {
    let port = ProbePort::of(pod, http_ports::ADMIN.name)?;
    let listener = Listener {
        tls: port.tls,
        host: host(pool, pod),
        port: port.number,
    };
    let kafka = observed.of(Kind::Kafka).next()?;
    let mut endpoint = http_endpoint(observed, kafka, &listener).ok()?;
    endpoint
        .login
        .take_if(|_| !http_ports::ADMIN.takes_login(kafka, &listener));
    Some((endpoint, port.tls))
}

/// An HTTP port of a `Kafka` or a `KafkaConnect`. Brokers take the operator's own login, and workers the first one of
/// `klamm.http.users`.
fn http_endpoint(
    observed: &ObservedState,
    home: &Object,
    listener: &Listener,
) -> Result<HttpEndpoint, String> {
    let dial: Arc<dyn Dial> = match listener.tls {
        true => tls_dialer(
            observed,
            http_certificate::read(observed, home)?.map(|certificate| certificate.own),
        )?,
        false => Arc::new(Tcp),
    };
    let own = login::password(observed, home).filter(|_| home.id.kind == Kind::Kafka);
    let own = own.map(|password| (OPERATOR_USER, password));
    let declared = http_login(home).map(|(name, password)| (name, password.to_owned()));
    let login = own.or(declared).map(|(name, password)| HttpLogin {
        name: name.to_owned(),
        password: Secret::new(password),
    });
    Ok(HttpEndpoint {
        address: format!("{}:{}", listener.host, listener.port),
        dial,
        login,
    })
}

/// TLS with the operator's own certificate. The server needs the `pinned` certificate, or else one of the cluster's
/// authority.
fn tls_dialer(observed: &ObservedState, pinned: Option<String>) -> Result<Arc<dyn Dial>, String> {
    let own = Authority::of(observed, "cluster").ok_or("it has no authority")?;
    let certificate = RandomGenerator.issue(&own.signing, OPERATOR_USER, &[], observed.now_ms, own.days)?;
    let mut settings = own.client_settings(certificate);
    if let Some(pinned) = pinned {
        settings.insert("ssl.truststore.certificates".to_owned(), pinned);
        settings.insert("ssl.endpoint.identification.algorithm".to_owned(), String::new());
    }
    let dialer = SecureDialer::from_settings(&settings).map_err(|error| error.to_string())?;
    Ok(Arc::new(dialer))
}

/// The brokers that lack committed metadata as voters, or that are not in sync by the metadata that was read last.
async fn behind(admin: &Admin) -> Result<BTreeSet<i32>, Error> {
    let mut behind = BTreeSet::new();
    if let Some(quorum) = admin.quorum().await? {
        let voters = quorum.current_voters.iter();
        behind.extend(
            voters
                .filter(|each| each.log_end_offset < quorum.high_watermark)
                .map(|each| each.replica_id),
        );
    }
    let metadata = admin.cluster().metadata();
    for partition in metadata
        .topics
        .values()
        .flat_map(|topic| topic.partitions.values())
    {
        behind.extend(partition.replicas.iter().filter(|id| !partition.isr.contains(id)));
    }
    Ok(behind)
}

/// Changes the list of drained brokers.
async fn mark(admin: &Admin, change: fn(Str, Str) -> ConfigChange, id: i32) -> Result<(), Error> {
    let change = change(DRAINED, id.to_string().into());
    admin.alter_configs(&ConfigResource::AllBrokers, &[change]).await
}

async fn change_brokers(admin: &Admin, change: Change) -> Result<(), Error> {
    match change {
        Change::CreateTopic {
            name,
            partitions,
            replicas,
            config,
        } => {
            let topic = NewTopic {
                name: name.into(),
                partitions,
                replication_factor: replicas.map(|replicas| i16::try_from(replicas).unwrap_or(i16::MAX)),
                configs: config
                    .into_iter()
                    .map(|(name, value)| (name.into(), value.into()))
                    .collect(),
                ..NewTopic::default()
            };
            admin
                .create_topics(&[topic], false)
                .await?
                .into_iter()
                .try_for_each(|(_, done)| done)
        }
        Change::AddPartitions { name, partitions } => admin.create_partitions(&name.into(), partitions).await,
        Change::Configure { name, config } => {
            let changes = config.into_iter().map(|(name, value)| match value {
                Some(value) => ConfigChange::Set(name.into(), value.into()),
                None => ConfigChange::Unset(name.into()),
            });
            admin
                .alter_configs(&ConfigResource::Topic(name.into()), &changes.collect::<Vec<_>>())
                .await
        }
        Change::Move { name, replicas } => admin.move_replicas(&name.into(), &replicas).await,
        Change::Drain(id) => mark(admin, ConfigChange::Append, id).await,
        Change::Undrain(id) => mark(admin, ConfigChange::Subtract, id).await,
        Change::Unregister(id) => match admin.unregister_broker(id).await {
            // An earlier operator may have ended between the two requests.
            Ok(())
            | Err(Error::Refused {
                code: ErrorCode::BROKER_ID_NOT_REGISTERED,
                ..
            }) => mark(admin, ConfigChange::Subtract, id).await,
            failed => failed,
        },
        Change::DeleteTopic(name) => admin
            .delete_topics(&[name.into()])
            .await?
            .into_iter()
            .try_for_each(|(_, done)| done),
        Change::SetPassword { user, password, .. } => {
            // The user may also have a password from `klamm user set`, which must not stay valid.
            let user = Str::from(user);
            let mut hashes = admin.scram_hashes(&user).await?;
            hashes.retain(|hash| *hash != ScramHash::Sha512);
            hashes.push(ScramHash::Sha512);
            admin.set_password(&user, &hashes, &password).await
        }
        Change::DeletePassword(user) => admin.delete_user(&user.into()).await.map(drop),
        Change::Allow(acls) => admin.create_acls(&acls).await,
        Change::Revoke(acls) => admin.delete_acls(&acls).await.map(|_| ()),
        Change::SetQuotas { user, quotas } => {
            let entity = vec![EntityData {
                entity_type: Str::from_static("user"),
                entity_name: Some(user.into()),
            }];
            let ops = quotas.into_iter().map(|(name, value)| OpData {
                key: name.into(),
                value: value.unwrap_or_default(),
                remove: value.is_none(),
            });
            admin.alter_quotas(entity, ops.collect()).await
        }
        Change::CreateConnector { .. }
        | Change::PutConnector { .. }
        | Change::Steer { .. }
        | Change::DeleteConnector(_) => Ok(()),
    }
}
