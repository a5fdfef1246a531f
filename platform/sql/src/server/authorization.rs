//! Decides what a Kafka user may see and change in the metastore, which all users share.
//!
//! The brokers authorize access to topics and records, since each user has separate connections. This module covers the
//! data that the server holds itself.
//!
//! | to | right |
//! |---|---|
//! | see a stream or table | DESCRIBE of its topic |
//! | declare a stream, table or type | WRITE of any topic, or CREATE or ALTER of its own |
//! | see a query | being its owner, or READ of its sources and DESCRIBE of its sink |
//! | start a query | READ of its sources, WRITE of its sink |
//! | delete a table's row | WRITE of its topic |
//! | replace, alter, drop, pause or terminate | being the owner, or ALTER of the topic or sink |
//! | drop a type | being its owner, or ALTER of the cluster |

use std::collections::{BTreeMap, BTreeSet};

use klamm_http::Account;
use klamm_http::acl::{CLUSTER, Operation, ResourceType};

use crate::catalog::DataSource;
use crate::language::{ParsedStatement, Statement};
use crate::metastore::{Metastore, PersistentQuery, StatementEffects};
use crate::settings::Settings;

/// The name of SQL's requests in the audit log.
pub(crate) const AUDIT_REQUEST_NAME: &str = "SQL";

/// The user who created each source, query and type, in stored form. An object that was created with the server's own
/// rights has no owner.
#[derive(Clone, Debug, Default)]
pub(crate) struct Owners {
    sources: BTreeMap<String, String>,
    queries: BTreeMap<String, String>,
    /// Lists every type, even without an owner, so that `IF NOT EXISTS` cannot take one over.
    types: BTreeMap<String, Option<String>>,
    /// The topics that each stream or table was selected from. Its statement reveals information about them.
    origins: BTreeMap<String, Vec<String>>,
}

impl Owners {
    /// Notes the owner of a statement that was applied to `metastore`.
    pub(crate) fn note(
        &mut self,
        metastore: &Metastore,
        statement: &Statement,
        applied: &StatementEffects,
        owner: Option<&str>,
    ) {
        let set = |owners: &mut BTreeMap<String, String>, name: &str| match owner {
            Some(owner) => owners.insert(name.to_owned(), owner.to_owned()),
            None => owners.remove(name),
        };
        let started = applied.started.as_ref().and_then(|id| metastore.queries.get(id));
        if let Some(query) = started {
            set(&mut self.queries, &query.id);
        }
        for id in &applied.terminated {
            self.queries.remove(id);
        }
        if let Statement::CreateType { name, .. } = statement {
            self.types.entry(name.clone()).or_insert(owner.map(str::to_owned));
        } else if let Statement::DropType { name, .. } = statement {
            self.types.remove(name);
        }
        let Some(name) = source_of(statement) else { return };
        // If the effects name no topic, the statement has created nothing.
        if applied.topic.is_some() {
            set(&mut self.sources, name);
            let origins = started
                .into_iter()
                .flat_map(|query| input_topics(metastore, query));
            self.origins
                .insert(name.to_owned(), origins.map(str::to_owned).collect());
        } else if metastore.catalog.get(name).is_none() {
            self.sources.remove(name);
            self.origins.remove(name);
        }
    }

    pub(crate) fn of_source(&self, name: &str) -> Option<&str> {
        self.sources.get(name).map(String::as_str)
    }

    pub(crate) fn of_query(&self, id: &str) -> Option<&str> {
        self.queries.get(id).map(String::as_str)
    }
}

/// The stream or table that a statement creates, changes or drops.
fn source_of(statement: &Statement) -> Option<&str> {
    match statement {
        Statement::Create(create) => Some(&create.name),
        Statement::CreateAs(create) => Some(&create.name),
        Statement::Drop { name, .. } | Statement::AlterSource { name, .. } => Some(name),
        _ => None,
    }
}

/// The topics of a query's sources.
pub(crate) fn input_topics<'a>(
    metastore: &'a Metastore,
    query: &'a PersistentQuery,
) -> impl Iterator<Item = &'a str> {
    let sources = query
        .plan
        .sources
        .iter()
        .filter_map(|name| metastore.catalog.get(name));
    sources.map(|source| source.topic.as_str())
}

pub(crate) fn is_authorized(account: &Account, operation: Operation, topic: &str) -> bool {
    account.may(operation, (ResourceType::Topic, topic))
}

pub(crate) fn require(account: &Account, operation: Operation, topic: &str) -> Result<(), String> {
    account.require(AUDIT_REQUEST_NAME, operation, (ResourceType::Topic, topic))
}

/// Returns the subset of the metastore that a user may see.
pub(crate) fn visible_metastore(account: &Account, metastore: &Metastore, owners: &Owners) -> Metastore {
    let describes = |topic: &str| is_authorized(account, Operation::Describe, topic);
    let mut seen = metastore.clone();
    // The errors of a query quote the records that it reads.
    seen.queries.retain(|id, query| {
        owners.of_query(id).is_some_and(|owner| account.is(owner))
            || (describes(&query.sink.topic)
                && input_topics(metastore, query).all(|topic| is_authorized(account, Operation::Read, topic)))
    });
    seen.catalog.sources.retain(|_, source| describes(&source.topic));
    for (name, source) in &mut seen.catalog.sources {
        if !owners
            .origins
            .get(name)
            .into_iter()
            .flatten()
            .all(|topic| describes(topic))
        {
            source.statement.clear();
        }
    }
    for users in [&mut seen.catalog.readers, &mut seen.catalog.writers] {
        users.retain(|_, ids: &mut BTreeSet<String>| {
            ids.retain(|id| seen.queries.contains_key(id));
            !ids.is_empty()
        });
    }
    seen
}

/// Checks a statement that succeeds in the user's view of the metastore against the full metastore, to which all nodes
/// apply it.
///
/// # Errors
/// Fails if the user lacks a right. The message names nothing that the user may not see.
pub(crate) fn check(
    account: &Account,
    (metastore, owners): (&Metastore, &Owners),
    parsed: &ParsedStatement,
    settings: &Settings,
) -> Result<(), String> {
    let hidden = || {
        format!(
            "The statement concerns a stream, table or query that {} may not see",
            account.identity()
        )
    };
    let controls = |owner: Option<&String>, topic: &str| match owner {
        Some(owner) if account.is(owner) => Ok(()),
        _ if is_authorized(account, Operation::Describe, topic) => require(account, Operation::Alter, topic),
        _ => require(account, Operation::Describe, topic).map_err(|_| hidden()),
    };
    let before: Option<&DataSource> =
        source_of(&parsed.statement).and_then(|name| metastore.catalog.get(name));
    if let Some(source) = before {
        require(account, Operation::Describe, &source.topic).map_err(|_| hidden())?;
    }
    let mut after = metastore.clone();
    let applied = after
        .apply(&parsed.statement, &parsed.text, settings, 0)
        .map_err(|_| hidden())?;
    let is_creation = matches!(parsed.statement, Statement::Create(_) | Statement::CreateAs(_));
    if let Some(source) = before.filter(|_| !is_creation || applied.topic.is_some()) {
        controls(owners.sources.get(&source.name), &source.topic)?;
    }
    if let Statement::Control { query: id, .. } = &parsed.statement {
        for query in metastore
            .queries
            .values()
            .filter(|query| id.iter().all(|id| *id == query.id))
        {
            controls(owners.queries.get(&query.id), &query.sink.topic)?;
        }
    }
    if let Statement::DropType { name, .. } = &parsed.statement
        && let Some(owner) = owners.types.get(name)
        && !owner.as_ref().is_some_and(|owner| account.is(owner))
    {
        account.require(
            AUDIT_REQUEST_NAME,
            Operation::Alter,
            (ResourceType::Cluster, CLUSTER),
        )?;
    }
    if let Some(topic) = &applied.topic {
        require(account, Operation::Describe, &topic.name)?;
    }
    // All users share the names, so a user who only reads takes none. One who runs queries has to declare their sources.
    let topic = applied.topic.as_ref().map(|topic| topic.name.as_str());
    let manages = |topic| {
        [Operation::Create, Operation::Alter]
            .iter()
            .any(|right| is_authorized(account, *right, topic))
    };
    if (topic.is_some() || matches!(parsed.statement, Statement::CreateType { .. }))
        && !account.writes_anywhere()
        && !topic.is_some_and(manages)
    {
        let denial = account.deny(
            AUDIT_REQUEST_NAME,
            Operation::Write,
            (ResourceType::Topic, topic.unwrap_or("*")),
        );
        return Err(format!(
            "{denial}. All users share streams, tables and types, so a user who may write to no topic declares none"
        ));
    }
    if let Some(query) = applied.started.as_ref().and_then(|id| after.queries.get(id)) {
        input_topics(&after, query).try_for_each(|topic| require(account, Operation::Read, topic))?;
        require(account, Operation::Write, &query.sink.topic)?;
    }
    let mut deleted = applied.delete_topic.iter();
    deleted.try_for_each(|source| require(account, Operation::Delete, &source.topic))
}
