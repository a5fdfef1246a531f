//! A cache of recent authorization decisions, and the rate limit for logging denials.

use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::sync::Arc;

use klamm_security::acl::{AclRules, Operation, ResourceType};

/// Denials that are logged in one second; further ones are only counted.
const LINES_PER_SECOND: u32 = 50;

/// The number of cached decisions. The next one evicts the oldest.
const KNOWN_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Audit {
    second: Cell<u64>,
    lines: Cell<u32>,
    left_out: Cell<u64>,
    known: RefCell<DecisionCache>,
}

/// Access rules, and the decisions that were made under them.
#[derive(Debug, Default)]
struct DecisionCache {
    rules: AclRules,
    decisions: Vec<CachedDecision>,
    next: usize,
}

#[derive(Debug)]
struct CachedDecision {
    principal: Arc<str>,
    host: IpAddr,
    operation: Operation,
    resource_type: ResourceType,
    name: Box<str>,
    is_allowed: bool,
}

/// An operation of a client that has to be authorized.
pub(crate) struct AccessRequest<'a> {
    pub principal: &'a Arc<str>,
    pub host: IpAddr,
    pub operation: Operation,
    pub resource_type: ResourceType,
    pub name: &'a str,
}

impl Audit {
    /// The decision that the same rules gave before, if it is remembered.
    pub(crate) fn known(&self, rules: &AclRules, access: &AccessRequest<'_>) -> Option<bool> {
        let mut known = self.known.borrow_mut();
        if !known.rules.is_same(rules) {
            *known = DecisionCache {
                rules: rules.clone(),
                ..DecisionCache::default()
            };
        }
        let is_it = |decision: &&CachedDecision| {
            decision.operation == access.operation
                && decision.resource_type == access.resource_type
                && *decision.name == *access.name
                && decision.host == access.host
                && Arc::ptr_eq(&decision.principal, access.principal)
        };
        known
            .decisions
            .iter()
            .find(is_it)
            .map(|decision| decision.is_allowed)
    }

    pub(crate) fn remember(&self, access: &AccessRequest<'_>, is_allowed: bool) {
        let decision = CachedDecision {
            principal: Arc::clone(access.principal),
            host: access.host,
            operation: access.operation,
            resource_type: access.resource_type,
            name: access.name.into(),
            is_allowed,
        };
        let mut known = self.known.borrow_mut();
        let index = known.next;
        known.next = (index + 1) % KNOWN_MAX;
        if known.decisions.len() < KNOWN_MAX {
            known.decisions.push(decision);
        } else {
            known.decisions[index] = decision;
        }
    }

    /// Whether a denial may be logged now; if so, how many were left out before it.
    pub(crate) fn may_log_denial(&self, now_ms: u64) -> Option<u64> {
        let second = now_ms / 1000;
        if self.second.replace(second) != second {
            self.lines.set(0);
        }
        if self.lines.get() >= LINES_PER_SECOND {
            self.left_out.set(self.left_out.get() + 1);
            return None;
        }
        self.lines.set(self.lines.get() + 1);
        Some(self.left_out.take())
    }
}
