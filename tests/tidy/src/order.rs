//! The top-level modules of the broker have an order: each may use those below it, but none above it.

use std::collections::BTreeMap;

use crate::{Source, code_lines};

const BROKER: &str = "broker/src/";

/// The modules from top to bottom. Each is a directory or file in `broker/src`.
pub const ORDER: [&str; 31] = [
    "server",
    "control_plane",
    "event_router",
    "quorum",
    "login",
    "relay",
    "api",
    "gate",
    "share",
    "coordinator",
    "backup",
    "replica",
    "log_dirs",
    "metadata",
    "telemetry",
    "context",
    "lease",
    "addresses",
    "event",
    "shard_report",
    "peers",
    "job",
    "client_quota",
    "connection",
    "codec",
    "waiting",
    "audit",
    "loggers",
    "state_memory",
    "config",
    "base",
];

/// Checks that no module uses one above it.
pub fn order(sources: &[Source]) -> Vec<String> {
    let modules: Vec<(&str, &Source)> = sources
        .iter()
        .filter_map(|source| Some((module(source)?, source)))
        .collect();
    let root = sources.iter().find(|source| source.path == "broker/src/lib.rs");
    let exported = root.map(exports).unwrap_or_default();
    let mut complaints = Vec::new();
    for (module, source) in modules {
        let Some(own) = rank(module) else {
            complaints.push(format!(
                "{}: {module} is missing from the order of modules",
                source.path
            ));
            continue;
        };
        for (number, used) in uses(source) {
            let used = exported.get(&*used).copied().unwrap_or(&*used);
            if rank(used).is_some_and(|used| used < own) {
                complaints.push(source.complain(
                    number,
                    &format!("{module} stands below {used} and may not use it"),
                ));
            }
        }
    }
    complaints
}

fn rank(module: &str) -> Option<usize> {
    ORDER.iter().position(|known| *known == module)
}

/// The module of a file; none for the crate's root and its tests.
fn module(source: &Source) -> Option<&str> {
    let inside = source.path.strip_prefix(BROKER).filter(|_| source.is_rust())?;
    let is_test = inside.split('/').any(|part| matches!(part, "tests" | "tests.rs"));
    let first = inside.split('/').next()?;
    let module = first.strip_suffix(".rs").unwrap_or(first);
    (!is_test && module != "lib").then_some(module)
}

/// Names that the crate's root re-exports, with their modules.
fn exports(root: &Source) -> BTreeMap<&str, &str> {
    let mut exported = BTreeMap::new();
    for (_, line) in code_lines(root) {
        let Some((module, names)) = line
            .strip_prefix("pub use ")
            .and_then(|line| line.split_once("::"))
        else {
            continue;
        };
        let names = names.rsplit("::").next().unwrap_or_default();
        for name in names
            .split(|c: char| !c.is_alphanumeric())
            .filter(|name| !name.is_empty())
        {
            exported.insert(name, module);
        }
    }
    exported
}

/// The first names of all paths from the crate's root, with their lines, up to the tests at the end of a file.
fn uses(source: &Source) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    for (number, line) in code_lines(source) {
        if line == "mod tests {" {
            break;
        }
        for path in line.split("crate::").skip(1) {
            let names = path
                .strip_prefix('{')
                .map_or(path, |group| group.split('}').next().unwrap_or_default());
            let grouped = path.starts_with('{');
            let names = names.split(',').take(if grouped { usize::MAX } else { 1 });
            for name in names {
                let name = name
                    .trim()
                    .split(|c: char| !c.is_alphanumeric() && c != '_')
                    .next();
                found.extend(
                    name.filter(|name| !name.is_empty())
                        .map(|name| (number, name.to_owned())),
                );
            }
        }
    }
    found
}
