//! Makes sure that a broker finds its existing data. A directory may have been written by a program that read the
//! settings differently: one that ignores `KAFKA_CFG_*`, or reads a file as Latin-1. An empty broker beside that data
//! would hide it.

use std::path::{Path, PathBuf};

use klamm_broker::config::{Assignment, Origin, table};
use klamm_storage::log_dir::{META_FILE, METADATA_DIR};
use klamm_support::{properties, text};

use super::bitnami;
use super::names::value;

const DIRECTORIES: [&str; 3] = ["log.dirs", "log.dir", "metadata.log.dir"];

/// The settings that say which node this is.
const IDENTITY: [&str; 3] = ["node.id", "broker.id", "controller.quorum.voters"];

/// Changes the assignments that would hide existing data, and returns a warning for each.
///
/// # Errors
/// If two directories have data, and only the operator knows which one counts.
pub(crate) fn keep_data(assignments: &mut Vec<Assignment>) -> Result<Vec<String>, String> {
    let mut warnings = follow_latin_1(assignments);
    let mut plain = assignments.clone();
    plain.retain(|set| !bitnami::has_set(set));
    let (requested, usual) = (DataDirectories::of(assignments), DataDirectories::of(&plain));
    if let Some(hidden) = usual.data_outside(&requested) {
        let hidden = hidden.display();
        if let Some(other) = requested.data_outside(&usual) {
            return Err(format!(
                "both {hidden} and {} have data of a broker: name the one that counts in KAFKA_LOG_DIRS and in \
                 KAFKA_CFG_LOG_DIRS",
                other.display()
            ));
        }
        for origin in remove(assignments, DIRECTORIES) {
            warnings.push(format!(
                "{origin} is ignored until the data in {hidden} is moved there"
            ));
        }
    }
    let id = |assignments| {
        value(assignments, "node.id")
            .or(value(assignments, "broker.id"))
            .unwrap_or("1")
    };
    let is_alone = value(assignments, "controller.quorum.voters").is_none_or(|voters| !voters.contains(','))
        && value(assignments, "process.roles").is_none_or(|roles| roles.contains(','));
    let stored = owner_of(&DataDirectories::of(assignments).metadata);
    if let Some(stored) =
        stored.filter(|stored| is_alone && stored == id(&plain) && stored != id(assignments))
    {
        for origin in remove(assignments, IDENTITY) {
            warnings.push(format!(
                "{origin} is ignored, as the data belongs to node {stored}"
            ));
        }
    }
    Ok(warnings)
}

/// Whether a broker has used the directories of these settings.
pub(crate) fn has_data(assignments: &[Assignment]) -> bool {
    DataDirectories::of(assignments)
        .logs
        .iter()
        .any(|dir| is_used(dir))
}

/// Lets a single broker keep its directory when it becomes `node` of a cluster. `of_cluster` has the settings of `--cluster`.
pub(crate) fn keep_single_directory(of_cluster: &mut [Assignment], node: usize) {
    for set in of_cluster.iter_mut().filter(|set| set.name == "log.dirs") {
        let numbered = Path::new(&set.value);
        let of_single = numbered.with_file_name("klamm-data");
        if !is_used(numbered) && owner_of(&of_single) == Some(node.to_string()) {
            set.value = of_single.display().to_string();
        }
    }
}

/// The node that the metadata in this directory belongs to, if Klamm has written it.
fn owner_of(dir: &Path) -> Option<String> {
    dir.join(METADATA_DIR).exists().then_some(())?;
    let stored = properties::read(&dir.join(META_FILE)).ok()?;
    let node_id = stored.into_iter().find(|property| property.name == "node.id")?;
    Some(node_id.value)
}

fn is_used(dir: &Path) -> bool {
    dir.join(META_FILE).exists()
}

/// Removes Bitnami's variables for these settings, and returns where they were set.
fn remove(assignments: &mut Vec<Assignment>, names: [&str; 3]) -> Vec<Origin> {
    let removed = assignments.extract_if(.., |set| bitnami::has_set(set) && names.contains(&&*set.name));
    removed.map(|set| set.origin).collect()
}

/// Java reads `café` in a file of UTF-8 as `cafÃ©`, and makes a directory of that name.
fn follow_latin_1(assignments: &mut [Assignment]) -> Vec<String> {
    let mut warnings = Vec::new();
    let is_of_file = |set: &&mut Assignment| matches!(set.origin, Origin::File { .. });
    for set in assignments.iter_mut().filter(is_of_file) {
        if !DIRECTORIES.contains(&&*set.name) {
            continue;
        }
        let misread = text::as_latin_1(set.value.as_bytes()).into_owned();
        let has_data = |dirs: &str| {
            dirs.split(',')
                .any(|dir| !dir.is_ascii() && is_used(Path::new(dir.trim())))
        };
        if has_data(&misread) && !has_data(&set.value) {
            warnings.push(format!("{}: {misread} is used, as it has the data", set.origin));
            set.value = misread;
        }
    }
    warnings
}

/// The directories that some settings name.
struct DataDirectories {
    logs: Vec<PathBuf>,
    metadata: PathBuf,
}

impl DataDirectories {
    fn of(assignments: &[Assignment]) -> DataDirectories {
        let path = |dir: &str| std::fs::canonicalize(dir.trim()).unwrap_or_else(|_| dir.trim().into());
        let dirs = value(assignments, "log.dirs").or(value(assignments, "log.dir"));
        let dirs = dirs.or(table::broker_setting("log.dir").and_then(|setting| setting.default));
        let logs: Vec<PathBuf> = dirs.unwrap_or_default().split(',').map(path).collect();
        let metadata = value(assignments, "metadata.log.dir").map_or_else(|| logs[0].clone(), path);
        DataDirectories { logs, metadata }
    }

    /// A directory with data that `other` would not use.
    fn data_outside(&self, other: &DataDirectories) -> Option<&Path> {
        let mut logs = self.logs.iter();
        let has_metadata = self.metadata != other.metadata && self.metadata.join(METADATA_DIR).exists();
        let found = logs.find(|dir| !other.logs.contains(dir) && is_used(dir));
        found
            .or(has_metadata.then_some(&self.metadata))
            .map(PathBuf::as_path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(dir: &Path) {
        std::fs::create_dir_all(dir.join(METADATA_DIR)).unwrap();
        std::fs::write(dir.join(META_FILE), "node.id=1\n").unwrap();
    }

    fn set(name: &str, value: &Path, origin: Origin) -> Assignment {
        Assignment {
            name: name.to_owned(),
            value: value.display().to_string(),
            origin,
        }
    }

    fn in_file(dir: &Path) -> Assignment {
        let file = "server.properties".into();
        set("log.dirs", dir, Origin::File { file, line: 1 })
    }

    #[test]
    fn a_variable_of_bitnami_hides_no_data() {
        let folder = tempfile::tempdir().unwrap();
        let (usual, requested) = (folder.path().join("usual"), folder.path().join("asked"));
        let variable = |name, value: &Path| set(name, value, Origin::Environment("KAFKA_CFG_X".into()));
        let all = vec![
            in_file(&usual),
            variable("log.dirs", &requested),
            variable("node.id", "0".as_ref()),
            variable("controller.quorum.voters", "0@kafka:9093".as_ref()),
        ];
        let kept = || {
            let mut assignments = all.clone();
            keep_data(&mut assignments).map(|warnings| (assignments, warnings.len()))
        };
        assert_eq!(kept(), Ok((all.clone(), 0)));
        fill(&usual);
        assert_eq!(kept(), Ok((vec![in_file(&usual)], 3)));
        fill(&requested);
        assert!(kept().unwrap_err().contains("name the one that counts"));
    }

    #[test]
    fn a_node_keeps_the_directory_that_it_had_as_a_single_broker() {
        let folder = tempfile::tempdir().unwrap();
        let dir = |name: &str| folder.path().join(name);
        let chosen = || {
            [1, 2].map(|node| {
                let mut of_cluster = [in_file(&dir(&format!("klamm-data-{node}")))];
                keep_single_directory(&mut of_cluster, node);
                PathBuf::from(&of_cluster[0].value)
            })
        };
        assert_eq!(chosen(), ["klamm-data-1", "klamm-data-2"].map(dir));
        fill(&dir("klamm-data"));
        assert_eq!(chosen(), ["klamm-data", "klamm-data-2"].map(dir));
        fill(&dir("klamm-data-1"));
        assert_eq!(chosen(), ["klamm-data-1", "klamm-data-2"].map(dir));
    }

    #[test]
    fn data_stays_in_the_directory_that_java_makes_of_a_name_with_accents() {
        let folder = tempfile::tempdir().unwrap();
        let (written, misread) = (
            folder.path().join("caf\u{e9}"),
            folder.path().join("caf\u{c3}\u{a9}"),
        );
        let mut assignments = vec![in_file(&written)];
        assert_eq!(keep_data(&mut assignments), Ok(Vec::new()));
        fill(&misread);
        assert_eq!(keep_data(&mut assignments).unwrap().len(), 1);
        assert_eq!(assignments, [in_file(&misread)]);
    }
}
