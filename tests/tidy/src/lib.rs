//! Rules that neither the compiler nor clippy checks: imports between crates, forbidden text in sources, names
//! without a meaning, broken tables, and broken references to pages and their headings.
//!
//! Each rule is a function from the source tree to a list of violations, `path:line: what`. `tests/house.rs` expects
//! empty lists for the real tree, and has an example of a violation for each rule.

mod circles;
mod links;
mod order;
mod retired;
mod source;
mod tables;

pub use circles::circles;
pub use links::{links, page_paths};
pub use order::{ORDER, order};
pub use retired::retired_names;
pub use source::{Source, root, sources};
pub use tables::broken_tables;

/// A crate's allowed dependencies inside the workspace, whether it may use tokio, and names that its sources may not
/// use although the dependency is allowed.
struct CrateRule {
    folder: &'static str,
    ours: &'static [&'static str],
    tokio: Tokio,
    never: &'static [&'static str],
}

enum Tokio {
    Never,
    Under(&'static str),
    Anywhere,
}

/// The crates with rules. `klamm`, `tests` and `benches` may import anything, and no crate may import them.
const CRATE_RULES: &[CrateRule] = &[
    CrateRule {
        folder: "protocol",
        ours: &["klamm-protocol-derive"],
        tokio: Tokio::Never,
        never: &[],
    },
    CrateRule {
        folder: "protocol/derive",
        ours: &[],
        tokio: Tokio::Never,
        never: &[],
    },
    CrateRule {
        folder: "storage",
        ours: &["klamm-protocol"],
        tokio: Tokio::Never,
        never: &["klamm_protocol::messages", "klamm_protocol::frame"],
    },
    CrateRule {
        folder: "consensus",
        ours: &["klamm-protocol", "klamm-security", "klamm-storage"],
        tokio: Tokio::Never,
        never: &["klamm_protocol::messages", "klamm_protocol::frame"],
    },
    CrateRule {
        folder: "tools/offline/handover",
        ours: &["klamm-protocol", "klamm-storage", "klamm-consensus"],
        tokio: Tokio::Never,
        never: &["klamm_protocol::messages", "klamm_protocol::frame"],
    },
    CrateRule {
        folder: "tools/offline/restore",
        ours: &["klamm-protocol", "klamm-storage", "klamm-consensus"],
        tokio: Tokio::Never,
        never: &["klamm_protocol::messages", "klamm_protocol::frame"],
    },
    CrateRule {
        folder: "security",
        ours: &[],
        tokio: Tokio::Never,
        never: &[],
    },
    CrateRule {
        folder: "support",
        ours: &["klamm-security"],
        tokio: Tokio::Anywhere,
        never: &[],
    },
    CrateRule {
        folder: "monitoring",
        ours: &["klamm-client", "klamm-protocol", "klamm-support"],
        tokio: Tokio::Anywhere,
        never: &[],
    },
    CrateRule {
        folder: "client",
        ours: &["klamm-protocol", "klamm-security", "klamm-support"],
        tokio: Tokio::Anywhere,
        never: &[],
    },
    CrateRule {
        folder: "mirror/decisions",
        ours: &[
            "klamm-protocol",
            "klamm-client",
            "klamm-formats",
            "klamm-monitoring",
        ],
        tokio: Tokio::Never,
        never: &[],
    },
    CrateRule {
        folder: "mirror/shell",
        ours: &[
            "klamm-protocol",
            "klamm-security",
            "klamm-client",
            "klamm-mirror-decisions",
            "klamm-monitoring",
            "klamm-support",
        ],
        tokio: Tokio::Anywhere,
        never: &[],
    },
    CrateRule {
        folder: "tools/balance",
        ours: &["klamm-protocol", "klamm-client"],
        tokio: Tokio::Anywhere,
        never: &[],
    },
    CrateRule {
        folder: "platform/formats",
        ours: &["klamm-protocol"],
        tokio: Tokio::Never,
        never: &[],
    },
    CrateRule {
        folder: "platform/http",
        ours: &["klamm-security", "klamm-client", "klamm-support"],
        tokio: Tokio::Anywhere,
        never: &[],
    },
    CrateRule {
        folder: "platform/object-store",
        ours: &["klamm-client", "klamm-support"],
        tokio: Tokio::Anywhere,
        never: &[],
    },
    CrateRule {
        folder: "platform/registry",
        ours: &[
            "klamm-protocol",
            "klamm-client",
            "klamm-formats",
            "klamm-http",
            "klamm-support",
        ],
        tokio: Tokio::Anywhere,
        never: &[],
    },
    CrateRule {
        folder: "platform/sql",
        ours: &[
            "klamm-protocol",
            "klamm-client",
            "klamm-formats",
            "klamm-http",
            "klamm-registry",
            "klamm-monitoring",
            "klamm-support",
        ],
        tokio: Tokio::Under("server"),
        never: &[],
    },
    CrateRule {
        folder: "platform/connect/runtime",
        ours: &[
            "klamm-client",
            "klamm-formats",
            "klamm-http",
            "klamm-monitoring",
            "klamm-object-store",
            "klamm-protocol",
            "klamm-security",
            "klamm-support",
        ],
        tokio: Tokio::Anywhere,
        never: &[],
    },
    CrateRule {
        folder: "platform/connectors",
        ours: &[
            "klamm-connect-runtime",
            "klamm-formats",
            "klamm-http",
            "klamm-object-store",
            "klamm-protocol",
            "klamm-security",
            "klamm-support",
        ],
        tokio: Tokio::Anywhere,
        never: &[],
    },
    CrateRule {
        folder: "platform/connect",
        ours: &[
            "klamm-client",
            "klamm-http",
            "klamm-connect-runtime",
            "klamm-connectors",
        ],
        tokio: Tokio::Anywhere,
        never: &[],
    },
    CrateRule {
        folder: "platform/operator",
        ours: &[
            "klamm-protocol",
            "klamm-client",
            "klamm-http",
            "klamm-security",
            "klamm-balance",
            "klamm-monitoring",
            "klamm-support",
        ],
        tokio: Tokio::Under("shell"),
        never: &[],
    },
    CrateRule {
        folder: "platform/console",
        ours: &[
            "klamm-protocol",
            "klamm-client",
            "klamm-formats",
            "klamm-http",
            "klamm-registry",
            "klamm-security",
            "klamm-monitoring",
            "klamm-support",
        ],
        tokio: Tokio::Anywhere,
        never: &[],
    },
    CrateRule {
        folder: "platform/tables",
        ours: &[
            "klamm-protocol",
            "klamm-client",
            "klamm-formats",
            "klamm-http",
            "klamm-registry",
            "klamm-monitoring",
            "klamm-support",
        ],
        tokio: Tokio::Anywhere,
        never: &[],
    },
    CrateRule {
        folder: "platform/proxy",
        ours: &[
            "klamm-protocol",
            "klamm-client",
            "klamm-formats",
            "klamm-http",
            "klamm-registry",
            "klamm-security",
            "klamm-support",
        ],
        tokio: Tokio::Anywhere,
        never: &[],
    },
    CrateRule {
        folder: "tools/cli",
        ours: &[
            "klamm-protocol",
            "klamm-security",
            "klamm-client",
            "klamm-balance",
            "klamm-mirror-decisions",
            "klamm-mirror-shell",
            "klamm-object-store",
            "klamm-registry",
            "klamm-sql",
            "klamm-tables",
            "klamm-monitoring",
            "klamm-support",
        ],
        tokio: Tokio::Anywhere,
        never: &[],
    },
    CrateRule {
        folder: "broker",
        ours: &[
            "klamm-protocol",
            "klamm-storage",
            "klamm-consensus",
            "klamm-client",
            "klamm-security",
            "klamm-support",
        ],
        tokio: Tokio::Under("server"),
        never: &[],
    },
];

/// Checks dependencies and `use` lines against the table.
pub fn imports(sources: &[Source]) -> Vec<String> {
    let manifests = sources
        .iter()
        .filter_map(|source| source.path.strip_suffix("/Cargo.toml"));
    let mut complaints: Vec<String> = manifests
        .filter(|folder| {
            ["mirror/", "platform/", "tools/"]
                .iter()
                .any(|top| folder.starts_with(top))
        })
        .filter(|folder| CRATE_RULES.iter().all(|rule| rule.folder != *folder))
        .map(|folder| format!("{folder}: no rule says what this crate may depend on"))
        .collect();
    for rule in CRATE_RULES {
        for source in sources {
            let Some(inside) = source
                .path
                .strip_prefix(rule.folder)
                .and_then(|p| p.strip_prefix('/'))
            else {
                continue;
            };
            if inside == "Cargo.toml" {
                complaints.extend(rule.dependencies(source));
            } else if source.is_rust() && inside.starts_with("src/") {
                complaints.extend(rule.uses(source, inside));
            }
        }
    }
    complaints
}

impl CrateRule {
    fn dependencies(&self, manifest: &Source) -> Vec<String> {
        let mut complaints = Vec::new();
        let mut inside = false;
        for (number, line) in manifest.text.lines().enumerate() {
            if line.starts_with('[') {
                inside = line == "[dependencies]";
                continue;
            }
            let name = line.split(['.', '=', ' ']).next().unwrap_or_default();
            let ours = name.starts_with("klamm-") && !self.ours.contains(&name);
            let tokio = name.starts_with("tokio") && matches!(self.tokio, Tokio::Never);
            if inside && (ours || tokio) {
                complaints
                    .push(manifest.complain(number, &format!("{} may not depend on {name}", self.folder)));
            }
        }
        complaints
    }

    fn uses(&self, source: &Source, inside: &str) -> Vec<String> {
        let tokio_free = match self.tokio {
            Tokio::Never => true,
            Tokio::Under(folder) => !inside.starts_with(&format!("src/{folder}")),
            Tokio::Anywhere => false,
        };
        let mut complaints = Vec::new();
        for (number, line) in code_lines(source) {
            if tokio_free && line.contains("tokio::") {
                complaints.push(source.complain(number, "a state machine may not use tokio"));
            }
            for never in self.never {
                if line.contains(never) {
                    complaints.push(source.complain(number, &format!("{} may not use {never}", self.folder)));
                }
            }
        }
        complaints
    }
}

/// Lines that are not comments.
fn code_lines(source: &Source) -> impl Iterator<Item = (usize, &str)> {
    source
        .text
        .lines()
        .enumerate()
        .filter(|(_, line)| !line.trim_start().starts_with("//"))
}

/// Finds postponed work, leftovers, and paths of a single machine.
pub fn leftovers(sources: &[Source]) -> Vec<String> {
    // Written in fragments, so that the rule does not find this file.
    let in_rust = [
        concat!("to", "do!("),
        concat!("unimple", "mented!("),
        concat!("db", "g!("),
        concat!("#[ig", "nore]"),
        concat!("thread::", "sleep"),
    ];
    let anywhere = [
        concat!("FIX", "ME"),
        concat!("TO", "DO"),
        concat!("XX", "X "),
        concat!("/wo", "rk/"),
        concat!("/ro", "ot/"),
        concat!("/ho", "me/"),
        concat!("/tmp/", "klamm"),
    ];
    let mut complaints = Vec::new();
    for source in sources {
        if source.path == "Cargo.lock" || source.path == "LICENSE" {
            continue;
        }
        // Benchmarks with a steady rate must wait for their clock, and a restore for a store that throttles.
        let paced =
            source.path.starts_with("benches/") || source.path == "klamm/src/commands/restore/progress.rs";
        for (number, line) in source.text.lines().enumerate() {
            let rust = in_rust
                .iter()
                .filter(|word| source.is_rust() && !(paced && word.contains("sleep")));
            for found in rust.chain(&anywhere).filter(|word| line.contains(**word)) {
                complaints.push(source.complain(number, &format!("has {found:?}")));
            }
        }
    }
    complaints
}

/// Finds module names that say nothing about the content.
pub fn names(sources: &[Source]) -> Vec<String> {
    const EMPTY: [&str; 8] = [
        "utils", "util", "common", "helpers", "helper", "manager", "misc", "new",
    ];
    let mut complaints = Vec::new();
    for source in sources {
        for part in source.path.split('/') {
            let stem = part.split('.').next().unwrap_or_default();
            if EMPTY.contains(&stem) {
                complaints.push(format!("{}: the name {stem:?} says nothing", source.path));
            }
        }
    }
    complaints
}

/// Rust files with more than `limit` lines, longest first: worth a look, but no error.
pub fn long_files(sources: &[Source], limit: usize) -> Vec<(usize, &str)> {
    let mut long: Vec<_> = sources
        .iter()
        .filter(|source| source.is_rust())
        .map(|source| (source.text.lines().count(), source.path.as_str()))
        .filter(|(lines, _)| *lines > limit)
        .collect();
    long.sort_by(|a, b| b.cmp(a));
    long
}
