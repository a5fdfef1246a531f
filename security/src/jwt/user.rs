//! The claims that describe a user, with what each provider adds to say that they cannot be relied on.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::claim_path::find_claim;
use crate::Identity;

/// The user that a provider's claims describe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenUser {
    /// The name.
    pub name: String,
    /// The groups that the claims name.
    pub groups: Vec<String>,
    /// Whether the user is known to be in no other group.
    pub has_all_groups: bool,
}

impl TokenUser {
    /// This user, as access rules see it.
    pub fn identity(&self) -> Identity {
        let identity = Identity::member(&self.name, &self.groups);
        match self.has_all_groups {
            true => identity,
            false => identity.with_unknown_groups(),
        }
    }
}

/// The name of a claim that must not be accepted.
pub(super) struct RefusedClaim(pub String);

/// Reads the claims of one token. A claim that is null counts as missing.
pub(super) struct UserClaims<'a>(pub &'a Map<String, Value>);

impl UserClaims<'_> {
    fn get(&self, path: &str) -> Option<&Value> {
        find_claim(self.0, path).filter(|value| !value.is_null())
    }

    /// A user's name; `None` if the claim is missing or blank.
    pub(super) fn name(&self, path: &str) -> Result<Option<&str>, RefusedClaim> {
        let Some(value) = self.get(path) else {
            return Ok(None);
        };
        let name = value
            .as_str()
            .ok_or_else(|| RefusedClaim(path.to_owned()))?
            .trim();
        if name.is_empty() {
            return Ok(None);
        }
        let mut flags = self.verification_claims(path).iter();
        match flags.find(|flag| self.get(flag).is_some_and(|value| !is_true(value))) {
            Some(flag) => Err(RefusedClaim((*flag).to_owned())),
            None => Ok(Some(name)),
        }
    }

    /// The claims that say whether the name at `path` belongs to the user, if it is an address. Another claim, such as
    /// `preferred_username`, may repeat the address. `xms_edov` is Entra ID's.
    fn verification_claims(&self, path: &str) -> &'static [&'static str] {
        let text = |path: &str| Some(self.get(path)?.as_str()?.trim().to_lowercase());
        match text(path) {
            None => &[],
            name if name == text("email") => &["email_verified", "xms_edov"],
            name if name == text("phone_number") => &["phone_number_verified"],
            Some(_) => &[],
        }
    }

    pub(super) fn lacks_verification(&self, path: &str) -> bool {
        let flags = self.verification_claims(path);
        !flags.is_empty() && flags.iter().all(|flag| self.get(flag).is_none())
    }

    /// The distinct values of a claim that is a list, or a text with this delimiter; empty if it is missing.
    pub(super) fn list(&self, path: &str, delimiter: Option<&str>) -> Result<Vec<String>, RefusedClaim> {
        let items: Option<Vec<&str>> = match (self.get(path), delimiter) {
            (None, _) => Some(Vec::new()),
            (Some(Value::String(text)), Some(delimiter)) => Some(text.split(delimiter).collect()),
            (Some(Value::String(text)), None) => Some(vec![text]),
            (Some(Value::Array(all)), _) => all.iter().map(Value::as_str).collect(),
            (Some(_), _) => None,
        };
        let items = items.ok_or_else(|| RefusedClaim(path.to_owned()))?;
        // Keycloak repeats the name that two subgroups share.
        let mut seen = BTreeSet::new();
        let items = items.into_iter().map(str::trim);
        Ok(items
            .filter(|item| !item.is_empty() && seen.insert(*item))
            .map(str::to_owned)
            .collect())
    }

    /// The claim that stands in for the groups at `path`. Entra ID sends a reference in place of more than 200 groups, and
    /// `hasgroups` in place of more than fit into a URL.
    pub(super) fn overage_marker(&self, path: &str) -> Option<&'static str> {
        let name = plain_name(path);
        if self.list(path, None).is_ok_and(|groups| !groups.is_empty()) {
            None
        } else if (self.get("_claim_names")).is_some_and(|names| names.get(name).is_some()) {
            Some("_claim_names")
        } else {
            (name == "groups" && self.get("hasgroups").is_some_and(is_true)).then_some("hasgroups")
        }
    }
}

/// Some providers, such as Amazon Cognito, send a boolean as a text.
fn is_true(value: &Value) -> bool {
    match value {
        Value::String(text) => text.eq_ignore_ascii_case("true") || text == "1",
        other => other == true,
    }
}

/// The name of a claim that is not nested, which a setting may spell as `$.email`, `['email']` or `$.groups[*]`.
pub(super) fn plain_name(path: &str) -> &str {
    path.trim_matches(|sign: char| "$@.[]*'\"".contains(sign))
}
