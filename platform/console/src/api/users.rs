//! SCRAM users and access rules.

use axum::extract::{Json, Path, Query};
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
}

/// Sets a user's password for each SCRAM mechanism; creates the user if necessary.
pub(crate) async fn set(
    visitor: Visitor,
    Path(user): Path<String>,
    Json(body): Json<Password>,
) -> Result<Json<Value>, ApiError> {
    if body.password.is_empty() {
        return Err(ApiError::bad_request("the password must not be empty"));
    }
    let (name, password) = (Str::from(user), Secret::new(body.password));
    for hash in HASHES {
        visitor.admin.set_password(&name, hash, &password).await?;
    }
    Ok(Json(json!({ "user": &*name })))
}

pub(crate) async fn delete(visitor: Visitor, Path(user): Path<String>) -> Result<Json<Value>, ApiError> {
    let name = Str::from(user);
    let users = visitor.admin.scram_users().await?;
    let known = users.iter().find(|user| user.user == name);
    let known = known.ok_or_else(|| ApiError::missing(format!("there is no user {name}")))?;
    for info in &known.credential_infos {
        if let Some(hash) = ScramHash::from_number(info.mechanism) {
            visitor.admin.delete_password(&name, hash).await?;
        }
    }
    Ok(Json(json!({ "user": &*name })))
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
