//! The console's single sign-on, whose settings stand in `spec.kafka.config`.

use crate::http_ports::ADMIN;
use crate::object::Object;

/// The setting that switches it on.
const ISSUER: &str = "klamm.console.oidc.issuer";
/// The settings that it then needs.
const REQUIRED: [&str; 2] = ["klamm.console.oidc.client.id", "klamm.console.url"];
/// Without one of these, every user of the provider could change everything.
const RESTRICTIONS: [&str; 3] = [
    "klamm.console.oidc.claim.check",
    "klamm.oauthbearer.claim.check",
    "authorizer.class.name",
];

/// Refuses settings with which a broker would not start, before a broker is restarted for them. The secrets are not
/// checked, since a template's variables may have them.
///
/// # Errors
/// The setting that is missing.
pub(crate) fn check(kafka: &Object) -> Result<(), String> {
    if !has_setting(kafka, ISSUER) {
        return Ok(());
    }
    if let Some(name) = REQUIRED.into_iter().find(|name| !has_setting(kafka, name)) {
        return Err(format!("kafka.config: {ISSUER} needs {name}"));
    }
    let has_authorizer = !kafka.json["spec"]["kafka"]["authorization"].is_null();
    if !has_authorizer && !RESTRICTIONS.into_iter().any(|name| has_setting(kafka, name)) {
        return Err(format!(
            "kafka.config: {ISSUER} needs kafka.authorization or {}",
            RESTRICTIONS[0]
        ));
    }
    Ok(())
}

/// The name and the number of the console's port, if a Service needs it. The provider returns a browser to one
/// address, so an Ingress has to lead from there to the brokers.
pub(crate) fn service_port(kafka: &Object) -> Option<(&'static str, u16)> {
    has_setting(kafka, ISSUER).then(|| ADMIN.port(kafka))
}

fn has_setting(kafka: &Object, name: &str) -> bool {
    let value = &kafka.json["spec"]["kafka"]["config"][name];
    !value.is_null() && value != ""
}
