//! Returns a table to a failover's cut, in one commit. Its older rows stay, also those that the topic no longer has.
//!
//! A table of appends drops rows by their offsets. One with upserts also needs the rows that those have replaced or deleted,
//! so it returns to a snapshot, and reads the topic again from there. Rows are copied into new files: a sweep relies on a
//! removed file never coming back.

use std::collections::BTreeSet;

use klamm_formats::data::Value;

use super::{Table, read_deletes};
use crate::checkpoints::EMPTY_TABLE;
use crate::data_file::ParquetReader;
use crate::head::{TableEnv, TableOwner};
use crate::iceberg::IcebergTable;
use crate::key_order::KeyOrder;
use crate::manifest::{File, Manifest};
use crate::rows::Mode;

impl Table {
    /// Undoes the records from `ends` on, and moves [`Table::progress`] there or further back. The topic has the records from
    /// `starts` on. Returns `false`, and changes nothing, if no snapshot lies between the two. The caller then commits.
    pub(crate) fn roll_back(
        &mut self,
        ends: &[i64],
        starts: &[i64],
        env: &mut dyn TableEnv,
    ) -> Result<bool, String> {
        assert!(!self.rows.has_changes(), "a rollback begins at a commit");
        let offsets = match self.options.mode {
            Mode::Append => {
                drop_rows(&mut self.rows, ends, &self.progress.offsets, &mut self.owner, env)?;
                ends.to_vec()
            }
            Mode::Upsert => {
                let Some((sequence, offsets)) = self.checkpoint_between(starts, ends) else {
                    return Ok(false);
                };
                self.restore_snapshot(sequence, env)?;
                self.next_state.checkpoints.forget_after(sequence);
                self.key_order = KeyOrder::default();
                offsets
            }
        };
        drop_rows(
            &mut self.rejects,
            &offsets,
            &self.progress.offsets,
            &mut self.owner,
            env,
        )?;
        for (first, offset) in self.next_state.first_offsets.iter_mut().zip(&offsets) {
            *first = (*first).min(*offset);
        }
        for (index, epoch) in self.progress.epochs.iter_mut().enumerate() {
            if offsets.get(index) != self.progress.offsets.get(index) {
                *epoch = -1;
            }
        }
        self.progress.offsets = offsets;
        Ok(true)
    }

    fn checkpoint_between(&self, starts: &[i64], ends: &[i64]) -> Option<(i64, Vec<i64>)> {
        let snapshots = &self.rows.metadata.snapshots;
        let (sequence, offsets) = self
            .next_state
            .checkpoints
            .not_beyond(ends)
            .find(|(sequence, _)| {
                *sequence == EMPTY_TABLE || snapshots.iter().any(|one| one.sequence_number == *sequence)
            })?;
        let mut bounds = offsets.iter().zip(starts).zip(ends);
        let can_be_read = bounds.all(|((offset, start), end)| offset >= start.min(end));
        can_be_read.then_some((sequence, offsets))
    }

    fn restore_snapshot(&mut self, sequence: i64, env: &mut dyn TableEnv) -> Result<(), String> {
        let folder = self.rows.folder.clone();
        let snapshots = &self.rows.metadata.snapshots;
        let mut old_files = Vec::new();
        if let Some(snapshot) = snapshots.iter().find(|one| one.sequence_number == sequence) {
            let manifests = Manifest::read_list(&folder, &snapshot.list(&folder)?)?;
            old_files.extend(manifests.into_iter().flat_map(|manifest| manifest.files));
        }
        let mut old_deletes = read_deletes(&folder, old_files.iter(), &mut || self.owner.watch(env))?;
        let mut removed = BTreeSet::from_iter(self.rows.files().map(|file| file.object.name.clone()));
        for file in old_files.iter().filter(|file| !file.is_deletes) {
            let name = &file.object.name;
            let deleted = old_deletes.remove(name).unwrap_or_default();
            // The deleted positions of a file only grow, so their number shows a change.
            if removed.contains(name) && self.index.deleted_count(name) == deleted.count {
                removed.remove(name);
            } else {
                self.copy_live_rows(file, &deleted, env)?;
            }
        }
        self.end_file(true)?;
        for name in &removed {
            self.index.remove_file(name);
        }
        self.rows.removed = removed;
        self.rows.add_deletes(&mut self.index.take_deletes(true))?;
        self.rows.has_changed_rows = self.rows.has_changes();
        Ok(())
    }
}

/// Rewrites the files that have rows from `ends` on, in a table without deletes that has read up to `offsets`.
fn drop_rows(
    table: &mut IcebergTable,
    ends: &[i64],
    offsets: &[i64],
    owner: &mut TableOwner,
    env: &mut dyn TableEnv,
) -> Result<(), String> {
    let rewound = ends.iter().zip(offsets).filter(|(end, offset)| end < offset);
    let Some(lowest_end) = rewound.map(|(end, _)| *end).min() else {
        return Ok(());
    };
    let is_dropped = |partition: &Value, offset: &Value| match (partition, offset) {
        (Value::Int(partition), Value::Int(offset)) => {
            let index = *partition as usize;
            ends.get(index)
                .zip(offsets.get(index))
                .is_some_and(|(end, read)| (end..read).contains(&offset))
        }
        _ => false,
    };
    let [partition_id, offset_id] = [0, 1].map(|index| table.schema.children[0].children[index].id);
    let may_have_such_rows =
        |file: &&File| upper_bound(file, offset_id).is_none_or(|last| last >= lowest_end);
    for file in Vec::from_iter(table.files().filter(may_have_such_rows).cloned()) {
        owner.watch(env)?;
        let reader = ParquetReader::open(&table.folder, &file.object)?;
        let mut partitions = Vec::new();
        reader.column(partition_id, &mut |_, partition| partitions.push(partition))?;
        let mut dropped = Vec::new();
        reader.column(offset_id, &mut |position, offset| {
            dropped.push(is_dropped(&partitions[position as usize], &offset));
        })?;
        if !dropped.contains(&true) {
            continue;
        }
        for group in 0..reader.groups().len() {
            owner.watch(env)?;
            reader.rows(group, &mut |position, row| match dropped[position as usize] {
                true => Ok(()),
                false => table.add(&row).map(drop),
            })?;
        }
        table.end_file()?;
        table.removed.insert(file.object.name);
        table.has_changed_rows = true;
    }
    Ok(())
}

/// The highest value in a column of longs, if the manifest has it.
fn upper_bound(file: &File, column: i32) -> Option<i64> {
    let (_, _, upper) = file.metrics.bounds.iter().find(|(id, ..)| *id == column)?;
    Some(i64::from_le_bytes(upper[..].try_into().ok()?))
}
