//! [`AllowedDirectories`]: where connectors may read and write files.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use klamm_connect_runtime::ConnectError;
use rustix::fs::{Mode, OFlags, openat};
use rustix::io::Errno;

use super::disk::failed;

/// The worker's variable with the directories, separated by commas.
const VARIABLE: &str = "CONNECT_FILE_DIRECTORIES";

/// The directories that the worker's operator allows, without links in their paths. There is at least one.
#[derive(Clone, Debug)]
pub(crate) struct AllowedDirectories(Vec<PathBuf>);

impl AllowedDirectories {
    /// # Errors
    /// [`ConnectError::Config`] if the worker allows none that exists.
    pub(crate) fn of_worker() -> Result<AllowedDirectories, ConnectError> {
        AllowedDirectories::from_list(&std::env::var(VARIABLE).unwrap_or_default())
    }

    /// Whether the worker's operator has named any.
    pub(crate) fn are_named() -> bool {
        std::env::var(VARIABLE)
            .is_ok_and(|list| klamm_connect_runtime::settings::items(&list).next().is_some())
    }

    pub(super) fn from_list(list: &str) -> Result<AllowedDirectories, ConnectError> {
        let real = |name| {
            let real = std::fs::canonicalize(name);
            real.map_err(|error| ConnectError::Config(format!("{VARIABLE}: {name}: {error}")))
        };
        let all = klamm_connect_runtime::settings::items(list)
            .map(real)
            .collect::<Result<Vec<_>, _>>()?;
        if all.is_empty() {
            return Err(ConnectError::Config(format!(
                "this worker gives connectors no files: its variable {VARIABLE} is not set"
            )));
        }
        Ok(AllowedDirectories(all))
    }

    /// Opens a file for reading; `None` if it does not exist.
    ///
    /// # Errors
    /// [`ConnectError::Config`] if it is not allowed, and those of the file system.
    pub(crate) fn read(&self, name: &str) -> Result<Option<File>, ConnectError> {
        self.open(name, OFlags::RDONLY)
    }

    /// Opens or creates a file for appending.
    ///
    /// # Errors
    /// As [`AllowedDirectories::read`].
    pub(crate) fn append(&self, name: &str) -> Result<File, ConnectError> {
        let file = self.open(name, OFlags::RDWR | OFlags::APPEND | OFlags::CREATE)?;
        file.ok_or_else(|| ConnectError::Config(format!("the directory of {name} does not exist")))
    }

    /// Opens a file if it is in an allowed directory. A relative name starts at the first directory. A symbolic link
    /// counts as its target.
    fn open(&self, name: &str, flags: OFlags) -> Result<Option<File>, ConnectError> {
        // One message for all, so that it does not tell which files exist elsewhere.
        let refused =
            || ConnectError::Config(format!("{name} is no plain file within the worker's {VARIABLE}"));
        let (root, parts) = self.resolve(&self.0[0].join(name)).ok_or_else(refused)?;
        let (last, directories) = parts.split_last().ok_or_else(refused)?;
        // The resolved path has no links. One that appears meanwhile is not followed, and a pipe does not block.
        let safe = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        let step = |at: &File, part: &PathBuf, flags| {
            openat(at, part, safe | flags, Mode::from_raw_mode(0o666)).map(File::from)
        };
        let root = File::open(root).map_err(|error| failed(name, error))?;
        let directory = directories
            .iter()
            .try_fold(root, |at, part| step(&at, part, OFlags::DIRECTORY));
        let (file, directory) = match directory.and_then(|at| Ok((step(&at, last, flags)?, at))) {
            Ok(opened) => opened,
            Err(Errno::NOENT) => return Ok(None),
            Err(Errno::LOOP | Errno::NOTDIR | Errno::ISDIR | Errno::NXIO) => return Err(refused()),
            Err(error) => return Err(failed(name, error)),
        };
        let metadata = file.metadata().map_err(|error| failed(name, error))?;
        // Nothing tells where the other names of a hard link are.
        if !metadata.is_file() || metadata.nlink() > 1 {
            return Err(refused());
        }
        if flags.contains(OFlags::CREATE) {
            directory.sync_all().map_err(|error| failed(name, error))?;
        }
        Ok(Some(file))
    }

    /// The allowed directory that a path leads into, and the names below it. The last ones need not exist.
    fn resolve(&self, path: &Path) -> Option<(&Path, Vec<PathBuf>)> {
        let mut ancestors = path.ancestors();
        let (existing, real) =
            ancestors.find_map(|ancestor| Some((ancestor, ancestor.canonicalize().ok()?)))?;
        let root = self.0.iter().find(|root| real.starts_with(root))?;
        let parts = real.strip_prefix(root).ok()?.components();
        let parts = parts.chain(path.strip_prefix(existing).ok()?.components());
        let parts =
            parts.map(|part| matches!(part, Component::Normal(_)).then(|| PathBuf::from(part.as_os_str())));
        Some((root, parts.collect::<Option<_>>()?))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn no_name_and_no_link_leads_out_of_the_directories() {
        let top = tempfile::tempdir().unwrap();
        let at = |name: &str| top.path().join(name);
        for directory in ["open/inner", "open-not"] {
            fs::create_dir_all(at(directory)).unwrap();
        }
        for file in ["open/inner/a", "open-not/a", "open-not/b"] {
            fs::write(at(file), "text").unwrap();
        }
        for (link, target) in [
            ("door", "open"),
            ("open/near", "open/inner/a"),
            ("open/far", "open-not/a"),
            ("open/folder", "open-not"),
            ("open/dangling", "open-not/new"),
        ] {
            symlink(at(target), at(link)).unwrap();
        }
        fs::hard_link(at("open-not/b"), at("open/hard")).unwrap();
        rustix::fs::mkfifoat(rustix::fs::CWD, at("open/pipe"), Mode::RWXU).unwrap();
        let allowed = AllowedDirectories::from_list(at("door").to_str().unwrap()).unwrap();
        for name in [
            "inner/a",
            "near",
            "inner/../near",
            at("open/near").to_str().unwrap(),
        ] {
            assert!(allowed.read(name).unwrap().is_some(), "{name}");
        }
        assert!(allowed.read("later/a").unwrap().is_none());
        allowed.append("inner/new").unwrap();
        let outside = at("open-not/a");
        let names = "../open-not/a ../open-not/new gone/../../open-not/a far folder/a folder/new dangling hard pipe inner .";
        for name in names.split(' ').chain(outside.to_str()) {
            for error in [allowed.read(name).unwrap_err(), allowed.append(name).unwrap_err()] {
                assert!(error.to_string().contains("no plain file"), "{name}: {error}");
            }
        }
        assert!(!at("open-not/new").exists());
        assert!(
            AllowedDirectories::from_list(" ")
                .unwrap_err()
                .to_string()
                .contains("is not set")
        );
    }
}
