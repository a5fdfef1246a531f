//! Access rules, credentials, quotas and delegation tokens.

use std::collections::BTreeSet;

use klamm_protocol::{ErrorCode, Str};
use klamm_security::acl::{Acl, AclFilter};

use super::{DecisionBuilder, invalid_request};
use crate::api_error::ApiError;
use crate::request::ControllerResponse;
use crate::security::record::{
    AclRecord, AclsChanged, QuotaRecord, QuotasChanged, ScramChanged, ScramRecord, TokenRecord, TokensChanged,
};
use crate::security::{ScramChange, SecurityRequest, SecurityResponse};

/// Access rules that one request may remove (Kafka: MAX_RECORDS_PER_USER_OP).
const MAX_ACLS_PER_REQUEST: usize = 10_000;

/// The limit on the number of filters in a DeleteAcls times the number of rules: some 0.2 s of work, during which Raft
/// sends nothing.
const MAX_COMPARISONS: usize = 10_000_000;

impl DecisionBuilder<'_> {
    pub(super) fn change_security(&mut self, request: SecurityRequest) -> ControllerResponse {
        let response = match request {
            SecurityRequest::CreateAcls(acls) => self.create_acls(acls),
            SecurityRequest::DeleteAcls(filters) => self.delete_acls(&filters),
            SecurityRequest::AlterScram(changes) => Ok(self.alter_scram(&changes)),
            SecurityRequest::AlterQuotas(changes) => {
                let known = &self.image.security.quotas;
                let changed = |(entity, key, value): &&(_, _, _)| known.get(entity, *key) != *value;
                let changed = changes.iter().filter(changed);
                let quotas: Vec<_> = changed
                    .map(|(entity, key, value)| QuotaRecord::new(entity, *key, *value))
                    .collect();
                if !quotas.is_empty() {
                    self.record(QuotasChanged { quotas });
                }
                Ok(SecurityResponse::Done)
            }
            SecurityRequest::PutToken(token) => {
                self.record(TokensChanged {
                    tokens: vec![TokenRecord::from(&token)],
                    removed: Vec::new(),
                });
                Ok(SecurityResponse::Done)
            }
            SecurityRequest::RemoveTokens(ids) => {
                self.record(TokensChanged {
                    tokens: Vec::new(),
                    removed: ids.iter().map(|id| (&**id).into()).collect(),
                });
                Ok(SecurityResponse::Done)
            }
        };
        response.map_or_else(ControllerResponse::Refused, ControllerResponse::Security)
    }

    fn create_acls(&mut self, acls: Vec<Acl>) -> Result<SecurityResponse, ApiError> {
        if acls.len() > MAX_ACLS_PER_REQUEST {
            let message = format!("A request may create at most {MAX_ACLS_PER_REQUEST} ACLs.");
            return Err(invalid_request(message));
        }
        // A rule that exists already, or twice in the request, is stored once.
        let mut rules = self.image.security.acls.clone();
        let added: Vec<AclRecord> = acls
            .into_iter()
            .filter(|acl| rules.insert(acl.clone()))
            .map(|acl| AclRecord::from(&acl))
            .collect();
        if !added.is_empty() {
            self.record(AclsChanged {
                added,
                ..AclsChanged::default()
            });
        }
        Ok(SecurityResponse::Done)
    }

    fn delete_acls(&mut self, filters: &[AclFilter]) -> Result<SecurityResponse, ApiError> {
        let rules = self.image.security.acls.clone();
        if filters.len() > 1 && filters.len().saturating_mul(rules.len()) > MAX_COMPARISONS {
            let most = (MAX_COMPARISONS / rules.len()).max(1);
            let message = format!(
                "With {} ACLs, a request may have at most {most} filters.",
                rules.len()
            );
            return Err(invalid_request(message));
        }
        let mut left = rules.clone();
        let mut deleted = Vec::with_capacity(filters.len());
        let mut removed = Vec::new();
        let mut listed = 0;
        for filter in filters {
            // If two filters select the same rule, both results list it.
            let selected: Vec<_> = rules.iter().filter(|acl| filter.selects(acl)).cloned().collect();
            removed.extend(
                selected
                    .iter()
                    .filter(|acl| left.remove(acl))
                    .map(|acl| AclRecord::from(&**acl)),
            );
            listed += selected.len();
            if listed > MAX_ACLS_PER_REQUEST {
                let message = format!("All filters together may select at most {MAX_ACLS_PER_REQUEST} ACLs.");
                return Err(invalid_request(message));
            }
            deleted.push(selected);
        }
        if !removed.is_empty() {
            self.record(AclsChanged {
                removed,
                ..AclsChanged::default()
            });
        }
        Ok(SecurityResponse::DeletedAcls(deleted))
    }

    /// Makes all changes of a user, or none.
    fn alter_scram(&mut self, changes: &[ScramChange]) -> SecurityResponse {
        let security = &self.image.security;
        let only_new = changes.contains(&ScramChange::only_new());
        let is_there = |change: &ScramChange| security.scram(&change.user, change.hash).is_some();
        let deletes_nothing = |change: &&ScramChange| change.credential.is_none() && !is_there(change);
        let refused_users: BTreeSet<&str> = changes
            .iter()
            .filter(deletes_nothing)
            .map(|change| &*change.user)
            .collect();
        let mut results = Vec::with_capacity(changes.len());
        let mut credentials = Vec::new();
        for change in changes {
            if only_new && (is_there(change) || security.was_deleted(&change.user)) {
                results.push(Ok(()));
                continue;
            }
            if refused_users.contains(&*change.user) {
                let message = "Attempt to delete a user credential that does not exist";
                results.push(Err(ApiError::new(ErrorCode::RESOURCE_NOT_FOUND, message)));
                continue;
            }
            credentials.push(ScramRecord::new(
                &change.user,
                change.hash,
                change.credential.as_ref(),
            ));
            results.push(Ok(()));
        }
        if !credentials.is_empty() {
            let users: BTreeSet<Str> = credentials.iter().map(|record| record.user.clone()).collect();
            self.record(ScramChanged { credentials });
            self.remove_tokens_of_deleted(users);
        }
        SecurityResponse::AlteredScram(results)
    }

    /// Removes the delegation tokens of those `changed_users` that have no credential left.
    fn remove_tokens_of_deleted(&mut self, mut changed_users: BTreeSet<Str>) {
        let security = &self.image.security;
        changed_users.retain(|user| !security.has_scram_user(user));
        let owners: BTreeSet<String> = changed_users.iter().map(|user| format!("User:{user}")).collect();
        let tokens = security.tokens().filter(|token| owners.contains(&*token.owner));
        let removed: Vec<Str> = tokens.map(|token| (&*token.id).into()).collect();
        if !removed.is_empty() {
            self.record(TokensChanged {
                tokens: Vec::new(),
                removed,
            });
        }
    }
}
