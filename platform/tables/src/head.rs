//! [`TableHead`]: the one object whose replacement commits a table and its rejects, and that records their owner. docs/internals/decisions/tables.md has the reasons.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::TableError;
use crate::store::{Folder, Object};

const NAME: &str = "head";

/// A head is JSON, filled up with spaces to this size.
const BYTES: usize = 512;

const FORMAT: u32 = 1;

/// How much longer than two of its intervals a writer has to respond to a challenge.
const CHALLENGE_GRACE_MS: u64 = 1_000;

pub(crate) const FOREIGN: &str = "another cluster with the same id has written this table, as a copy of the disks would. \
    Raise the topic's klamm.table.version to give this cluster a table of its own";

pub(crate) const OVERTAKEN: &str = "another node has written the table";

/// The clock and the durable record of owner epochs, which a table needs from its process and its cluster.
pub(crate) trait TableEnv {
    fn now_ms(&self) -> i64;

    fn pause(&mut self, ms: u64) -> Result<(), String>;

    /// Whether the cluster has stored this owner epoch, with its version or a later one.
    fn has_stored(&mut self, owner_epoch: OwnerEpoch) -> Result<bool, String>;

    /// Stores an owner epoch in the cluster, before a head with it is written. The cluster must keep `replace`, the
    /// epoch of the head that is being replaced.
    fn note(&mut self, owner_epoch: OwnerEpoch, replace: OwnerEpoch) -> Result<(), String>;
}

/// Identifies the process that writes a table, and a version of the head.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwnerEpoch {
    /// Random for each process.
    pub writer: u64,
    pub version: i64,
}

/// The committed state of a topic's two tables.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct TableHead {
    pub format: u32,
    #[serde(rename = "tenure")]
    pub owner_epoch: OwnerEpoch,
    /// How often the writer reads the head.
    pub watch_ms: u64,
    /// Another process has set this, to learn whether the writer is alive.
    pub challenge: u64,
    /// The metadata files.
    pub rows: Object,
    pub rejects: Option<Object>,
}

impl TableHead {
    pub(crate) fn read(folder: &Folder) -> Result<TableHead, String> {
        let content = folder.store.get(&folder.path_of(NAME), 0..BYTES as u64)?;
        let head = serde_json::from_slice::<TableHead>(&content)
            .ok()
            .filter(|head| head.format == FORMAT);
        head.ok_or_else(|| format!("{} is damaged, or from a later release", folder.url_of(NAME)))
    }

    pub(crate) fn exists(folder: &Folder) -> Result<bool, String> {
        let names = folder.store.list(&folder.path, &NAME[..NAME.len() - 1])?;
        Ok(names.iter().any(|name| name == NAME))
    }

    fn encode(&self) -> Bytes {
        let mut content = serde_json::to_vec(self).expect("a head is JSON");
        assert!(
            content.len() <= BYTES,
            "a head that is cut off would lose its table"
        );
        content.resize(BYTES, b' ');
        content.into()
    }

    fn replace(folder: &Folder, old: Option<&TableHead>, new: &TableHead) -> Result<bool, String> {
        let expected = old.map(TableHead::encode);
        folder
            .store
            .put_if(&folder.path_of(NAME), expected.as_deref(), new.encode())
    }
}

/// The right to commit a table, until another process takes it.
pub(crate) struct TableOwner {
    folder: Folder,
    writer: u64,
    watch_ms: u64,
    /// `None` before the first commit.
    pub head: Option<TableHead>,
    watched_ms: i64,
}

impl TableOwner {
    /// Takes a table over, if this cluster has written all of it and no other one is writing it.
    pub(crate) fn claim(
        folder: &Folder,
        writer: u64,
        watch_ms: u64,
        env: &mut dyn TableEnv,
    ) -> Result<TableOwner, TableError> {
        let mut owner = TableOwner {
            folder: folder.clone(),
            writer,
            watch_ms,
            head: None,
            watched_ms: env.now_ms(),
        };
        if !TableHead::exists(folder)? {
            // A table has a head before it has rows. A new table would delete existing rows as orphans.
            return match folder.store.list(&folder.path_of("rows/data"), "")?.is_empty() {
                true => Ok(owner),
                false => Err(TableError::Refused(format!(
                    "{} is missing. Raise the topic's klamm.table.version to write the table again",
                    folder.url_of(NAME)
                ))),
            };
        }
        let mut head = TableHead::read(folder)?;
        if !env.has_stored(head.owner_epoch)? {
            return Err(TableError::Refused(FOREIGN.to_owned()));
        }
        if head.owner_epoch.writer != writer {
            // Challenge the previous writer, which may still run: a fresh copy of the disks has the same owner epochs
            // as a restarted cluster.
            let challenged = TableHead {
                challenge: rand::random(),
                ..head.clone()
            };
            if !TableHead::replace(folder, Some(&head), &challenged)? {
                return Err(TableError::Failed(OVERTAKEN.to_owned()));
            }
            env.pause(2 * head.watch_ms.min(60_000) + CHALLENGE_GRACE_MS)?;
            head = TableHead::read(folder)?;
            if head.owner_epoch != challenged.owner_epoch {
                return Err(match env.has_stored(head.owner_epoch)? {
                    true => TableError::Failed(OVERTAKEN.to_owned()),
                    false => TableError::Refused(FOREIGN.to_owned()),
                });
            }
        }
        owner.head = Some(head.clone());
        // This commit fences the earlier owner: its writes in flight fail afterwards.
        owner.commit(head.rows, head.rejects, env)?;
        Ok(owner)
    }

    /// The version of the committed head.
    pub(crate) fn version(&self) -> i64 {
        self.head.as_ref().map_or(0, |head| head.owner_epoch.version)
    }

    /// Replaces the head. After an error it is unknown whether that has happened: claim the table again.
    pub(crate) fn commit(
        &mut self,
        rows: Object,
        rejects: Option<Object>,
        env: &mut dyn TableEnv,
    ) -> Result<(), String> {
        let old = self
            .head
            .as_ref()
            .map(|head| head.owner_epoch)
            .unwrap_or_default();
        let new = TableHead {
            format: FORMAT,
            owner_epoch: OwnerEpoch {
                writer: self.writer,
                version: old.version + 1,
            },
            watch_ms: self.watch_ms,
            challenge: 0,
            rows,
            rejects,
        };
        env.note(new.owner_epoch, old)?;
        if !TableHead::replace(&self.folder, self.head.as_ref(), &new)? {
            let found = TableHead::read(&self.folder)?;
            // This commit also responds to a challenge. The store's client may also have sent the write twice.
            if found != new
                && (found.owner_epoch != old || !TableHead::replace(&self.folder, Some(&found), &new)?)
            {
                return Err(OVERTAKEN.to_owned());
            }
        }
        (self.head, self.watched_ms) = (Some(new), env.now_ms());
        Ok(())
    }

    /// Fails unless the store has this owner's head at this moment.
    pub(crate) fn confirm(&self) -> Result<(), String> {
        match Some(TableHead::read(&self.folder)?.owner_epoch)
            == self.head.as_ref().map(|own| own.owner_epoch)
        {
            true => Ok(()),
            false => Err(OVERTAKEN.to_owned()),
        }
    }

    /// Responds to a challenge, and fails if another process has taken the table. Call it often: it reads the head only
    /// when that is due. A store that is down is no error here, so that the work since the last commit is kept.
    pub(crate) fn watch(&mut self, env: &mut dyn TableEnv) -> Result<(), String> {
        // One read is due in each period of the clock, since an idle writer wakes when a period begins.
        let period = |time_ms: i64| time_ms.unsigned_abs() / self.watch_ms.max(1);
        let is_due = period(env.now_ms()) != period(self.watched_ms);
        let Some(own) = self.head.clone().filter(|_| is_due) else {
            return Ok(());
        };
        self.watched_ms = env.now_ms();
        match TableHead::read(&self.folder) {
            Ok(found) if found.owner_epoch != own.owner_epoch => Err(OVERTAKEN.to_owned()),
            Ok(found) if found != own => self.commit(own.rows, own.rejects, env),
            _ => Ok(()),
        }
    }
}
