//! HTTP requests to pods: whether their brokers are in sync, and their health.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD as BASE64;
use futures_util::future::{join, join_all};
use hyper::{Request, header};
use klamm_client::SecureDialer;
use klamm_protocol::CollectMap;
use klamm_security::Secret;
use klamm_support::{Dial, Tcp, web};
use serde_json::Value;
use tokio::time::timeout;

use crate::addresses::written;
use crate::cluster_problems::problems_in;
use crate::health;
use crate::http_ports::ADMIN;
use crate::object::Object;
use crate::plan::{ObservedState, SyncState};

/// The time limit for a response. It is above that of the probes.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// How many of a broker's problems a status quotes.
const PROBLEMS_MAX: usize = 3;

/// An HTTP server, and how to connect and log in to it.
pub(crate) struct HttpEndpoint {
    /// `HOST:PORT`.
    pub address: String,
    pub dial: Arc<dyn Dial>,
    pub login: Option<HttpLogin>,
}

/// A user of basic authentication.
pub(crate) struct HttpLogin {
    pub name: String,
    pub password: Secret,
}

impl HttpEndpoint {
    /// Sends a request, and returns the status and the body of the response.
    pub(crate) async fn send(
        &self,
        method: &str,
        path: &str,
        json: Option<&str>,
    ) -> Result<(u16, Vec<u8>), String> {
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::ACCEPT, "application/json")
            .header(header::CONTENT_TYPE, "application/json");
        if let Some(HttpLogin { name, password }) = &self.login {
            let basic = BASE64.encode(format!("{name}:{}", password.reveal()));
            request = request.header(header::AUTHORIZATION, format!("Basic {basic}"));
        }
        let request = request.body(json.unwrap_or_default().to_owned().into());
        let request = request.map_err(|error| error.to_string())?;
        let mut client = web::Client::new(self.address.clone(), Arc::clone(&self.dial));
        let response = timeout(RESPONSE_TIMEOUT, client.call(request)).await;
        let response = response.map_err(|_| "it does not respond".to_owned())??;
        Ok((response.status().as_u16(), response.into_body().into()))
    }

    async fn get(&self, path: &str) -> Result<(u16, Value), String> {
        let (status, body) = self.send("GET", path, None).await?;
        Ok((status, serde_json::from_slice(&body).unwrap_or_default()))
    }

    /// The problems of all nodes.
    pub(crate) async fn cluster_health(&self) -> Result<Value, String> {
        match self.get("/health/cluster").await? {
            (200, report) => Ok(report),
            (401, _) if self.login.is_none() => Err(
                "the admin port asks for a login, and the operator sends its own only with \
                 klamm.admin.listeners=https://:9644"
                    .to_owned(),
            ),
            (status, _) => Err(format!("the admin port responds with {status}")),
        }
    }

    /// The first problems in a broker's `/health`; `None` if it has none, or does not tell them.
    pub(crate) async fn broker_problems(&self) -> Option<String> {
        let (_, health) = self.get("/health").await.ok()?;
        let problems = problems_in(&health).map(|finding| finding.description);
        let problems = Vec::from_iter(problems.take(PROBLEMS_MAX));
        (!problems.is_empty()).then(|| problems.join(" "))
    }
}

/// The port at which the kubelet probes a pod. It is taken from the pod: during a change, pods differ.
pub(crate) struct ProbePort {
    ip: String,
    pub number: u16,
    pub tls: bool,
}

impl ProbePort {
    /// The port of this name; `None` while the pod has no address.
    pub(crate) fn of(pod: &Object, name: &str) -> Option<ProbePort> {
        let (container, number) = health::container_port(pod, name)?;
        Some(ProbePort {
            ip: pod.text("/status/podIP")?.to_owned(),
            number,
            tls: container["readinessProbe"]["httpGet"]["scheme"] == "HTTPS",
        })
    }

    /// Requests a path as the kubelet does: without a login, and so without checking the certificate.
    async fn get(&self, path: &str) -> Result<(u16, Value), String> {
        let dial: Arc<dyn Dial> = match self.tls {
            true => Arc::new(SecureDialer::unchecked().map_err(|error| error.to_string())?),
            false => Arc::new(Tcp),
        };
        let endpoint = HttpEndpoint {
            address: written(&(self.ip.clone(), self.number)),
            dial,
            login: None,
        };
        endpoint.get(path).await
    }

    async fn sync_state(&self) -> SyncState {
        match self.get("/health/in-sync").await {
            Ok((200, _)) => SyncState::InSync,
            Ok((503, body)) if body["registered"] == true && body["partitions_behind"] == 0 => {
                SyncState::NoneToSpare(body["reason"].as_str().unwrap_or_default().to_owned())
            }
            Ok((503, body)) if body["registered"] == true => SyncState::Behind,
            Ok((503, body)) if body["registered"] == false => SyncState::Unregistered,
            Ok((status, _)) => SyncState::Unknown(format!("port {} responds with {status}", self.number)),
            Err(error) => SyncState::Unknown(format!("port {}: {error}", self.number)),
        }
    }

    /// Why a worker or a bridge cannot use its Kafka, if it cannot. The pod serves `local_path` by itself, and `kafka_path`
    /// with a request to Kafka. A pod that responds to neither has no known problem: a NetworkPolicy may hide it.
    pub(crate) async fn kafka_problem(&self, local_path: &str, kafka_path: &str) -> Option<String> {
        match join(self.get(local_path), self.get(kafka_path)).await {
            (_, Ok((500.., error))) => error["message"].as_str().map(str::to_owned),
            (Ok(_), Err(_)) => Some("its Kafka does not respond".to_owned()),
            _ => None,
        }
    }

    /// Why a worker of Connect is not healthy, if it is not.
    pub(crate) async fn worker_problem(&self) -> Option<String> {
        match self.get("/health").await {
            Ok((200, _)) => None,
            Ok((_, health)) => health["message"].as_str().map(str::to_owned),
            Err(error) => Some(format!("its health cannot be read: {error}")),
        }
    }
}

/// The admin ports of brokers, by the names of their pods.
#[derive(Default)]
pub(crate) struct AdminPorts(BTreeMap<String, ProbePort>);

impl AdminPorts {
    /// Those of the pods of these pools.
    pub(crate) fn of(observed: &ObservedState, pools: &[&Object]) -> AdminPorts {
        let pods = pools.iter().flat_map(|pool| health::pods_of(observed, pool));
        let ports = pods.filter_map(|pod| Some((pod.id.name.clone(), ProbePort::of(pod, ADMIN.name)?)));
        AdminPorts(ports.collect_map())
    }

    /// Asks all brokers at once whether they are in sync.
    pub(crate) async fn sync_states(&self) -> BTreeMap<String, SyncState> {
        let states = join_all(self.0.values().map(ProbePort::sync_state)).await;
        self.0.keys().cloned().zip(states).collect_map()
    }
}
