//! Chooses between a partitioned table and its partitions. The snapshot must read a row under the name that its changes
//! have in the log, which `publish_via_partition_root` of the publication decides. Pure.

use std::collections::BTreeSet;

use crate::jdbc::TableId;

/// A table of the database.
#[derive(Clone, Debug)]
pub(crate) struct CandidateTable {
    pub id: u32,
    pub table: TableId,
    pub is_partitioned: bool,
    /// The partitioned tables that it is a part of.
    pub ancestors: Vec<u32>,
    /// For a partition: whether the publication sends changes under its name.
    pub is_published: bool,
    /// Whether the include and exclude lists select it.
    pub passes_filters: bool,
    /// Whether `table.include.list` asks for it.
    pub is_listed: bool,
}

/// The tables to capture.
///
/// # Errors
/// An included table whose changes would be logged under names that are not included.
pub(crate) fn captured(
    candidates: &[CandidateTable],
    via_root: bool,
) -> Result<Vec<(u32, TableId)>, &TableId> {
    let ancestors = |is_meant: fn(&CandidateTable) -> bool| -> BTreeSet<u32> {
        let meant = candidates.iter().filter(|candidates| is_meant(candidates));
        meant
            .flat_map(|candidates| candidates.ancestors.iter().copied())
            .collect()
    };
    let wanted = candidates.iter().filter(|candidates| candidates.passes_filters);
    let chosen: Vec<&CandidateTable> = if via_root {
        let split = ancestors(|candidates| candidates.is_published);
        let whole: BTreeSet<u32> = wanted
            .clone()
            .map(|candidates| candidates.id)
            .filter(|id| !split.contains(id))
            .collect();
        let is_topmost = |candidates: &&CandidateTable| {
            whole.contains(&candidates.id) && !candidates.ancestors.iter().any(|id| whole.contains(id))
        };
        wanted.filter(is_topmost).collect()
    } else {
        let filled = ancestors(|candidates| !candidates.is_partitioned);
        let covered = ancestors(|candidates| !candidates.is_partitioned && candidates.passes_filters);
        let is_missed = |candidates: &&CandidateTable| {
            candidates.is_listed && filled.contains(&candidates.id) && !covered.contains(&candidates.id)
        };
        if let Some(missed) = wanted.clone().find(is_missed) {
            return Err(&missed.table);
        }
        wanted.filter(|candidates| !candidates.is_partitioned).collect()
    };
    Ok(chosen
        .into_iter()
        .map(|candidates| (candidates.id, candidates.table.clone()))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_row_is_captured_under_one_name() {
        // 1 has the partitions 2 and 3, and 3 has the partition 4.
        let tree = [(1, vec![]), (2, vec![1]), (3, vec![1]), (4, vec![3, 1])];
        let capture = |wanted: &[u32], published: &[u32], via_root| {
            let candidates = tree.clone().map(|(id, ancestors)| CandidateTable {
                id,
                table: TableId {
                    schema: "s".into(),
                    name: id.to_string(),
                },
                is_partitioned: id % 2 == 1,
                ancestors,
                is_published: published.contains(&id),
                passes_filters: wanted.contains(&id),
                is_listed: wanted.contains(&id),
            });
            let chosen = captured(&candidates, via_root).map_err(TableId::plain)?;
            Ok::<Vec<u32>, String>(chosen.into_iter().map(|(id, _)| id).collect())
        };
        assert_eq!(capture(&[1, 2, 3, 4], &[], true), Ok(vec![1]));
        assert_eq!(capture(&[1, 2, 3, 4], &[2, 3], true), Ok(vec![2, 3]));
        assert_eq!(capture(&[3, 4], &[], true), Ok(vec![3]));
        assert_eq!(capture(&[1, 2, 3, 4], &[2, 4], false), Ok(vec![2, 4]));
        assert_eq!(capture(&[1], &[2, 4], false), Err("s.1".to_owned()));
    }
}
