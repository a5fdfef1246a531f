//! Streaming SQL in ksqlDB's language: streams and tables over topics, and queries that process records as they arrive.
//!
//! `language` parses text to an AST, `expression` and `function` type-check and compile expressions, and `format`
//! converts records to rows. `plan` turns a query into a plan, `engine` runs the plan, and `metastore` holds the
//! sources and queries that statements have created. These modules are pure: they use no socket, clock, file or random
//! source. `server` connects them to a cluster, a disk and clients.

mod catalog;
mod delete;
mod engine;
mod expression;
mod format;
mod function;
mod guards;
mod insert;
mod language;
mod lookup;
mod metastore;
mod plan;
mod server;
mod settings;
mod types;
mod upgrade;
mod value;

pub use language::{ScriptStatement, StatementKind, Variables, intent, keywords, script, script_file, split};
pub use server::{
    ConnectClient, QueryProgress, TaskAccount, copy_problem, fault_counts, part, query_progress,
    task_accounts, without_secrets,
};
pub use settings::check_property;

#[cfg(test)]
mod tests;
