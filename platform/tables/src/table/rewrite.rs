//! Follows a change of a field's type within the commit that first has the wider type, so that no snapshot has its values
//! in two columns. See [`crate::column_moves`].

use std::collections::BTreeSet;

use super::Table;
use crate::head::TableEnv;

impl Table {
    /// Gives each field's name to the column with its present type, and moves the values that fit there. The open file must
    /// have ended.
    pub(super) fn settle_columns(&mut self, env: &mut dyn TableEnv) -> Result<(), String> {
        let moves = &mut self.next_state.column_moves;
        let last_id = self.rows.metadata.last_column_id;
        let has_new_moves =
            self.rows.schema.last_id() > last_id && moves.plan(&mut self.rows.schema, last_id);
        for id in std::mem::take(&mut self.translator.current_columns).into_values() {
            moves.name_after_field(&mut self.rows.schema, id);
        }
        if has_new_moves {
            self.rewrite_all(env)?;
        }
        Ok(())
    }

    fn rewrite_all(&mut self, env: &mut dyn TableEnv) -> Result<(), String> {
        let mut files = Vec::from_iter(self.rows.files().cloned());
        let committed = BTreeSet::from_iter(files.iter().map(|file| file.object.name.clone()));
        // No commit names these, so a sweep deletes them.
        files.append(&mut self.rows.added);
        for file in files.iter().filter(|file| !file.is_deletes) {
            let deleted = self.index.remove_file(&file.object.name);
            self.copy_live_rows(file, &deleted, env)?;
        }
        self.end_file(true)?;
        if let Some((due, _)) = &mut self.purge {
            due.clear();
        }
        self.rows.has_changed_rows = !committed.is_empty();
        self.rows.removed = committed;
        Ok(())
    }
}
