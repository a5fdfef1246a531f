//! SCRAM users and access rules.

use axum::extract::{Extension, Json, Path, Query};
use axum::http::StatusCode;
use klamm_client::{Admin, Cluster};
use klamm_http::Account;
use klamm_protocol::Str;
use klamm_security::Secret;
use klamm_security::acl::{Acl, CLUSTER, Operation, PatternType, Permission, ResourceType};
use klamm_security::sasl::{Mechanism, ScramHash};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::access::Visitor;
use crate::failure::ApiError;

const HASHES: [ScramHash; 2] = [ScramHash::Sha256, ScramHash::Sha512];

pub(crate) async fn list(visitor: Visitor) -> Result<Json<Value>, ApiError> {
    let users = visitor.admin.scram_users().await?;
    let users = users.iter().map(|user| {
        let hashes = user
            .credential_infos
            .iter()
            .filter_map(|info| ScramHash::from_number(info.mechanism));
        let mechanisms = hashes.map(|hash| Mechanism::Scram(hash).name());
        json!({ "user": &*user.user, "mechanisms": mechanisms.collect::<Vec<_>>() })
    });
    Ok(Json(json!({ "users": users.collect::<Vec<_>>() })))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Password {
    password: String,
    /// Whether an existing user is an error.
    #[serde(default)]
    only_new: bool,
}

/// Sets a user's password for each SCRAM mechanism; creates the user if necessary.
pub(crate) async fn set(
    visitor: Visitor,
    account: Option<Extension<Account>>,
    Path(user): Path<String>,
    Json(body): Json<Password>,
) -> Result<Json<Value>, ApiError> {
    if body.password.trim().is_empty() {
        return Err(ApiError::bad_request("the password must not be empty"));
    }
    let name = Str::from(user);
    let exists = !visitor.admin.scram_hashes(&name).await?.is_empty();
    if exists && body.only_new {
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            format!("the user {name} exists already"),
        ));
    }
    // The sign-in drops such blanks.
    if !exists && name.trim() != &*name {
        return Err(ApiError::bad_request("a name must not begin or end with a blank"));
    }
    let admin = admin_for_changing(&name, visitor, account).await?;
    admin
        .set_password(&name, &HASHES, &Secret::new(body.password))
        .await?;
    Ok(Json(json!({ "user": &*name })))
}

pub(crate) async fn delete(
    visitor: Visitor,
    account: Option<Extension<Account>>,
    Path(user): Path<String>,
) -> Result<Json<Value>, ApiError> {
    let name = Str::from(user);
    let admin = admin_for_changing(&name, visitor, account).await?;
    if !admin.delete_user(&name).await? {
        return Err(ApiError::missing(format!("there is no user {name}")));
    }
    Ok(Json(json!({ "user": &*name })))
}

/// A visitor's usual connections break with its login, so they would lose the response to a change of that login.
async fn admin_for_changing(
    user: &str,
    visitor: Visitor,
    account: Option<Extension<Account>>,
) -> Result<Admin, ApiError> {
    let Some(own) = account.filter(|account| account.identity().name() == user) else {
        return Ok(visitor.admin);
    };
    let options = own.options_for_last_change("klamm-console");
    let options = options.map_err(|reason| ApiError::new(StatusCode::UNAUTHORIZED, reason))?;
    Ok(Admin::new(Cluster::connect(options).await?))
}

fn allow() -> String {
    "allow".to_owned()
}

fn literal() -> String {
    "literal".to_owned()
}

fn anywhere() -> String {
    "*".to_owned()
}

/// An access rule as text, as in `klamm acl`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Rule {
    #[serde(default = "allow")]
    permission: String,
    principal: String,
    operation: String,
    resource: String,
    #[serde(default)]
    name: String,
    #[serde(default = "literal")]
    pattern: String,
    #[serde(default = "anywhere")]
    host: String,
}

impl From<&Acl> for Rule {
    fn from(acl: &Acl) -> Rule {
        let word = |name: &str| name.to_ascii_lowercase();
        Rule {
            permission: word(acl.permission.name()),
            principal: acl.principal.to_string(),
            operation: word(acl.operation.name()),
            resource: word(acl.resource_type.name()),
            name: acl.name.to_string(),
            pattern: word(acl.pattern.name()),
            host: acl.host.to_string(),
        }
    }
}

impl Rule {
    fn acl(&self) -> Result<Acl, ApiError> {
        let unknown = |what: &str, word: &str| ApiError::bad_request(format!("{word} is not a valid {what}"));
        let resource_type =
            ResourceType::from_name(&self.resource).ok_or_else(|| unknown("resource", &self.resource))?;
        let name = match resource_type {
            ResourceType::Cluster => CLUSTER,
            _ => &self.name,
        };
        if name.is_empty() {
            return Err(ApiError::bad_request(
                "an ACL needs the name of its resource, or * for all",
            ));
        }
        let principal = match self.principal.contains(':') {
            true => self.principal.clone(),
            false => format!("User:{}", self.principal),
        };
        Ok(Acl {
            resource_type,
            pattern: PatternType::from_name(&self.pattern)
                .ok_or_else(|| unknown("pattern", &self.pattern))?,
            name: name.into(),
            principal: principal.into(),
            host: self.host.as_str().into(),
            operation: Operation::from_name(&self.operation)
                .ok_or_else(|| unknown("operation", &self.operation))?,
            permission: Permission::from_name(&self.permission)
                .ok_or_else(|| unknown("permission", &self.permission))?,
        })
    }
}

pub(crate) async fn rules(visitor: Visitor) -> Result<Json<Value>, ApiError> {
    let rules: Vec<Rule> = visitor.admin.acls().await?.iter().map(Rule::from).collect();
    Ok(Json(json!({ "rules": rules })))
}

pub(crate) async fn add_rule(visitor: Visitor, Json(rule): Json<Rule>) -> Result<Json<Rule>, ApiError> {
    let acl = rule.acl()?;
    acl.check_wildcard()
        .map_err(|error| ApiError::bad_request(error.to_string()))?;
    visitor.admin.create_acls(std::slice::from_ref(&acl)).await?;
    Ok(Json(Rule::from(&acl)))
}

pub(crate) async fn delete_rule(visitor: Visitor, Query(rule): Query<Rule>) -> Result<Json<Rule>, ApiError> {
    let acl = rule.acl()?;
    match visitor.admin.delete_acls(std::slice::from_ref(&acl)).await? {
        0 => Err(ApiError::missing("there is no such ACL")),
        _ => Ok(Json(Rule::from(&acl))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_is_the_same_in_words_and_in_kafkas_numbers() {
        let rule = r#"{"principal":"alice","operation":"read","resource":"topic","name":"orders"}"#;
        let acl = serde_json::from_str::<Rule>(rule).unwrap().acl().unwrap();
        assert_eq!(
            (&*acl.principal, acl.permission),
            ("User:alice", Permission::Allow)
        );
        assert_eq!(Rule::from(&acl).acl().unwrap(), acl);
        let nameless = r#"{"principal":"alice","operation":"read","resource":"topic"}"#;
        assert!(serde_json::from_str::<Rule>(nameless).unwrap().acl().is_err());
    }
}
