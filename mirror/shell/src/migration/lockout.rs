//! Decides whether copied ACLs would take away rights that the destination depends on. It does no I/O.
//!
//! New ACLs can do that in two ways. A denial wins over every grant. And with `allow.everyone.if.no.acl.found`, the first
//! ACL of a resource closes it to all principals that no ACL names. Leaving out a single denial would allow more than
//! the source does, so the caller then copies nothing.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use klamm_protocol::Str;
use klamm_security::acl::{
    Acl, AclDecision, AclRules, CLUSTER, EVERYBODY, Operation, PatternType, Permission, ResourceType,
    WILDCARD,
};

/// The rights on the cluster that cannot be given back without a super user: to change ACLs, and to replicate.
const ADMIN_OPERATIONS: [Operation; 3] = [Operation::Alter, Operation::Describe, Operation::ClusterAction];

/// The rights that `klamm mirror` needs on each mirror.
const MIRROR_OPERATIONS: [Operation; 5] = [
    Operation::Describe,
    Operation::DescribeConfigs,
    Operation::AlterConfigs,
    Operation::Alter,
    Operation::Read,
];

/// The user of `klamm mirror` in the destination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MirrorUser {
    /// No ACL applies to it.
    Super,
    Principal(String),
    /// The broker derives its name, from a certificate or a token.
    Unknown,
}

/// What a copy must leave intact in the destination.
pub(crate) struct LockoutGuard<'a> {
    pub user: &'a MirrorUser,
    /// The ACLs that are no copies.
    pub own_acls: &'a [Acl],
    /// The topics that the source lacks.
    pub own_topics: &'a [Str],
    pub mirrors: &'a [Str],
    /// Whether `allow.everyone.if.no.acl.found` may be true.
    pub allows_everyone: bool,
}

impl LockoutGuard<'_> {
    /// Why the `added` ACLs must not join the `present` ones, as a sentence with advice.
    pub(crate) fn objection<'a>(
        &self,
        present: impl Iterator<Item = &'a Acl>,
        added: &[Acl],
    ) -> Option<String> {
        let change = RuleChange::new(present, added, self.allows_everyone);
        let on_cluster =
            |principal: &str| change.loss(principal, &ADMIN_OPERATIONS, ResourceType::Cluster, CLUSTER);
        let admins = self.admins();
        let users = match self.user {
            MirrorUser::Super => Vec::new(),
            MirrorUser::Principal(principal) => vec![principal.as_str()],
            // A user that may create ACLs is one of these.
            MirrorUser::Unknown => Vec::from_iter(admins.iter().copied()),
        };
        let on_mirrors = |principal: &str| {
            let mut mirrors = self.mirrors.iter();
            mirrors.find_map(|name| change.loss(principal, &MIRROR_OPERATIONS, ResourceType::Topic, name))
        };
        let mut own_topics = self.own_topics.iter();
        let operations = [Operation::Read, Operation::Write];
        (admins
            .iter()
            .chain(&users)
            .find_map(|principal| on_cluster(principal)))
        .or_else(|| users.iter().find_map(|principal| on_mirrors(principal)))
        .or_else(|| {
            own_topics.find_map(|name| change.loss(EVERYBODY, &operations, ResourceType::Topic, name))
        })
    }

    /// The destination's own topics to which one of the `added` ACLs applies by its wildcard or prefix.
    pub(crate) fn own_topics_under(&self, added: &[Acl]) -> Vec<String> {
        let prefixes = added
            .iter()
            .filter(|acl| acl.resource_type == ResourceType::Topic);
        let prefixes: BTreeSet<&str> = prefixes
            .filter_map(|acl| match acl.pattern {
                PatternType::Prefixed => Some(&*acl.name),
                _ => (&*acl.name == WILDCARD).then_some(""),
            })
            .collect();
        let mut covered = Vec::from_iter(self.own_topics.iter().map(Str::to_string));
        covered.retain(|name| prefixes.iter().any(|prefix| name.starts_with(*prefix)));
        covered
    }

    /// The principals that may have rights on the cluster without being super users.
    fn admins(&self) -> BTreeSet<&str> {
        let grants = self.own_acls.iter().filter(|acl| {
            let is_admin = matches!(
                acl.operation,
                Operation::All | Operation::Alter | Operation::ClusterAction
            );
            is_admin && acl.resource_type == ResourceType::Cluster && acl.permission == Permission::Allow
        });
        grants.map(|acl| &*acl.principal).chain([EVERYBODY]).collect()
    }
}

/// The rules before and after a copy. The clients' addresses are not known, so an ACL for some hosts counts for all.
struct RuleChange {
    before: AclRules,
    after: AclRules,
    allows_everyone: bool,
}

impl RuleChange {
    fn new<'a>(present: impl Iterator<Item = &'a Acl>, added: &[Acl], allows_everyone: bool) -> RuleChange {
        let for_all_hosts = |acl: &Acl| Acl {
            host: WILDCARD.into(),
            ..acl.clone()
        };
        let mut before = AclRules::default();
        for acl in present {
            // Clients work in spite of a present denial for some hosts, so they are elsewhere.
            before.insert(match acl.permission {
                Permission::Allow => for_all_hosts(acl),
                Permission::Deny => acl.clone(),
            });
        }
        let mut after = before.clone();
        for acl in added {
            after.insert(match acl.permission {
                Permission::Allow => acl.clone(),
                Permission::Deny => for_all_hosts(acl),
            });
        }
        RuleChange {
            before,
            after,
            allows_everyone,
        }
    }

    /// Describes the first of these operations that the principal loses on a resource.
    fn loss(
        &self,
        principal: &str,
        operations: &[Operation],
        kind: ResourceType,
        name: &str,
    ) -> Option<String> {
        let (principals, host) = ([Arc::from(principal)], Ipv4Addr::UNSPECIFIED.into());
        let (resource, option) = match kind {
            ResourceType::Cluster => ("the cluster".to_owned(), "--cluster".to_owned()),
            _ => (format!("topic {name}"), format!("--topic {name}")),
        };
        operations.iter().find_map(|&operation| {
            let before = self.before.authorize(&principals, host, operation, kind, name);
            let was_open = self.allows_everyone && before == AclDecision::Uncovered;
            match self.after.authorize(&principals, host, operation, kind, name) {
                AclDecision::Denied(denial) if was_open || matches!(before, AclDecision::Allowed(_)) => Some(format!(
                    "an ACL that denies {} {} would take {operation} on {resource} from {principal}. If that is \
                     intended, add the ACL here with `klamm acl deny`",
                    denial.principal, denial.operation
                )),
                AclDecision::NotAllowed if was_open => Some(format!(
                    "{resource} has no ACL here, and the brokers set allow.everyone.if.no.acl.found. If that is true, \
                     the copies would shut out its present users. Give them an ACL first: `klamm acl allow USER all {option}`"
                )),
                _ => None,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// ACLs as `PERMISSION USER OPERATION TOPIC`, separated by commas. The topic `-` means the cluster.
    fn acls(text: &str) -> Vec<Acl> {
        let acl = |text: &str| {
            let words = Vec::from_iter(text.split_whitespace());
            let (resource_type, name) = match words[3] {
                "-" => (ResourceType::Cluster, CLUSTER),
                topic => (ResourceType::Topic, topic),
            };
            Acl {
                resource_type,
                pattern: PatternType::Literal,
                name: name.into(),
                principal: format!("User:{}", words[1]).into(),
                host: WILDCARD.into(),
                operation: Operation::from_name(words[2]).unwrap(),
                permission: Permission::from_name(words[0]).unwrap(),
            }
        };
        text.split_terminator(',').map(acl).collect()
    }

    #[test]
    fn a_copy_takes_no_right_from_admins_the_mirror_or_the_users_of_an_open_topic() {
        let admin = "allow ops all -, allow ops all *";
        let ops = &MirrorUser::Principal("User:ops".to_owned());
        let (root, unknown) = (&MirrorUser::Super, &MirrorUser::Unknown);
        for (user, allows_everyone, own, added, expected) in [
            (ops, false, admin, "allow ann all -, deny bob read mirrored", None),
            (
                root,
                false,
                admin,
                "deny ops alter -",
                Some("ALTER on the cluster from User:ops"),
            ),
            (root, false, admin, "deny * read mirrored", None),
            (
                ops,
                false,
                admin,
                "deny * read mirrored",
                Some("READ on topic mirrored from User:ops"),
            ),
            (
                unknown,
                false,
                admin,
                "deny ops read *",
                Some("READ on topic mirrored from User:ops"),
            ),
            (root, false, "", "allow ann all -, allow ann read *", None),
            (
                root,
                true,
                "",
                "allow ann all -",
                Some("the cluster has no ACL here"),
            ),
            (
                root,
                true,
                "allow node all -",
                "allow ann all -, allow ann read mirrored",
                None,
            ),
            (
                root,
                true,
                "",
                "allow ann read *",
                Some("topic own has no ACL here"),
            ),
            (
                ops,
                true,
                "",
                "allow ann read mirrored",
                Some("topic mirrored has no ACL here"),
            ),
        ] {
            let own_acls = acls(own);
            let guard = LockoutGuard {
                user,
                own_acls: &own_acls,
                own_topics: &["own".into()],
                mirrors: &["mirrored".into()],
                allows_everyone,
            };
            match (guard.objection(own_acls.iter(), &acls(added)), expected) {
                (Some(found), Some(part)) => assert!(found.contains(part), "{added}: {found}"),
                (found, expected) => assert_eq!(found.as_deref(), expected, "{added}"),
            }
        }
    }
}
