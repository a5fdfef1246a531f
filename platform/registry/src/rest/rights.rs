//! The users' permissions on subjects. Anonymous users, which connect from the broker's own machine, may do
//! everything.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::rejection::RawPathParamsRejection;
use axum::extract::{RawPathParams, Request, State};
use axum::http::Method;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use klamm_http::{Peer, User};
use serde_json::Value;

use crate::model::Guid;
use crate::refusal::Refusal;
use crate::state;
use crate::store::Store;

/// The operation that a request performs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Reads schemas of a subject.
    Read,
    /// Registers schemas under a subject, or changes its configuration.
    Write,
    /// Deletes versions of a subject.
    Delete,
}

impl Operation {
    fn name(self) -> &'static str {
        match self {
            Operation::Read => "Read",
            Operation::Write => "Write",
            Operation::Delete => "Delete",
        }
    }
}

/// Checks the users' permissions.
pub trait Rights: Send + Sync {
    /// Whether a user may do this with a subject; `None` is the registry as a whole.
    fn allow(&self, user: &str, from: IpAddr, operation: Operation, subject: Option<&str>) -> bool;
}

/// The state of [`check`].
#[derive(Clone)]
pub struct Guard {
    pub store: Store,
    pub rights: Arc<dyn Rights>,
}

/// The resource that a request accesses.
#[derive(Debug, PartialEq, Eq)]
enum Asked {
    /// Nothing that has rights.
    Open,
    /// One subject.
    Subject(Operation, String),
    /// The schema with this id or guid, which is readable with any of its subjects.
    Schema(String),
    /// Changes of the registry as a whole.
    Registry,
}

fn asked<'a>(method: &Method, path: &str, params: impl Iterator<Item = (&'a str, &'a str)>) -> Asked {
    let first = path.split('/').nth(1).unwrap_or_default();
    for (name, value) in params {
        match name {
            "subject" => {
                let looks_up =
                    first == "compatibility" || (first == "subjects" && !path.ends_with("/versions"));
                let operation = match *method {
                    Method::GET | Method::HEAD => Operation::Read,
                    Method::POST if looks_up => Operation::Read,
                    Method::DELETE if first == "subjects" => Operation::Delete,
                    _ => Operation::Write,
                };
                return Asked::Subject(operation, value.to_owned());
            }
            "id" | "guid" => return Asked::Schema(value.to_owned()),
            _ => {}
        }
    }
    match method.is_safe() || first.is_empty() {
        true => Asked::Open,
        false => Asked::Registry,
    }
}

/// Refuses a request that its user has no right to, and leaves subjects out of lists that the user may not read.
pub async fn check(
    State(guard): State<Guard>,
    params: Result<RawPathParams, RawPathParamsRejection>,
    request: Request,
    next: Next,
) -> Response {
    let Some(User(user)) = request.extensions().get::<User>().cloned() else {
        return next.run(request).await;
    };
    let peer = request.extensions().get::<Peer>();
    let from = peer.map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |peer| peer.address.ip());
    let allow = |operation, subject: Option<&str>| guard.rights.allow(&user, from, operation, subject);
    let path = request.uri().path().to_owned();
    let asked = match &params {
        Ok(params) => asked(request.method(), &path, params.iter()),
        // There is no such path.
        Err(_) => Asked::Open,
    };
    let refusal = match &asked {
        Asked::Open => None,
        Asked::Registry => (!allow(Operation::Write, None)).then(|| denied(Operation::Write, None)),
        Asked::Subject(operation, subject) => {
            (!allow(*operation, Some(subject))).then(|| denied(*operation, Some(subject)))
        }
        Asked::Schema(schema) => match guard.store.ask(|state| subjects(state, schema)).await {
            Ok(subjects) => {
                let may_read = subjects
                    .iter()
                    .any(|subject| allow(Operation::Read, Some(subject)));
                (!may_read).then(|| denied(Operation::Read, subjects.first().map(String::as_str)))
            }
            Err(refusal) => Some(refusal),
        },
    };
    if let Some(refusal) = refusal {
        return refusal.into_response();
    }
    let answer = next.run(request).await;
    let is_list = matches!(asked, Asked::Schema(_)) || matches!(path.as_str(), "/subjects" | "/schemas");
    if !is_list || !answer.status().is_success() {
        return answer;
    }
    let (mut head, body) = answer.into_parts();
    // The answer is in memory already.
    let bytes = to_bytes(body, usize::MAX).await.unwrap_or_default();
    let Ok(Value::Array(mut items)) = serde_json::from_slice(&bytes) else {
        return Response::from_parts(head, Body::from(bytes));
    };
    items.retain(|item| {
        let subject = item.as_str().or_else(|| item["subject"].as_str());
        subject.is_none_or(|subject| allow(Operation::Read, Some(subject)))
    });
    head.headers.remove(axum::http::header::CONTENT_LENGTH);
    Response::from_parts(head, Body::from(Value::Array(items).to_string()))
}

fn denied(operation: Operation, subject: Option<&str>) -> Refusal {
    let place = subject.map_or("the registry".to_owned(), |subject| format!("Subject: {subject}"));
    Refusal::Denied(format!(
        "User is denied operation {} on {place}",
        operation.name()
    ))
}

/// The subjects of the schema with this id or guid, in all contexts.
fn subjects(state: &state::State, schema: &str) -> Result<Vec<String>, Refusal> {
    let (id, guid) = (schema.parse().ok(), Guid::parse(schema));
    let versions = state.contexts().flat_map(|context| {
        let id = id.or_else(|| state.id_of(context, guid?));
        id.into_iter().flat_map(move |id| state.versions_of(context, id))
    });
    let subjects: Vec<String> = versions.map(|version| version.subject.to_string()).collect();
    match subjects.is_empty() {
        true => Err(Refusal::IdNotFound(schema.to_owned())),
        false => Ok(subjects),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_path_asks_for_the_right_that_it_uses() {
        let of = |method: Method, path: &str, params: &[(&str, &str)]| {
            asked(&method, path, params.iter().copied())
        };
        let subject = |operation| Asked::Subject(operation, "a".to_owned());
        let a = &[("subject", "a")][..];
        for (method, path, expected) in [
            (Method::GET, "/subjects/a/versions", subject(Operation::Read)),
            (Method::POST, "/subjects/a", subject(Operation::Read)),
            (Method::POST, "/subjects/a/versions", subject(Operation::Write)),
            (
                Method::POST,
                "/compatibility/subjects/a/versions",
                subject(Operation::Read),
            ),
            (Method::DELETE, "/subjects/a", subject(Operation::Delete)),
            (Method::PUT, "/config/a", subject(Operation::Write)),
            (Method::DELETE, "/mode/a", subject(Operation::Write)),
        ] {
            assert_eq!(of(method, path, a), expected, "{path}");
        }
        let id = &[("id", "7")][..];
        assert_eq!(
            of(Method::GET, "/schemas/ids/7", id),
            Asked::Schema("7".to_owned())
        );
        assert_eq!(of(Method::GET, "/subjects", &[]), Asked::Open);
        assert_eq!(of(Method::POST, "/", &[]), Asked::Open);
        assert_eq!(of(Method::PUT, "/config", &[]), Asked::Registry);
        let context = &[("context", ".x")][..];
        assert_eq!(of(Method::DELETE, "/contexts/.x", context), Asked::Registry);
    }
}
