//! All rules, in a form for fast checks.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use super::Acl;
use super::host::HostRule;
use super::patterns::PatternMap;
use super::types::{EVERYBODY, Operation, PatternType, Permission, ResourceType};
use crate::identity::UNKNOWN_GROUPS;

/// The result of a check. The first variant that applies is the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AclDecision<'a> {
    /// This rule denies the operation.
    Denied(&'a Arc<Acl>),
    /// This rule allows the operation, and none denies it.
    Allowed(&'a Arc<Acl>),
    /// No rule allows or denies it to the principal, but some rule matches the resource.
    NotAllowed,
    /// No rule matches the resource.
    Uncovered,
}

/// The rules of a cluster.
///
/// Rules are grouped by principal: a check reads only those of the client's principals and of `User:*`, however many
/// others there are. A clone is cheap and shares unchanged parts, so a reader can keep a consistent set as long as it
/// likes.
#[derive(Clone, Debug, Default)]
pub struct AclRules {
    all: RedBlackTreeSetSync<Arc<Acl>>,
    by_principal: RedBlackTreeMapSync<Arc<str>, ByType<Vec<ParsedAcl>>>,
    /// The number of rules for each pattern, of all principals.
    counts: ByType<usize>,
}

type ByType<T> = BTreeMap<ResourceType, PatternMap<T>>;

/// A rule in parsed form.
#[derive(Clone, Debug)]
struct ParsedAcl {
    acl: Arc<Acl>,
    host: HostRule,
    operations: OperationSet,
}

impl AclRules {
    /// Adds a rule; `false` if it exists already.
    pub fn insert(&mut self, acl: Acl) -> bool {
        if self.all.contains(&acl) {
            return false;
        }
        let acl = Arc::new(acl);
        let rule = ParsedAcl {
            // An unreadable host matches no address; such a rule cannot be created.
            host: HostRule::parse(&acl.host).unwrap_or(HostRule::Never),
            operations: OperationSet::of_rule(&acl),
            acl: Arc::clone(&acl),
        };
        for principal in principals_of(&acl) {
            self.edit(&principal, &acl, |rules| rules.push(rule.clone()));
        }
        self.all.insert_mut(acl);
        true
    }

    /// Removes exactly this rule; `false` if it did not exist.
    pub fn remove(&mut self, acl: &Acl) -> bool {
        if !self.all.remove_mut(acl) {
            return false;
        }
        for principal in principals_of(acl) {
            self.edit(&principal, acl, |rules| rules.retain(|rule| *rule.acl != *acl));
        }
        true
    }

    /// Changes the rules of a principal that have the pattern of this one.
    fn edit(&mut self, principal: &Arc<str>, acl: &Acl, change: impl FnOnce(&mut Vec<ParsedAcl>)) {
        let mut of_principal = self.by_principal.get(principal).cloned().unwrap_or_default();
        let counts = self.counts.entry(acl.resource_type).or_default();
        let patterns = of_principal.entry(acl.resource_type).or_default();
        patterns.edit(acl.pattern, &acl.name, |rules| {
            let before = rules.len();
            change(rules);
            counts.edit(acl.pattern, &acl.name, |count| {
                *count = *count + rules.len() - before;
                *count > 0
            });
            !rules.is_empty()
        });
        of_principal.retain(|_, patterns| !patterns.is_empty());
        if of_principal.is_empty() {
            self.by_principal.remove_mut(principal);
        } else {
            self.by_principal.insert_mut(Arc::clone(principal), of_principal);
        }
    }

    /// Whether the rules are unchanged since `earlier` was cloned from them.
    pub fn is_same(&self, earlier: &AclRules) -> bool {
        self.all.ptr_eq(&earlier.all)
    }

    /// Every rule.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Acl>> {
        self.all.iter()
    }

    /// How many rules there are.
    pub fn len(&self) -> usize {
        self.all.size()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Checks whether one of `principals` (`Type:name`) at `host` may perform `operation` on a resource.
    pub fn authorize(
        &self,
        principals: &[Arc<str>],
        host: IpAddr,
        operation: Operation,
        resource_type: ResourceType,
        name: &str,
    ) -> AclDecision<'_> {
        let mut allowed = None;
        for patterns in self.rules_for(principals, resource_type) {
            for rule in patterns.covering(name).flatten() {
                if !rule.operations.contain(operation) || !rule.host.covers(host) {
                    continue;
                }
                match rule.acl.permission {
                    Permission::Deny => return AclDecision::Denied(&rule.acl),
                    Permission::Allow => allowed = allowed.or(Some(&rule.acl)),
                }
            }
        }
        match allowed {
            Some(acl) => AclDecision::Allowed(acl),
            None if self.is_covered(resource_type, name) => AclDecision::NotAllowed,
            None => AclDecision::Uncovered,
        }
    }

    /// Like [`AclRules::authorize`], for a [reserved topic](super::ReservedTopics) with this stem. Every denying rule counts, but
    /// an allowing one only if it includes the stem. The result is never [`AclDecision::Uncovered`].
    pub fn authorize_reserved(
        &self,
        principals: &[Arc<str>],
        host: IpAddr,
        operation: Operation,
        topic: &str,
        stem: &str,
    ) -> AclDecision<'_> {
        if let denied @ AclDecision::Denied(_) =
            self.authorize(principals, host, operation, ResourceType::Topic, topic)
        {
            return denied;
        }
        self.rules_for(principals, ResourceType::Topic)
            .flat_map(|patterns| patterns.covering(topic).flatten())
            .find(|rule| {
                rule.operations.contain(operation)
                    && rule.host.covers(host)
                    && rule.acl.name.starts_with(stem)
            })
            .map_or(AclDecision::NotAllowed, |rule| AclDecision::Allowed(&rule.acl))
    }

    /// Whether an allowing rule has exactly this operation and name, and no rule denies it. Rules for ALL, for a prefix
    /// or for `*` do not count, as they may have been created before this right had a meaning.
    pub fn names(
        &self,
        principals: &[Arc<str>],
        host: IpAddr,
        operation: Operation,
        (resource_type, name): (ResourceType, &str),
    ) -> bool {
        let patterns = self.rules_for(principals, resource_type);
        let mut rules = patterns.filter_map(|patterns| patterns.literal(name)).flatten();
        rules.any(|rule| rule.acl.operation == operation && rule.host.covers(host))
            && matches!(
                self.authorize(principals, host, operation, resource_type, name),
                AclDecision::Allowed(_)
            )
    }

    /// Checks whether the operation is allowed on any possible resource of a type, even one that does not exist
    /// (Kafka: `Authorizer.authorizeByResourceType`). [`AclDecision::Uncovered`]: no rule matches every resource.
    pub fn authorize_any(
        &self,
        principals: &[Arc<str>],
        host: IpAddr,
        operation: Operation,
        resource_type: ResourceType,
    ) -> AclDecision<'_> {
        let says = |rule: &ParsedAcl, permission| {
            rule.acl.permission == permission && rule.operations.contain(operation) && rule.host.covers(host)
        };
        let of_every_name = || {
            self.rules_for(principals, resource_type)
                .filter_map(PatternMap::every)
                .flatten()
        };
        if let Some(rule) = of_every_name().find(|rule| says(rule, Permission::Deny)) {
            return AclDecision::Denied(&rule.acl);
        }
        if let Some(rule) = of_every_name().find(|rule| says(rule, Permission::Allow)) {
            return AclDecision::Allowed(&rule.acl);
        }
        // An allowing rule counts unless denying rules cover all of its names.
        let denies = |rules: &Vec<ParsedAcl>| rules.iter().any(|rule| says(rule, Permission::Deny));
        let is_taken = |acl: &Acl| {
            self.rules_for(principals, resource_type).any(|patterns| {
                patterns.prefixes_of(&acl.name).any(denies)
                    || acl.pattern == PatternType::Literal && patterns.literal(&acl.name).is_some_and(denies)
            })
        };
        let mut allowing = self
            .rules_for(principals, resource_type)
            .flat_map(PatternMap::all)
            .flatten()
            .filter(|rule| says(rule, Permission::Allow));
        match allowing.find(|rule| !is_taken(&rule.acl)) {
            Some(rule) => AclDecision::Allowed(&rule.acl),
            None if self
                .counts
                .get(&resource_type)
                .is_some_and(|counts| counts.every().is_some()) =>
            {
                AclDecision::NotAllowed
            }
            None => AclDecision::Uncovered,
        }
    }

    /// The rules for a type of resource that apply to one of the principals, or to all.
    fn rules_for(
        &self,
        principals: &[Arc<str>],
        resource_type: ResourceType,
    ) -> impl Iterator<Item = &PatternMap<Vec<ParsedAcl>>> {
        let names = principals.iter().map(|name| &**name).chain([EVERYBODY]);
        names.filter_map(move |name| self.by_principal.get(name)?.get(&resource_type))
    }

    fn is_covered(&self, resource_type: ResourceType, name: &str) -> bool {
        let counts = self.counts.get(&resource_type);
        counts.is_some_and(|counts| counts.covering(name).next().is_some())
    }
}

/// The principals that a rule applies to. A user whose groups are unknown may be in any group that is denied.
fn principals_of(acl: &Acl) -> impl Iterator<Item = Arc<str>> + use<> {
    let denies_group = acl.permission == Permission::Deny && acl.principal.starts_with("Group:");
    std::iter::once(Arc::clone(&acl.principal)).chain(denies_group.then(|| Arc::from(UNKNOWN_GROUPS)))
}

impl PartialEq for AclRules {
    fn eq(&self, other: &AclRules) -> bool {
        self.all == other.all
    }
}

/// A set of operations.
#[derive(Clone, Copy, Debug)]
struct OperationSet(u32);

impl OperationSet {
    /// The operations that a rule decides about. Allowing some operations implies allowing DESCRIBE; denying them
    /// does not deny DESCRIBE.
    fn of_rule(acl: &Acl) -> OperationSet {
        let bit = |operation: Operation| 1u32 << operation.number();
        let implied = match (acl.permission, acl.operation) {
            (_, Operation::All) => u32::MAX,
            (Permission::Deny, _) => 0,
            (
                Permission::Allow,
                Operation::Read | Operation::Write | Operation::Delete | Operation::Alter,
            ) => bit(Operation::Describe),
            (Permission::Allow, Operation::AlterConfigs) => bit(Operation::DescribeConfigs),
            (Permission::Allow, _) => 0,
        };
        OperationSet(bit(acl.operation) | implied)
    }

    fn contain(self, operation: Operation) -> bool {
        self.0 & (1 << operation.number()) != 0
    }
}

#[cfg(test)]
mod comparison;
#[cfg(test)]
mod tests;
