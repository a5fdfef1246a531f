//! Decides which users, ACLs, quotas and settings of groups change in a standby. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::split_mix;

/// Entries of one kind, by a name that no entry of another kind has.
pub type SecurityEntries<T> = BTreeMap<String, T>;

/// The changes that make a standby's entries of one kind like the primary's.
#[derive(Debug, PartialEq)]
pub struct SecurityPlan<T> {
    /// The entries to create or replace.
    pub set: Vec<T>,
    /// The entries to delete, as the standby has them.
    pub delete: Vec<T>,
    /// The names of the standby's own entries that the primary has with other values.
    pub kept: Vec<String>,
    /// The hashes of the entries that are copies afterwards, with those that are deleted. Store them first: a copy that the
    /// link did not remember would stay for ever.
    pub copied: BTreeSet<u64>,
    /// The hashes of the standby's own entries.
    pub own: BTreeSet<u64>,
}

/// The journal stores these, so the function must not change.
fn hash(name: &str) -> u64 {
    name.bytes()
        .fold(0, |hash, byte| split_mix(&mut (hash ^ u64::from(byte))))
}

/// Compares the entries of both clusters. An entry is the standby's `own` if the primary lacked it when the link first saw it.
/// All others follow the primary. Values tell nothing about that: one password has another salt in each cluster. The link may
/// create a protected entry, but then leaves it alone.
pub fn plan_security<T: Clone + PartialEq>(
    (primary, standby): (&SecurityEntries<T>, &SecurityEntries<T>),
    (copied, own): (&BTreeSet<u64>, &BTreeSet<u64>),
    is_protected: impl Fn(&T) -> bool,
) -> SecurityPlan<T> {
    let mut plan = SecurityPlan {
        set: Vec::new(),
        delete: Vec::new(),
        kept: Vec::new(),
        copied: BTreeSet::new(),
        own: BTreeSet::new(),
    };
    for (name, present) in standby {
        let (hash, wanted) = (hash(name), primary.get(name));
        let is_adopted = wanted.is_some() && !own.contains(&hash);
        if is_protected(present) || !(copied.contains(&hash) || is_adopted) {
            plan.own.insert(hash);
            plan.kept
                .extend(wanted.filter(|wanted| *wanted != present).map(|_| name.clone()));
            continue;
        }
        plan.copied.insert(hash);
        match wanted {
            None => plan.delete.push(present.clone()),
            Some(wanted) => plan.set.extend((wanted != present).then(|| wanted.clone())),
        }
    }
    for (name, wanted) in primary.iter().filter(|(name, _)| !standby.contains_key(*name)) {
        plan.copied.insert(hash(name));
        plan.set.push(wanted.clone());
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Entries as `NAME=VALUE`.
    fn entries(text: &str) -> SecurityEntries<String> {
        let entry = |entry: &str| (entry.split('=').next().unwrap().to_owned(), entry.to_owned());
        text.split_whitespace().map(entry).collect()
    }

    #[test]
    fn all_entries_follow_the_primary_but_those_that_the_standby_had_first() {
        let is_protected = |entry: &String| entry.starts_with("link") || entry.starts_with("admin");
        let none = BTreeSet::new();
        let (primary, standby) = (
            entries("admin=1 alice=1 both=1 link=1"),
            entries("admin=2 both=2 local=1"),
        );
        let first = plan_security((&primary, &standby), (&none, &none), is_protected);
        assert_eq!(first.set, ["both=1", "alice=1", "link=1"]);
        assert_eq!(first.kept, ["admin"]);
        assert!(first.delete.is_empty());

        let (primary, standby) = (
            entries("alice=2 local=1"),
            entries("admin=2 alice=1 both=1 link=1 local=1"),
        );
        let second = plan_security((&primary, &standby), (&first.copied, &first.own), is_protected);
        assert_eq!(second.set, ["alice=2"]);
        assert_eq!(second.delete, ["both=1"]);
        assert_eq!(second.own, ["admin", "link", "local"].map(hash).into());
    }
}
