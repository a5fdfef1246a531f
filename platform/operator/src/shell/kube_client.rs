//! Executes the steps that change Kubernetes objects.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Event, Node};
use klamm_protocol::CollectMap;
use kube::api::{Api, ApiResource, DeleteParams, DynamicObject, ListParams, Patch, PatchParams, PostParams};
use serde_json::{Value, json};

use crate::health;
use crate::object::{CLUSTER, Kind, Labels, MANAGED_BY, OPERATOR, Object, ObjectId};
use crate::plan::{ObservedState, Step};
use crate::racks::RACK;

/// A client of the Kubernetes API server.
pub(crate) struct KubeClient {
    client: kube::Client,
    resources: BTreeMap<Kind, ApiResource>,
}

impl KubeClient {
    /// Creates a client for these kinds.
    pub(crate) fn new(client: kube::Client, resources: BTreeMap<Kind, ApiResource>) -> KubeClient {
        KubeClient { client, resources }
    }

    /// Whether the API server has a kind.
    pub(crate) fn has_kind(&self, kind: Kind) -> bool {
        self.resources.contains_key(&kind)
    }

    fn api(&self, id: &ObjectId) -> Result<Api<DynamicObject>, String> {
        let resource = self.resources.get(&id.kind);
        let resource = resource.ok_or_else(|| format!("the API server has no {}", id.kind.api().plural))?;
        Ok(Api::namespaced_with(self.client.clone(), &id.namespace, resource))
    }

    /// Fetches an object that is not watched.
    pub(crate) async fn get(&self, id: &ObjectId) -> Result<Option<Object>, String> {
        let found = self
            .api(id)?
            .get_opt(&id.name)
            .await
            .map_err(|error| error.to_string())?;
        let json = found
            .map(serde_json::to_value)
            .transpose()
            .map_err(|error| error.to_string())?;
        Ok(json.and_then(|json| Object::new(id.kind, json)))
    }

    /// The pods with these labels, as the API server has them at this moment.
    pub(crate) async fn pods(
        &self,
        namespace: &str,
        labels: &str,
    ) -> Result<BTreeMap<ObjectId, Object>, String> {
        let api = self.api(&ObjectId::new(Kind::Pod, namespace, ""))?;
        let found = api.list(&ListParams::default().labels(labels)).await;
        let found = found.map_err(|error| error.to_string())?.items.into_iter();
        let pods = found.filter_map(|pod| Object::new(Kind::Pod, trim_pod(&json!(pod))));
        Ok(pods.map(|pod| (pod.id.clone(), pod)).collect_map())
    }

    /// The `TLSRoute`s of a cluster, whoever has made them. No watch covers them.
    pub(crate) async fn routes(&self, namespace: &str, cluster: &str) -> Result<Vec<Object>, String> {
        let api = self.api(&ObjectId::new(Kind::TlsRoute, namespace, "")).map_err(|_| {
            "the API server has no TLSRoute of gateway.networking.k8s.io/v1: install the Gateway API, and restart the operator"
        })?;
        let of_cluster = ListParams::default().labels(&format!("{CLUSTER}={cluster}"));
        let found = api.list(&of_cluster).await.map_err(message)?;
        let route = |route: &DynamicObject| {
            let mut route = Object::new(Kind::TlsRoute, json!(route))?;
            // The items of a list may lack their type.
            route.json["kind"] = json!(Kind::TlsRoute.api().kind);
            self.set_api_version(&mut route);
            Some(route)
        };
        Ok(found.iter().filter_map(route).collect())
    }

    /// The events that may say why pods of these StatefulSets are missing or have not started.
    pub(crate) async fn events(
        &self,
        observed: &ObservedState,
        sets: &[&Object],
    ) -> BTreeMap<ObjectId, Vec<Value>> {
        let objects = Vec::from_iter(sets.iter().flat_map(|set| health::unexplained(observed, set)));
        let mut events = BTreeMap::new();
        for object in objects {
            let (id, uid) = (&object.id, object.text("/metadata/uid").unwrap_or_default());
            let query = ListParams::default().fields(&format!("involvedObject.uid={uid}"));
            match self.event_api(id).list(&query).await {
                Ok(found) => {
                    _ = events.insert(id.clone(), Vec::from_iter(found.iter().map(|event| json!(event))))
                }
                Err(error) => tracing::warn!("operator: the events of {id}: {error}"),
            }
        }
        events
    }

    fn event_api(&self, id: &ObjectId) -> Api<DynamicObject> {
        Api::namespaced_with(
            self.client.clone(),
            &id.namespace,
            &ApiResource::erase::<Event>(&()),
        )
    }

    /// The labels of a Kubernetes node.
    pub(crate) async fn node_labels(&self, name: &str) -> Result<Labels, String> {
        let nodes: Api<DynamicObject> = Api::all_with(self.client.clone(), &ApiResource::erase::<Node>(&()));
        let found = nodes.get(name).await.map_err(|error| error.to_string())?;
        Ok(found.metadata.labels.unwrap_or_default())
    }

    /// Executes one step. `is_known` returns whether the operator has seen an object of this name that it
    /// created itself.
    ///
    /// # Errors
    /// The API server's error. It is not an error if the object has changed or was deleted meanwhile: a watch
    /// reports that.
    pub(crate) async fn take(
        &self,
        owner_id: &ObjectId,
        step: Step,
        is_known: impl Fn(&ObjectId) -> bool,
    ) -> Result<(), String> {
        if let Step::Create(object) | Step::Apply(object) = &step
            && !is_known(&object.id)
            && let Some(existing) = self.get(&object.id).await?
            && (existing.label(MANAGED_BY) != Some(OPERATOR) || existing.cluster() != object.cluster())
        {
            return Err(format!("there is another {}", object.id));
        }
        let done = match step {
            Step::Create(mut object) => {
                self.set_api_version(&mut object);
                let made = serde_json::from_value(object.json).map_err(|error| error.to_string())?;
                let done = self.api(&object.id)?.create(&PostParams::default(), &made).await;
                done.map(|_| ())
            }
            Step::Apply(mut object) => {
                self.set_api_version(&mut object);
                let how = PatchParams::apply(OPERATOR).force();
                self.api(&object.id)?
                    .patch(&object.id.name, &how, &Patch::Apply(&object.json))
                    .await
                    .map(|_| ())
            }
            Step::Delete(id) => self
                .api(&id)?
                .delete(&id.name, &DeleteParams::default())
                .await
                .map(|_| ()),
            Step::Status(status) => {
                let change = Patch::Merge(json!({ "status": status }));
                self.api(owner_id)?
                    .patch_status(&owner_id.name, &PatchParams::default(), &change)
                    .await
                    .map(|_| ())
            }
            Step::Patch(id, change) => self
                .api(&id)?
                .patch(&id.name, &PatchParams::default(), &Patch::Merge(change))
                .await
                .map(|_| ()),
            Step::Event(event) => {
                self.record(owner_id, event).await;
                Ok(())
            }
            Step::Change(_) => return Err("a change inside the cluster is not one of Kubernetes".to_owned()),
        };
        match done {
            done if has_code(&done, 404) || has_code(&done, 409) => Ok(()),
            done => done.map_err(message),
        }
    }

    /// Records an event. A failure is only logged: the status has the same information.
    async fn record(&self, owner_id: &ObjectId, event: Value) {
        let events = self.event_api(owner_id);
        let Ok(event) = serde_json::from_value(event) else {
            return;
        };
        let done = events.create(&PostParams::default(), &event).await;
        if !has_code(&done, 409)
            && let Err(error) = done
        {
            tracing::warn!("operator: {owner_id}: no event is recorded: {error}");
        }
    }

    /// Sets the object's API version to the one that the API server serves.
    fn set_api_version(&self, object: &mut Object) {
        if let Some(resource) = self.resources.get(&object.id.kind) {
            object.json["apiVersion"] = json!(resource.api_version);
        }
    }
}

/// The kind `TLSRoute`, if the API server has it.
pub(crate) async fn discover_routes(client: &kube::Client) -> Result<Option<ApiResource>, String> {
    let routes = built_in(Kind::TlsRoute);
    let served = match client.list_api_group_resources(&routes.api_version).await {
        Err(kube::Error::Api(status)) if status.code == 404 => return Ok(None),
        served => served.map_err(|error| error.to_string())?,
    };
    let is_served = served.resources.iter().any(|each| each.name == routes.plural);
    Ok(is_served.then_some(routes))
}

/// Where the API server has a kind in this version.
pub(crate) fn resource(kind: Kind, version: &str) -> ApiResource {
    let api = kind.api();
    ApiResource {
        group: api.group.to_owned(),
        version: version.to_owned(),
        api_version: match api.group {
            "" => version.to_owned(),
            group => format!("{group}/{version}"),
        },
        kind: api.kind.to_owned(),
        plural: api.plural.to_owned(),
    }
}

/// The same for a kind with one version.
pub(crate) fn built_in(kind: Kind) -> ApiResource {
    resource(kind, kind.api().versions[0])
}

/// The few fields of a pod that the operator reads. The others would take memory, and wake workers when they change.
pub(crate) fn trim_pod(pod: &Value) -> Value {
    let (of, status) = (&pod["metadata"], &pod["status"]);
    let annotations = of["annotations"].as_object().into_iter().flatten();
    let annotations =
        annotations.filter(|(name, _)| name.starts_with("strimzi.io/") || name.starts_with(RACK));
    let annotations: Value = annotations
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();
    let list = |name: &str| status[name].as_array().into_iter().flatten();
    let conditions: Vec<&Value> = list("conditions")
        .filter(|each| each["type"] == "Ready" || each["type"] == "PodScheduled" && each["status"] == "False")
        .collect();
    let end = |state: &Value| {
        let end = &state["terminated"];
        json!({ "exitCode": end["exitCode"], "reason": end["reason"], "message": end["message"] })
    };
    let statuses = list("containerStatuses").map(|each| {
        let state = &each["state"];
        json!({
            "name": each["name"],
            "state": { "running": state["running"], "waiting": state["waiting"], "terminated": end(state) },
            "lastState": { "terminated": end(&each["lastState"]) },
        })
    });
    let containers = pod["spec"]["containers"].as_array().into_iter().flatten();
    let containers = containers.map(|each| {
        let scheme = &each["readinessProbe"]["httpGet"]["scheme"];
        json!({ "ports": each["ports"], "readinessProbe": { "httpGet": { "scheme": scheme } } })
    });
    json!({
        "metadata": {
            "name": of["name"], "namespace": of["namespace"], "labels": of["labels"], "annotations": annotations,
            "uid": of["uid"], "deletionTimestamp": of["deletionTimestamp"],
        },
        "spec": { "nodeName": pod["spec"]["nodeName"], "containers": containers.collect::<Value>() },
        "status": {
            "phase": status["phase"], "hostIP": status["hostIP"], "podIP": status["podIP"],
            "conditions": conditions, "containerStatuses": statuses.collect::<Value>(),
        },
    })
}

/// An error as a sentence for a status.
pub(crate) fn message(error: kube::Error) -> String {
    match error {
        kube::Error::Api(status) => status.message,
        error => error.to_string(),
    }
}

fn has_code<T>(done: &Result<T, kube::Error>, code: u16) -> bool {
    matches!(done, Err(kube::Error::Api(status)) if status.code == code)
}
