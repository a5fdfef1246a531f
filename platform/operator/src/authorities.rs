//! The two certificate authorities of a cluster, `cluster` and `clients`, and their renewal.
//!
//! The Secret `NAME-cluster-ca` holds an authority with its key; `NAME-cluster-ca-cert` holds the
//! certificates that clients have to trust. A renewal keeps the key, unless the policy is `replace-key`. A
//! key is replaced in three steps, with a third of `renewalDays` between them, in which brokers and clients
//! get the new files:
//!
//! 1. The new authority is trusted beside the old one (`next.crt`, `next.key`).
//! 2. The new one signs. The old one is still trusted (`old.crt`).
//! 3. The old one is removed.
//!
//! Strimzi, and users with an authority of their own, keep the certificates in `NAME-cluster-ca-cert` alone. The
//! operator only reads a user's authority, and Strimzi's until the cluster is handed over.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::handover::HandoverStage;
use crate::layout::ClusterLayout;
use crate::object::{Kind, Object, ObjectId};
use crate::plan::{ObservedState, Plan, Step};
use crate::secrets::{CertificateAndKey, DAY_MS, SecretGenerator, encoded, secret, store};

/// Days for which an authority and its certificates are valid, unless `validityDays` is set.
const AUTHORITY_DAYS: u16 = 3650;
const CERTIFICATE_DAYS: u16 = 365;
/// Days before expiry at which both are renewed, unless `renewalDays` is set.
const RENEWAL_DAYS: u16 = 30;

/// When an authority last changed, in milliseconds since 1970.
const CHANGED_AT: &str = "klamm/changed-at";

/// Annotations with which Strimzi's users request a renewal: the first on the Secret for clients, the second
/// on the Secret with the key.
const FORCE_RENEW: &str = "strimzi.io/force-renew";
const FORCE_REPLACE: &str = "strimzi.io/force-replace";

/// An authority as its Secret has it.
pub(crate) struct Authority {
    /// The key and certificate that sign other certificates.
    pub signing: CertificateAndKey,
    /// The certificates to trust, in PEM: two while the key is replaced.
    pub trusted: String,
    /// The same without the authorities above them. Brokers trust only these: a company's root has also signed
    /// authorities whose certificates must not log in.
    pub signers: String,
    /// Days for which a new certificate is valid.
    pub days: i64,
    /// Days before its expiry at which a certificate is renewed.
    pub renewal_days: i64,
    /// Whether the user provides the authority. It may then be an intermediate below the one that clients trust.
    pub is_user_provided: bool,
}

/// `spec.clusterCa` or `spec.clientsCa`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Policy {
    validity_days: Option<u16>,
    renewal_days: Option<u16>,
    certificate_expiration_policy: Option<Expiration>,
    generate_certificate_authority: Option<bool>,
    generate_secret_owner_reference: Option<bool>,
}

#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "kebab-case")]
enum Expiration {
    RenewCertificate,
    ReplaceKey,
}

impl Policy {
    fn read(kafka: &Object, which: &str) -> Result<Policy, String> {
        let field = format!("{which}Ca");
        let policy = Option::<Policy>::deserialize(&kafka.json["spec"][&field]);
        let policy = policy
            .map_err(|error| format!("{field}: {error}"))?
            .unwrap_or_default();
        if !(1..policy.days(CERTIFICATE_DAYS)).contains(&policy.renewal_days()) {
            return Err(format!(
                "{field}: renewalDays has to be at least 1, and less than validityDays"
            ));
        }
        Ok(policy)
    }

    fn is_user_provided(&self) -> bool {
        self.generate_certificate_authority == Some(false)
    }

    fn days(&self, default: u16) -> i64 {
        self.validity_days.unwrap_or(default).into()
    }

    fn renewal_days(&self) -> i64 {
        self.renewal_days.unwrap_or(RENEWAL_DAYS).into()
    }
}

impl Authority {
    /// One of the cluster's authorities, once it exists.
    pub(crate) fn of(observed: &ObservedState, which: &str) -> Option<Authority> {
        let kafka = observed.of(Kind::Kafka).next()?;
        // The status of the cluster reports an invalid policy. Its users and topics are still served.
        let policy = Policy::read(kafka, which).unwrap_or_default();
        let secret = observed.objects.get(&secret_id(kafka, which, "ca"))?;
        let (certificate, trusted, signers) = if policy.is_user_provided() || secret.is_foreign() {
            let public = observed.objects.get(&secret_id(kafka, which, "ca-cert"))?;
            let certificate = as_lines(public.secret("ca.crt")?);
            let others = others(public);
            let files = || [&certificate].into_iter().chain(others.values());
            let signers = files().map(|file| first(file)).collect();
            (certificate.clone(), files().cloned().collect(), signers)
        } else {
            let certificate = secret.secret("ca.crt")?;
            let others = ["next.crt", "old.crt"].iter();
            let others: String = others.filter_map(|name| secret.secret(name)).collect();
            let signers = first(&certificate).to_owned() + &others;
            (certificate.clone(), certificate + &others, signers)
        };
        Some(Authority {
            signing: CertificateAndKey {
                certificate,
                key: secret.secret("ca.key")?,
            },
            trusted,
            signers,
            days: policy.days(CERTIFICATE_DAYS),
            renewal_days: policy.renewal_days(),
            is_user_provided: policy.is_user_provided(),
        })
    }

    /// The settings of a client that trusts it, and logs in with a certificate.
    pub(crate) fn client_settings(&self, login: CertificateAndKey) -> BTreeMap<String, String> {
        let settings = [
            ("security.protocol", "SSL".to_owned()),
            ("ssl.truststore.certificates", self.trusted.clone()),
            ("ssl.keystore.key", login.key),
            ("ssl.keystore.certificate.chain", login.certificate),
        ];
        settings.map(|(name, value)| (name.to_owned(), value)).into()
    }
}

/// The Secrets of the authorities that the user provides.
pub(crate) fn user_secrets(kafka: &Object) -> Vec<ObjectId> {
    let given = ["cluster", "clients"].into_iter();
    let given =
        given.filter(|which| Policy::read(kafka, which).is_ok_and(|policy| policy.is_user_provided()));
    given
        .flat_map(|which| ["ca", "ca-cert"].map(|suffix| secret_id(kafka, which, suffix)))
        .collect()
}

/// The certificates that a Secret has beside `ca.crt`, by name: those of a key that is being replaced.
fn others(public: &Object) -> BTreeMap<&str, String> {
    let names = public.json["data"].as_object().into_iter().flatten();
    let names = names
        .map(|(name, _)| &**name)
        .filter(|name| name.ends_with(".crt") && *name != "ca.crt");
    names
        .filter_map(|name| Some((name, as_lines(public.secret(name)?))))
        .collect()
}

/// The first certificate of a chain in PEM, with the end of its last line.
fn first(chain: &str) -> &str {
    let marker = chain.find("-----END CERTIFICATE-----");
    let end = marker.and_then(|at| Some(at + chain[at..].find('\n')?));
    end.map_or(chain, |end| &chain[..=end])
}

/// Ends a text with a line feed, so that another can be appended.
fn as_lines(text: String) -> String {
    if text.ends_with('\n') { text } else { text + "\n" }
}

/// An authority that the operator does not change.
///
/// # Errors
/// If it is missing, or has expired.
fn read_only(
    observed: &ObservedState,
    kafka: &Object,
    which: &str,
    generator: &dyn SecretGenerator,
) -> Result<Authority, String> {
    let (own, public) = (secret_id(kafka, which, "ca"), secret_id(kafka, which, "ca-cert"));
    let found = Authority::of(observed, which);
    match found.and_then(|found| Some((generator.ends_ms(&found.signing)?, found))) {
        Some((ends_ms, found)) if observed.now_ms < ends_ms => Ok(found),
        Some(_) => Err(format!("{which}Ca: ca.crt in {public} has expired")),
        None => Err(format!(
            "{which}Ca: {own} needs ca.key, and {public} needs ca.crt, in PEM"
        )),
    }
}

/// Adopts the next of an authority's Secrets that is Strimzi's. Returns whether there was one.
fn adopt(
    plan: &mut Plan,
    observed: &ObservedState,
    owner_id: &ObjectId,
    own: &Object,
    public: &ObjectId,
    authority: &Authority,
) -> bool {
    let Some(public) = observed
        .objects
        .get(public)
        .filter(|public| public.belongs_to_strimzi() || own.belongs_to_strimzi())
    else {
        return false;
    };
    let others = others(public);
    if own.belongs_to_strimzi() {
        // A replacement of the key that Strimzi has begun ends as one of this operator.
        let old: String = others.values().map(|file| first(file)).collect();
        let data = json!({
            "ca.crt": encoded(&authority.signing.certificate),
            "old.crt": (!old.is_empty()).then(|| encoded(&old)),
        });
        let metadata = json!({ "annotations": { CHANGED_AT: observed.now_ms.to_string() } });
        plan.adopt(owner_id, own, json!({ "data": data, "metadata": metadata }));
    } else {
        // `ca.crt` gets these certificates in the next round, so that patterns such as `*.crt` lose them with it.
        let data: Value = others.into_keys().map(|name| (name, Value::Null)).collect();
        plan.adopt(owner_id, public, json!({ "data": data }));
    }
    true
}

fn secret_id(kafka: &Object, which: &str, suffix: &str) -> ObjectId {
    ObjectId::new(
        Kind::Secret,
        &kafka.id.namespace,
        &format!("{}-{which}-{suffix}", kafka.id.name),
    )
}

fn pair(secret: &Object, name: &str) -> Option<CertificateAndKey> {
    Some(CertificateAndKey {
        certificate: secret.secret(&format!("{name}.crt"))?,
        key: secret.secret(&format!("{name}.key"))?,
    })
}

/// Plans the two Secrets of an authority. Returns the authority if it exists already.
///
/// # Errors
/// An invalid policy, or a Secret that holds no authority.
pub(crate) fn plan(
    plan: &mut Plan,
    observed: &ObservedState,
    layout: &ClusterLayout,
    which: &str,
    generator: &mut dyn SecretGenerator,
) -> Result<Option<Authority>, String> {
    let (kafka, now_ms) = (layout.kafka, observed.now_ms);
    let policy = Policy::read(kafka, which)?;
    if policy.is_user_provided() || layout.is_beside_strimzi() {
        return read_only(observed, kafka, which, generator).map(Some);
    }
    let (name, days) = (
        format!("{which}-ca of {}", kafka.id.name),
        policy.days(AUTHORITY_DAYS),
    );
    let (own, public) = (secret_id(kafka, which, "ca"), secret_id(kafka, which, "ca-cert"));
    let metadata = |name: &str| {
        let mut metadata = layout.metadata(name);
        metadata
            .owner_references
            .take_if(|_| policy.generate_secret_owner_reference == Some(false));
        metadata
    };
    let Some(existing) = observed.objects.get(&own) else {
        let made = generator.authority(&name, None, now_ms, days)?;
        let texts = [("ca.crt", made.certificate), ("ca.key", made.key)];
        if let Some(made) = secret(metadata(&own.name), texts) {
            plan.add(&kafka.id, Step::Create(made));
        }
        return Ok(None);
    };
    let invalid = || format!("{own} has no authority in ca.crt and ca.key");
    let authority = Authority::of(observed, which).ok_or_else(invalid)?;
    let ends_ms = generator.ends_ms(&authority.signing).ok_or_else(invalid)?;
    if layout.stage == Some(HandoverStage::Done)
        && adopt(plan, observed, &kafka.id, existing, &public, &authority)
    {
        return Ok(Some(authority));
    }
    if existing.is_foreign() {
        return Err(format!("there is another {own}"));
    }
    let renewal_ms = policy.renewal_days() * DAY_MS;
    let is_due = now_ms >= ends_ms - renewal_ms;
    let replaces = policy.certificate_expiration_policy == Some(Expiration::ReplaceKey);

    // The annotation stays until the certificate has changed, so that an operator that is killed does not lose it.
    let mut asking = observed
        .objects
        .get(&public)
        .filter(|public| public.annotation(FORCE_RENEW) == Some("true"));
    if let Some(served) =
        asking.take_if(|public| public.secret("ca.crt").as_ref() != Some(&authority.trusted))
    {
        plan.patch(
            &kafka.id,
            served,
            json!({ "metadata": { "annotations": { FORCE_RENEW: null } } }),
        );
    }
    let changed_ms = existing
        .annotation(CHANGED_AT)
        .and_then(|at| at.parse::<i64>().ok());
    let has_paused = now_ms
        >= changed_ms
            .unwrap_or(0)
            .saturating_add(renewal_ms / 3)
            .min(ends_ms);
    let change = if let Some(step) = next_replacement_step(existing) {
        has_paused.then_some(step)
    } else if existing.annotation(FORCE_REPLACE) == Some("true") || is_due && replaces {
        let next = generator.authority(&name, None, now_ms, days)?;
        let data = json!({ "next.crt": encoded(&next.certificate), "next.key": encoded(&next.key) });
        Some(json!({ "data": data, "metadata": { "annotations": { FORCE_REPLACE: null } } }))
    } else if is_due || asking.is_some() {
        let renewed = generator.renew(&name, &authority.signing, now_ms, days)?;
        Some(json!({ "data": { "ca.crt": encoded(&renewed.certificate) } }))
    } else {
        None
    };
    if let Some(mut change) = change {
        change["metadata"]["annotations"][CHANGED_AT] = json!(now_ms.to_string());
        plan.patch(&kafka.id, existing, change);
    }
    let owners = metadata(&own.name).owner_references;
    if owners.is_none() != existing.json["metadata"]["ownerReferences"].is_null() {
        plan.patch(
            &kafka.id,
            existing,
            json!({ "metadata": { "ownerReferences": owners } }),
        );
    }
    let mut metadata = metadata(&public.name);
    if which == "cluster" {
        metadata = layout.template.cluster_ca_cert.metadata.onto(metadata);
    }
    if let Some(mut public) = secret(metadata, [("ca.crt", authority.trusted.clone())]) {
        let existing = observed.objects.get(&public.id);
        for (name, value) in store(generator, existing, ("ca", "ca.crt"), &authority.trusted, None) {
            public.json["data"][name] = value;
        }
        plan.want(observed, &kafka.id, public);
    }
    Ok(Some(authority))
}

/// The second or third step, if a key is being replaced.
fn next_replacement_step(secret: &Object) -> Option<Value> {
    let data = &secret.json["data"];
    if pair(secret, "next").is_some() {
        let old = secret.secret("ca.crt").map(|chain| encoded(first(&chain)));
        return Some(json!({ "data": {
            "ca.crt": data["next.crt"], "ca.key": data["next.key"], "old.crt": old,
            "next.crt": null, "next.key": null,
        } }));
    }
    data.get("old.crt")
        .map(|_| json!({ "data": { "old.crt": null } }))
}
