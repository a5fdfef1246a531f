//! The users' permissions on subjects. A request has no user only if no ACLs apply.

use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::rejection::RawPathParamsRejection;
use axum::extract::{Query, RawPathParams, Request, State};
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use klamm_http::acl::{self, CLUSTER, ResourceType};
use klamm_http::audit::PendingChange;
use klamm_http::{Account, Resource};
use serde_json::Value;

use super::request::{QueryParams as _, body};
use crate::error::RegistryError;
use crate::model::Guid;
use crate::registry::SchemaCandidate;
use crate::store::Store;
use crate::{state, subject};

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

    /// The Kafka ACL that this operation needs: one on the subject's topic, or on the cluster for the whole registry.
    fn right(self, subject: Option<&str>) -> (acl::Operation, Resource<'_>) {
        let Some(subject) = subject else {
            return (acl::Operation::AlterConfigs, (ResourceType::Cluster, CLUSTER));
        };
        let operation = match self {
            Operation::Read => acl::Operation::Describe,
            Operation::Write => acl::Operation::Write,
            Operation::Delete => acl::Operation::Delete,
        };
        (operation, (ResourceType::Topic, topic_of(subject)))
    }
}

/// The topic whose ACLs apply to a subject. A subject that is named after a record counts as a topic of that name.
fn topic_of(subject: &str) -> &str {
    let name = subject
        .strip_prefix(subject::ANY_CONTEXT)
        .unwrap_or(subject::split(subject).1);
    name.strip_suffix("-value")
        .or(name.strip_suffix("-key"))
        .unwrap_or(name)
}

/// The user of a request, whose permissions are checked.
#[derive(Clone)]
pub(crate) struct Requester(pub Account);

impl Requester {
    /// Prepares the checks of these subjects, if the ACLs are in other processes. A check denies all others then.
    pub(crate) async fn fetch_rights(&self, subjects: &[&str]) -> Result<(), RegistryError> {
        let Some(user) = self.0.remote() else {
            return Ok(());
        };
        let topics = Vec::from_iter(subjects.iter().map(|subject| topic_of(subject)));
        let fetched = Box::pin(user.fetch_rights(&topics)).await;
        fetched.map_err(|error| RegistryError::Store(error.to_string()))
    }

    /// Like [`Requester::fetch_rights`], for the stored subjects that `select` finds.
    pub(crate) async fn fetch_rights_of_stored(
        &self,
        store: &Store,
        select: &(dyn Fn(&state::State) -> Vec<Arc<str>> + Sync),
    ) -> Result<(), RegistryError> {
        if self.0.remote().is_none() {
            return Ok(());
        }
        // An error makes the store read to the end of its topic, where another node may have just added the schema.
        let find = |state: &state::State| {
            let found = Some(select(state)).filter(|found| !found.is_empty());
            found.ok_or(RegistryError::SchemaNotFound)
        };
        let found = match Box::pin(store.query(find)).await {
            Err(RegistryError::SchemaNotFound) => return Ok(()),
            found => found?,
        };
        let subjects = Vec::from_iter(found.iter().map(|subject| &**subject));
        self.fetch_rights(&subjects).await
    }

    /// Like [`Requester::fetch_rights`], for the subjects that a schema refers to.
    pub(crate) async fn fetch_rights_of_references(
        &self,
        candidate: &SchemaCandidate,
    ) -> Result<(), RegistryError> {
        let subjects = Vec::from_iter(
            candidate
                .references
                .iter()
                .flatten()
                .map(|reference| &*reference.subject),
        );
        self.fetch_rights(&subjects).await
    }

    pub(crate) fn may(&self, operation: Operation, subject: Option<&str>) -> bool {
        let (operation, resource) = operation.right(subject);
        self.0.may(operation, resource)
    }

    pub(crate) fn require(&self, operation: Operation, subject: Option<&str>) -> Result<(), RegistryError> {
        if self.may(operation, subject) {
            return Ok(());
        }
        let (right, resource) = operation.right(subject);
        self.0.deny(REQUEST, right, resource);
        let resource_name =
            subject.map_or("the registry".to_owned(), |subject| format!("Subject: {subject}"));
        Err(self.denied(operation, &resource_name))
    }

    fn denied(&self, operation: Operation, resource_name: &str) -> RegistryError {
        let denial = format!("User is denied operation {} on {resource_name}", operation.name());
        RegistryError::Denied(self.0.with_remedy(denial))
    }

    /// A schema is readable with any of its subjects. The refusal names none of them.
    pub(crate) fn require_schema(&self, schema: &str, subjects: &[Arc<str>]) -> Result<(), RegistryError> {
        if subjects
            .iter()
            .any(|subject| self.may(Operation::Read, Some(subject)))
        {
            return Ok(());
        }
        let first = subjects
            .first()
            .ok_or_else(|| RegistryError::IdNotFound(schema.to_owned()))?;
        self.require(Operation::Read, Some(first))
            .map_err(|_| self.denied(Operation::Read, &format!("Schema: {schema}")))
    }

    /// A schema shows the content of those that it refers to.
    pub(crate) fn require_references(&self, candidate: &SchemaCandidate) -> Result<(), RegistryError> {
        let mut references = candidate.references.iter().flatten();
        references.try_for_each(|reference| self.require(Operation::Read, Some(&reference.subject)))
    }

    /// Begins a change for the audit log.
    pub(crate) fn begin_change(requester: Option<&Requester>, what: String) -> PendingChange {
        PendingChange::begin(requester.map(|requester| &requester.0), REQUEST, what)
    }
}

/// The name of the registry's requests in the audit log.
const REQUEST: &str = "SchemaRegistry";

/// The resource that a request accesses.
#[derive(Debug, PartialEq, Eq)]
enum AccessedResource {
    /// A resource that needs no permission.
    Open,
    /// One subject.
    Subject(Operation, String),
    /// The schema with this id or guid, which is readable with any of its subjects.
    Schema(String),
    /// Changes of the registry as a whole.
    Registry,
}

fn accessed_resource<'a>(
    method: &Method,
    path: &str,
    params: impl Iterator<Item = (&'a str, &'a str)>,
) -> AccessedResource {
    let first = path.split('/').nth(1).unwrap_or_default();
    for (name, value) in params {
        match name {
            "subject" => {
                let looks_up =
                    first == "compatibility" || (first == "subjects" && path.matches('/').count() == 2);
                let operation = match *method {
                    Method::GET | Method::HEAD => Operation::Read,
                    Method::POST if looks_up => Operation::Read,
                    Method::DELETE if first == "subjects" => Operation::Delete,
                    _ => Operation::Write,
                };
                return AccessedResource::Subject(operation, value.to_owned());
            }
            "id" | "guid" => return AccessedResource::Schema(value.to_owned()),
            _ => {}
        }
    }
    match method.is_safe() || first.is_empty() {
        true => AccessedResource::Open,
        false => AccessedResource::Registry,
    }
}

/// Checks the rights of a request's user, and writes changes to the audit log.
pub(crate) async fn check(
    State(store): State<Store>,
    params: Result<RawPathParams, RawPathParamsRejection>,
    request: Request,
    next: Next,
) -> Response {
    let requester = request.extensions().get().cloned().map(Requester);
    let (method, path) = (request.method().clone(), request.uri().path().to_owned());
    let accessed_resource = match &params {
        Ok(params) => accessed_resource(&method, &path, params.iter()),
        // There is no such path.
        Err(_) => AccessedResource::Open,
    };
    let is_change = matches!(
        accessed_resource,
        AccessedResource::Registry | AccessedResource::Subject(Operation::Write | Operation::Delete, _)
    );
    let change = is_change.then(|| Requester::begin_change(requester.as_ref(), format!("{method} {path}")));
    let response = match requester {
        Some(requester) => run_as(requester, store, accessed_resource, request, next).await,
        None => next.run(request).await,
    };
    if let Some(change) = change {
        change.finish(response.status());
    }
    response
}

/// Refuses a request that its user has no right to, and leaves subjects out of lists that the user may not read.
async fn run_as(
    requester: Requester,
    store: Store,
    accessed_resource: AccessedResource,
    request: Request,
    next: Next,
) -> Response {
    let path = request.uri().path().to_owned();
    let (head, content) = request.into_parts();
    // The server bounds the body.
    let Ok(content) = to_bytes(content, usize::MAX).await else {
        return StatusCode::PAYLOAD_TOO_LARGE.into_response();
    };
    let checked = async {
        match &accessed_resource {
            AccessedResource::Open => Ok(()),
            AccessedResource::Registry => requester.require(Operation::Write, None),
            AccessedResource::Subject(operation, subject) => {
                requester.fetch_rights(&[subject.as_str()]).await?;
                requester.require(*operation, Some(subject))?;
                // Any user who may write a subject can make it an alias of any other.
                let resolved = store.query(|state| Ok(state.resolve_alias(subject))).await?;
                requester.fetch_rights(&[&*resolved]).await?;
                let of_alias = |_| requester.denied(*operation, &format!("Subject: {subject}"));
                requester.require(*operation, Some(&resolved)).map_err(of_alias)?;
                let Ok(candidate) = body(&content) else {
                    return Ok(());
                };
                requester.fetch_rights_of_references(&candidate).await?;
                requester.require_references(&candidate)
            }
            AccessedResource::Schema(schema) => {
                let parameters = Query::<Vec<(String, String)>>::try_from_uri(&head.uri);
                let parameters = parameters.map(|Query(all)| all).unwrap_or_default();
                let select = |state: &state::State| subjects(state, schema, parameters.text("subject"));
                requester.fetch_rights_of_stored(&store, &select).await?;
                let check = |state: &state::State| requester.require_schema(schema, &select(state));
                store.query(check).await
            }
        }
    };
    if let Err(error) = checked.await {
        return error.into_response();
    }
    let response = next.run(Request::from_parts(head, Body::from(content))).await;
    let is_list = matches!(accessed_resource, AccessedResource::Schema(_))
        || matches!(path.as_str(), "/subjects" | "/schemas");
    if !is_list || !response.status().is_success() {
        return response;
    }
    let (mut head, body) = response.into_parts();
    // The response is in memory already.
    let bytes = to_bytes(body, usize::MAX).await.unwrap_or_default();
    let Ok(Value::Array(mut items)) = serde_json::from_slice(&bytes) else {
        return Response::from_parts(head, Body::from(bytes));
    };
    if let Err(error) = requester.fetch_rights(&listed_subjects(&items)).await {
        return error.into_response();
    }
    items.retain_mut(|item| {
        if let Some(Value::Array(aliases)) = item.get_mut("aliases") {
            aliases.retain(|alias| requester.may(Operation::Read, Some(alias.as_str().unwrap_or_default())));
        }
        listed_subject(item).is_none_or(|subject| requester.may(Operation::Read, Some(subject)))
    });
    head.headers.remove(axum::http::header::CONTENT_LENGTH);
    Response::from_parts(head, Body::from(Value::Array(items).to_string()))
}

/// The subject of an item in a response.
fn listed_subject(item: &Value) -> Option<&str> {
    item.as_str().or_else(|| item["subject"].as_str())
}

/// The subjects of the items in a response, and their aliases.
fn listed_subjects(items: &[Value]) -> Vec<&str> {
    let aliases = items
        .iter()
        .filter_map(|item| item["aliases"].as_array())
        .flatten();
    items.iter().chain(aliases).filter_map(listed_subject).collect()
}

/// The subjects of the schema with this guid, or with this id in the context that a request for `subject` gets.
pub(crate) fn subjects(state: &state::State, schema: &str, subject: Option<&str>) -> Vec<Arc<str>> {
    let of = |context: &str, id| -> Vec<Arc<str>> {
        let versions = state.versions_of(context, id);
        versions.map(|version| Arc::clone(&version.subject)).collect()
    };
    if let Some(guid) = Guid::parse(schema) {
        let ids = state
            .contexts()
            .filter_map(|context| Some((context, state.id_of(context, guid)?)));
        return ids.flat_map(|(context, id)| of(context, id)).collect();
    }
    let subject = subject.map(|subject| state.resolve_alias(subject));
    let found = |id| Some(of(&state.context_with(id, subject.as_deref())?, id));
    schema.parse().ok().and_then(found).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_path_asks_for_the_right_that_it_uses() {
        let of = |method: Method, path: &str, params: &[(&str, &str)]| {
            accessed_resource(&method, path, params.iter().copied())
        };
        let subject = |operation| AccessedResource::Subject(operation, "a".to_owned());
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
            AccessedResource::Schema("7".to_owned())
        );
        assert_eq!(of(Method::GET, "/subjects", &[]), AccessedResource::Open);
        assert_eq!(of(Method::POST, "/", &[]), AccessedResource::Open);
        assert_eq!(of(Method::PUT, "/config", &[]), AccessedResource::Registry);
        let context = &[("context", ".x")][..];
        assert_eq!(
            of(Method::DELETE, "/contexts/.x", context),
            AccessedResource::Registry
        );
    }
}
