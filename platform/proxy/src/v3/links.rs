//! [`Links`]: the metadata of every resource in version 3: their kind, their own URL, and those of related ones.

use klamm_protocol::Str;
use serde_json::{Value, json};

use crate::request::segment;
use crate::response::{self, HandlerResult};

pub(crate) struct Links {
    /// The URL of the proxy.
    pub base: String,
    pub cluster: Str,
}

impl Links {
    /// The URL of a path below the cluster.
    fn url(&self, path: &[&str]) -> String {
        let path = String::from_iter(path.iter().map(|name| format!("/{}", segment(name))));
        format!("{}/v3/clusters/{}{path}", self.base, segment(&self.cluster))
    }

    /// A link to a resource.
    pub(crate) fn to(&self, path: &[&str]) -> Value {
        json!({ "related": self.url(path) })
    }

    /// A resource with these members.
    pub(crate) fn resource(&self, kind: &str, path: &[&str], members: Vec<(&str, Value)>) -> Value {
        // The steps of a resource's name are pairs, as in `topic=orders`.
        let steps = path.chunks(2).map(|step| match step {
            [kind, name] => format!("/{}={name}", kind.trim_end_matches('s')),
            _ => format!("/{}", step[0]),
        });
        let name = format!("crn:///kafka={}{}", self.cluster, String::from_iter(steps));
        let mut resource = Value::from_iter(members);
        resource["kind"] = kind.into();
        resource["metadata"] = json!({ "self": self.url(path), "resource_name": name });
        resource["cluster_id"] = self.cluster.as_str().into();
        resource
    }

    /// The response with all resources of a kind.
    pub(crate) fn list(&self, kind: &str, path: &[&str], data: Vec<Value>) -> HandlerResult {
        list(kind, &self.url(path), data.into())
    }

    pub(crate) fn all_clusters(&self, data: Value) -> HandlerResult {
        list("KafkaCluster", &format!("{}/v3/clusters", self.base), data)
    }
}

fn list(kind: &str, url: &str, data: Value) -> HandlerResult {
    let mut list = json!({ "kind": format!("{kind}List"), "metadata": { "self": url, "next": null } });
    list["data"] = data;
    response::json(200, &list)
}
