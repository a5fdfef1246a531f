//! Version 3 of Confluent's interface: `records` writes; `resources` has clusters, brokers, topics and configs; `groups` has
//! consumer groups and their lag.

mod groups;
mod links;
mod records;
mod resources;
mod splitter;

use serde_json::Value;

use self::links::Links;
pub(crate) use self::records::RecordStream;
use crate::callers::Session;
use crate::failure::{NOT_FOUND, ProxyError};
use crate::request::BufferedRequest;
use crate::response::HandlerResult;

pub(crate) fn check_cluster(session: &Session, id: &str) -> Result<(), ProxyError> {
    match session.cluster().metadata().cluster_id.as_deref() {
        Some(own) if own == id => Ok(()),
        _ => Err(ProxyError::new(
            NOT_FOUND,
            format!("this is not the cluster {id}: GET /v3/clusters has the id"),
        )),
    }
}

/// Handles a request for a path below `/v3`.
pub(crate) async fn serve(request: &BufferedRequest, path: &[&str], session: &Session) -> HandlerResult {
    let admin = &session.admin;
    let cluster = admin.cluster().metadata().cluster_id.clone().unwrap_or_default();
    let links = Links {
        base: request.base(),
        cluster,
    };
    match (request.head.method.as_str(), path) {
        ("GET", ["clusters"]) => {
            let data: Value = vec![resources::cluster(admin, &links).await?].into();
            links.all_clusters(data)
        }
        (method, ["clusters", id, rest @ ..]) => {
            check_cluster(session, id)?;
            match (method, rest) {
                ("GET", ["consumer-groups", rest @ ..]) => {
                    Box::pin(groups::serve(request, rest, admin, &links)).await
                }
                _ => Box::pin(resources::serve(request, rest, admin, &links)).await,
            }
        }
        _ => Err(request.no_such_route()),
    }
}
