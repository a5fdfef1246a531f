//! `KafkaUser`: logins, access rules and quotas of a user, and a Secret with the user's credentials.
//!
//! A rule, a quota or a password that the object has never declared is left alone. But the rights of a user end with
//! the object, whoever has granted them: the next user of that name would inherit them.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use klamm_protocol::CollectMap;
use klamm_security::Secret;
use klamm_security::acl::{Acl, CLUSTER, Operation, PatternType, Permission, ResourceType};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::authorities::Authority;
use crate::certificates::{kept, renewal};
use crate::handover::{self, HandoverStage};
use crate::object::{HOME, Kind, MANAGED_BY, OPERATOR, Object, ObjectId, PAUSED, checksum, labels};
use crate::ownership::{self, DeclaredNames};
use crate::plan::{Change, ObservedState, Plan, ReportedState, Step};
use crate::secrets::{CertificateAndKey, SecretGenerator, secret, store};
use crate::status::Readiness;
use crate::templates::Template;
use crate::{names, refusals};

#[derive(Default, Deserialize)]
#[serde(default)]
struct Spec {
    authentication: Option<Authentication>,
    authorization: Option<Authorization>,
    quotas: BTreeMap<String, f64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Authentication {
    r#type: String,
    validity_days: Option<u16>,
    renewal_days: Option<u16>,
}

#[derive(Deserialize)]
struct Authorization {
    r#type: String,
    #[serde(default)]
    acls: Vec<Rule>,
}

#[derive(Deserialize)]
struct Rule {
    r#type: Option<String>,
    resource: Resource,
    host: Option<String>,
    operation: Option<String>,
    #[serde(default)]
    operations: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Resource {
    r#type: String,
    name: Option<String>,
    pattern_type: Option<String>,
}

/// Kafka's names of the quotas that users write.
const QUOTAS: [(&str, &str); 4] = [
    ("producerByteRate", "producer_byte_rate"),
    ("consumerByteRate", "consumer_byte_rate"),
    ("requestPercentage", "request_percentage"),
    ("controllerMutationRate", "controller_mutation_rate"),
];

/// The name of a user's password in its `ownership`.
const PASSWORD: &str = "password";

/// The name of an ACL there. It is short, as a user may have thousands.
fn acl_name(acl: &Acl) -> String {
    format!("acl {}", checksum(&json!(acl.to_string())))
}

/// The name of a quota there.
fn quota_name(user_name: &str, quota: &str) -> String {
    format!("{quota} of {user_name}")
}

/// The names that a user has in the cluster: with a password, and with a certificate.
fn user_names(user: &Object) -> [String; 2] {
    [user.id.name.clone(), format!("CN={}", user.id.name)]
}

/// The password, ACLs and quotas in the cluster that an object declares or has declared.
fn owned(reported: &ReportedState, user: &Object) -> DeclaredNames {
    let served = user
        .text("/status/username")
        .filter(|_| ownership::is_inherited(user));
    let mut existing = DeclaredNames::new();
    if reported.passwords.contains_key(&user.id.name) {
        existing.insert(PASSWORD.to_owned());
    }
    for name in user_names(user) {
        if served.is_none_or(|served| served == name) {
            existing.extend(acls_of(reported, &name).map(acl_name));
            let quotas = reported.quotas.get(&name).into_iter().flat_map(BTreeMap::keys);
            existing.extend(quotas.map(|quota| quota_name(&name, quota)));
        }
    }
    ownership::owned(user, existing)
}

fn acls_of<'a>(reported: &'a ReportedState, name: &str) -> impl Iterator<Item = &'a Acl> + use<'a> {
    let principal = format!("User:{name}");
    reported
        .acls
        .iter()
        .filter(move |acl| *acl.principal == *principal)
}

/// The name and key of the existing Secret from which a user's password is to be taken.
pub(crate) fn user_password(user: &Object) -> Option<(&str, &str)> {
    let reference = user
        .json
        .pointer("/spec/authentication/password/valueFrom/secretKeyRef")?;
    Some((reference["name"].as_str()?, reference["key"].as_str()?))
}

/// Plans the changes to users.
pub(crate) fn plan(
    plan: &mut Plan,
    observed: &ObservedState,
    cluster: Option<&str>,
    generator: &mut dyn SecretGenerator,
) {
    for user in observed.of(Kind::User) {
        if user.is_leaving() {
            match (&observed.inside, cluster) {
                (Some(reported), Some(_)) if !forget(plan, reported, user) => {
                    plan.tell_undeleted(observed, user, None, "")
                }
                (None, Some(_)) => {
                    plan.tell_undeleted(observed, user, Some("the cluster does not answer"), "")
                }
                _ => plan.release(user),
            }
            continue;
        }
        let has_moved = user.cluster().as_deref() != user.label(crate::object::CLUSTER);
        let ready = match cluster {
            _ if user.is_marked(PAUSED) => Err(Readiness::Paused),
            _ if has_moved => Err(move_out(plan, observed, user, cluster)),
            Some(cluster) => plan_user(plan, observed, user, cluster, generator),
            None => Err(Readiness::No(
                "there is no Kafka of the name in its label strimzi.io/cluster".to_owned(),
            )),
        };
        let (ready, more) = match ready {
            Ok(more) => (Readiness::Yes, more),
            Err(ready) => (ready, Value::Null),
        };
        plan.tell(observed, user, ready, &[], more);
    }
}

/// Takes a user whose label has changed out of its earlier cluster, one step in a round. The last one passes the object on.
fn move_out(plan: &mut Plan, observed: &ObservedState, user: &Object, cluster: Option<&str>) -> Readiness {
    let home = user.cluster().unwrap_or_default();
    let (waiting, before) = (
        Readiness::Soon(format!("it leaves the cluster {home}")),
        plan.steps.len(),
    );
    match (&observed.inside, cluster) {
        (None, Some(_)) => {
            return Readiness::Soon(format!(
                "it has to leave the cluster {home}, which does not answer"
            ));
        }
        (Some(reported), Some(_)) if !forget(plan, reported, user) => return waiting,
        _ => {}
    }
    let own = observed
        .of(Kind::Secret)
        .find(|secret| secret.id.name == user.id.name);
    match own.filter(|own| own.label("strimzi.io/kind") == Some("KafkaUser")) {
        Some(own) => plan.add(&user.id, Step::Delete(own.id.clone())),
        // Without a label, no cluster would release it.
        None => plan.release(user),
    }
    if plan.steps.len() == before {
        plan.patch(
            &user.id,
            user,
            json!({ "metadata": { "annotations": { HOME: null } } }),
        );
    }
    waiting
}

/// Removes the password, access rules and quotas that a deleted user has declared, and all other ACLs that allow the user
/// something. Returns whether nothing was left to remove.
fn forget(plan: &mut Plan, reported: &ReportedState, user: &Object) -> bool {
    let before = plan.steps.len();
    let mut owned = owned(reported, user);
    let [with_password, with_certificate] = user_names(user);
    let name = match user.text("/spec/authentication/type") {
        Some("tls" | "tls-external") => with_certificate,
        _ => with_password,
    };
    // An ACL that denies stays, since it may be all that locks out a certificate or a token which is still valid.
    let allowing = acls_of(reported, &name).filter(|acl| acl.permission == Permission::Allow);
    owned.extend(allowing.map(acl_name));
    if owned.contains(PASSWORD) {
        plan.change(&user.id, Change::DeletePassword(user.id.name.clone()));
    }
    for name in user_names(user) {
        apply_rules(plan, reported, user, &name, &[], &owned);
        apply_quotas(plan, reported, user, &name, &BTreeMap::new(), &owned);
    }
    plan.steps.len() == before
}

fn plan_user(
    plan: &mut Plan,
    observed: &ObservedState,
    user: &Object,
    cluster: &str,
    generator: &mut dyn SecretGenerator,
) -> Result<Value, Readiness> {
    if let Some(refusal) = refusals::refusal(observed, user) {
        return Err(Readiness::No(refusal));
    }
    let spec: Spec = user.spec().map_err(Readiness::No)?;
    let template = Template::read(&[&user.json["spec"]["template"]]).map_err(Readiness::No)?;
    names::check_user(&user.id.name, cluster).map_err(Readiness::No)?;
    let soon = |what: &str| Readiness::Soon(what.to_owned());
    let reported = observed
        .inside
        .as_ref()
        .ok_or_else(|| soon("the cluster does not answer yet"))?;
    let login = spec.authentication.as_ref().map(|login| login.r#type.as_str());
    let name = match login {
        None | Some("scram-sha-512") => user.id.name.clone(),
        Some("tls" | "tls-external") => format!("CN={}", user.id.name),
        Some(other) => return Err(Readiness::No(format!("authentication {other} is not supported"))),
    };
    let desired = match &spec.authorization {
        None => Vec::new(),
        Some(rules) if rules.r#type == "simple" => {
            let rules = rules.acls.iter().map(|rule| rule.read(&name));
            rules
                .collect::<Result<Vec<_>, _>>()
                .map_err(Readiness::No)?
                .concat()
        }
        Some(rules) => {
            return Err(Readiness::No(format!(
                "authorization {} is not supported",
                rules.r#type
            )));
        }
    };
    let quotas = QUOTAS
        .iter()
        .filter_map(|(written, name)| Some(((*name).to_owned(), *spec.quotas.get(*written)?)));
    let quotas: BTreeMap<String, f64> = quotas.collect_map();
    let mut declared: DeclaredNames = desired.iter().map(acl_name).collect();
    declared.extend(quotas.keys().map(|quota| quota_name(&name, quota)));
    declared.extend((login == Some("scram-sha-512")).then(|| PASSWORD.to_owned()));
    let owned = owned(reported, user);
    if !(plan.claim(user, &declared, &owned) && plan.hold(user)) {
        return Err(soon("it is being made"));
    }
    if user.annotation(HOME).is_none() {
        plan.annotate(&user.id, user, HOME, Some(cluster.to_owned()));
        return Err(soon("it is being made"));
    }
    let before = plan.steps.len();
    // With another kind of login, the user has another principal. Its old certificate must keep no rights.
    for earlier in user_names(user).iter().filter(|own| **own != name) {
        apply_rules(plan, reported, user, earlier, &[], &owned);
        apply_quotas(plan, reported, user, earlier, &BTreeMap::new(), &owned);
    }
    apply_rules(plan, reported, user, &name, &desired, &owned);
    apply_quotas(plan, reported, user, &name, &quotas, &owned);
    let own = observed
        .objects
        .get(&ObjectId::new(Kind::Secret, &user.id.namespace, &user.id.name));
    let own = own.filter(|own| own.label("strimzi.io/kind") == Some("KafkaUser"));
    let is_handed_over = |kafka| handover::stage(observed, kafka) == Some(HandoverStage::Done);
    if let Some(own) =
        own.filter(|own| own.belongs_to_strimzi() && observed.of(Kind::Kafka).any(is_handed_over))
    {
        let annotations = match login {
            Some("tls") => inherited(own, &authority(observed, &spec)?, generator),
            _ => None,
        };
        let metadata =
            json!({ "ownerReferences": user.as_owner(), "annotations": annotations.unwrap_or(json!({})) });
        plan.adopt(&user.id, own, json!({ "metadata": metadata }));
        return Err(soon("its Secret is being taken over"));
    }
    match login {
        Some("scram-sha-512") => password(plan, observed, reported, user, generator)?,
        _ if owned.contains(PASSWORD) => {
            plan.change(&user.id, Change::DeletePassword(user.id.name.clone()));
        }
        Some("tls") => certificate(plan, observed, user, &spec, cluster, generator)?,
        _ => {}
    }
    if let Some(own) = own.filter(|own| !own.is_foreign()) {
        plan.mark(
            &user.id,
            own,
            &template.secret.metadata.onto(ObjectMeta::default()),
        );
    }
    if plan.steps.len() > before {
        return Err(soon("it changes"));
    }
    let secret = matches!(login, Some("scram-sha-512" | "tls")).then_some(&user.id.name);
    Ok(json!({ "username": name, "secret": secret }))
}

fn metadata(user: &Object, cluster: &str) -> ObjectMeta {
    let own = [
        (crate::object::CLUSTER, cluster),
        (MANAGED_BY, OPERATOR),
        ("strimzi.io/kind", "KafkaUser"),
    ];
    user.child(&user.id.name, labels(&own))
}

fn password(
    plan: &mut Plan,
    observed: &ObservedState,
    reported: &ReportedState,
    user: &Object,
    generator: &mut dyn SecretGenerator,
) -> Result<(), Readiness> {
    let name = &user.id.name;
    let id = ObjectId::new(Kind::Secret, &user.id.namespace, name);
    let existing = observed.objects.get(&id);
    let cluster = user.label(crate::object::CLUSTER).unwrap_or_default();
    let texts = |password: &str| {
        let login = format!(
            "org.apache.kafka.common.security.scram.ScramLoginModule required username=\"{name}\" password=\"{password}\";"
        );
        [
            ("password".to_owned(), password.to_owned()),
            ("sasl.jaas.config".to_owned(), login),
        ]
    };
    let given = user_password(user).map(|(secret, key)| {
        let from = observed
            .objects
            .get(&ObjectId::new(Kind::Secret, &user.id.namespace, secret));
        let password = from.and_then(|from| from.secret(key));
        password.ok_or_else(|| Readiness::No(format!("there is no {key} in a Secret {secret}")))
    });
    match (given.transpose()?, existing) {
        (Some(given), _)
            if existing.and_then(|existing| existing.secret("password")).as_ref() != Some(&given) =>
        {
            if let Some(made) = secret(metadata(user, cluster), texts(&given)) {
                plan.want(observed, &user.id, made);
            }
        }
        (None, None) => {
            let made = secret(metadata(user, cluster), texts(&generator.password()));
            made.into_iter()
                .for_each(|made| plan.add(&user.id, Step::Create(made)));
        }
        (_, Some(existing))
            if reported.passwords.get(name).and_then(Option::as_deref) != Some(existing.version()) =>
        {
            let password = existing
                .secret("password")
                .ok_or_else(|| Readiness::No(format!("there is no password in {id}")))?;
            plan.change(
                &user.id,
                Change::SetPassword {
                    user: name.clone(),
                    password: Secret::new(password),
                    version: existing.version().to_owned(),
                },
            );
        }
        _ => {}
    }
    Ok(())
}

/// The clients' authority, with the user's own periods.
fn authority(observed: &ObservedState, spec: &Spec) -> Result<Authority, Readiness> {
    let clients = Authority::of(observed, "clients");
    let mut clients =
        clients.ok_or_else(|| Readiness::Soon("the cluster has no authority yet".to_owned()))?;
    if let Some(own) = &spec.authentication {
        clients.days = own.validity_days.map_or(clients.days, i64::from);
        clients.renewal_days = own.renewal_days.map_or(clients.renewal_days, i64::from);
    }
    if !(1..clients.days).contains(&clients.renewal_days) {
        return Err(Readiness::No(
            "renewalDays has to be at least 1, and less than validityDays".to_owned(),
        ));
    }
    Ok(clients)
}

fn pair(secret: &Object) -> Option<CertificateAndKey> {
    Some(CertificateAndKey {
        certificate: secret.secret("user.crt")?,
        key: secret.secret("user.key")?,
    })
}

/// The annotations that keep the certificate in a Secret of Strimzi, if the present authority has signed it.
fn inherited(secret: &Object, clients: &Authority, generator: &dyn SecretGenerator) -> Option<Value> {
    let ends_ms = generator.ends_ms(&pair(secret)?)?;
    (secret.secret("ca.crt")?.trim() == clients.signing.certificate.trim()).then(|| kept(clients, ends_ms))
}

fn certificate(
    plan: &mut Plan,
    observed: &ObservedState,
    user: &Object,
    spec: &Spec,
    cluster: &str,
    generator: &mut dyn SecretGenerator,
) -> Result<(), Readiness> {
    let name = &*user.id.name;
    let id = ObjectId::new(Kind::Secret, &user.id.namespace, name);
    let existing = observed.objects.get(&id);
    if existing.is_some_and(Object::is_foreign) {
        return Err(Readiness::No(format!("there is another {id}")));
    }
    let clients = authority(observed, spec)?;
    let Some(annotations) = renewal(observed, &id, &clients, &Value::Null) else {
        let without_store = existing.filter(|existing| existing.json["data"]["user.p12"].is_null());
        if let Some((existing, own)) = without_store.and_then(|existing| Some((existing, pair(existing)?))) {
            let data = store(
                generator,
                Some(existing),
                ("user", name),
                &own.certificate,
                Some(&own.key),
            );
            if !data.is_empty() {
                plan.patch(&user.id, existing, json!({ "data": data }));
            }
        }
        return Ok(());
    };
    let made = generator
        .issue(&clients.signing, name, &[], observed.now_ms, clients.days)
        .map_err(Readiness::No)?;
    let stores = store(
        generator,
        existing,
        ("user", name),
        &made.certificate,
        Some(&made.key),
    );
    let texts = [
        ("ca.crt", clients.trusted),
        ("user.crt", made.certificate),
        ("user.key", made.key),
    ];
    if let Some(mut made) = secret(metadata(user, cluster), texts) {
        made.json["metadata"]["annotations"] = annotations;
        for (name, value) in stores {
            made.json["data"][name] = value;
        }
        let step = if existing.is_some() {
            Step::Apply(made)
        } else {
            Step::Create(made)
        };
        plan.add(&user.id, step);
    }
    Ok(())
}

fn apply_rules(
    plan: &mut Plan,
    reported: &ReportedState,
    user: &Object,
    name: &str,
    desired: &[Acl],
    owned: &DeclaredNames,
) {
    let existing: Vec<&Acl> = acls_of(reported, name).collect();
    let missing: Vec<Acl> = desired
        .iter()
        .filter(|acl| !existing.contains(acl))
        .cloned()
        .collect();
    let others: Vec<Acl> = existing
        .into_iter()
        .filter(|acl| !desired.contains(acl) && owned.contains(&acl_name(acl)))
        .cloned()
        .collect();
    if !missing.is_empty() {
        plan.change(&user.id, Change::Allow(missing));
    }
    if !others.is_empty() {
        plan.change(&user.id, Change::Revoke(others));
    }
}

fn apply_quotas(
    plan: &mut Plan,
    reported: &ReportedState,
    user: &Object,
    name: &str,
    desired: &BTreeMap<String, f64>,
    owned: &DeclaredNames,
) {
    let none = BTreeMap::new();
    let existing = reported.quotas.get(name).unwrap_or(&none);
    let changed = desired
        .iter()
        .filter(|(quota, value)| existing.get(*quota) != Some(*value));
    let mut quotas: BTreeMap<String, Option<f64>> = changed
        .map(|(quota, value)| (quota.clone(), Some(*value)))
        .collect_map();
    quotas.extend(
        existing
            .keys()
            .filter(|quota| !desired.contains_key(*quota) && owned.contains(&quota_name(name, quota)))
            .map(|quota| (quota.clone(), None)),
    );
    if !quotas.is_empty() {
        let user_name = name.to_owned();
        plan.change(
            &user.id,
            Change::SetQuotas {
                user: user_name,
                quotas,
            },
        );
    }
}

impl Rule {
    fn read(&self, name: &str) -> Result<Vec<Acl>, String> {
        let unknown = |what: &str| format!("ACL: {what} is not known");
        let resource = &self.resource;
        let resource_type =
            ResourceType::from_name(&resource.r#type).ok_or_else(|| unknown(&resource.r#type))?;
        let pattern = match resource.pattern_type.as_deref() {
            None | Some("literal") => PatternType::Literal,
            Some("prefix") => PatternType::Prefixed,
            Some(other) => return Err(unknown(other)),
        };
        let permission = match self.r#type.as_deref() {
            None | Some("allow") => Permission::Allow,
            Some("deny") => Permission::Deny,
            Some(other) => return Err(unknown(other)),
        };
        let of = match (resource_type, &resource.name) {
            (ResourceType::Cluster, _) => CLUSTER,
            (_, Some(name)) => name,
            (_, None) => return Err("ACL: the resource has no name".to_owned()),
        };
        let operations: Vec<&String> = self.operation.iter().chain(&self.operations).collect();
        if operations.is_empty() {
            return Err("ACL: there is no operation".to_owned());
        }
        let acl = |operation: &&String| {
            Ok(Acl {
                resource_type,
                pattern,
                name: of.into(),
                principal: format!("User:{name}").into(),
                host: self.host.as_deref().unwrap_or("*").into(),
                operation: Operation::from_name(operation).ok_or_else(|| unknown(operation))?,
                permission,
            })
        };
        operations.iter().map(acl).collect()
    }
}
