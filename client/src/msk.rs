//! Recognizes the settings with which Java clients log in to Amazon MSK with IAM.
//!
//! MSK takes the same signature by `AWS_MSK_IAM` and by `OAUTHBEARER`, so the client sends it by the latter in both cases.
//! This crate knows no credentials of Amazon's: a program that may use those of its process passes an [`MskSigner`].

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;

use klamm_security::JaasEntry;
use klamm_support::security_settings::SecuritySettings;

const HANDLER_SETTINGS: [&str; 2] = [
    "sasl.login.callback.handler.class",
    "sasl.client.callback.handler.class",
];

/// Makes the tokens of an IAM login.
pub trait MskSigner: Send + Sync {
    /// A new token for the broker on this host. An error of the kind `PermissionDenied` is not retried.
    fn token<'a>(&'a self, host: &'a str) -> Pin<Box<dyn Future<Output = io::Result<String>> + Send + 'a>>;
}

/// Makes a signer from the options in `sasl.jaas.config`, such as `awsRoleArn`, or says what is wrong with them.
pub type MskSignerFactory = fn(&BTreeMap<String, String>) -> Result<Arc<dyn MskSigner>, String>;

/// Whether the settings ask for an IAM login.
pub(crate) fn is_iam_login(settings: &SecuritySettings) -> bool {
    let mechanism = settings.text("sasl.mechanism").unwrap_or_default();
    let mut handlers = HANDLER_SETTINGS
        .into_iter()
        .filter_map(|name| settings.text(name));
    mechanism.eq_ignore_ascii_case("AWS_MSK_IAM")
        || mechanism.eq_ignore_ascii_case("OAUTHBEARER")
            && handlers.any(|class| class.ends_with("IAMOAuthBearerLoginCallbackHandler"))
}

pub(crate) fn options_of(entry: Option<JaasEntry>) -> BTreeMap<String, String> {
    let options = entry.into_iter().flat_map(|entry| entry.options);
    options
        .map(|(name, value)| (name, value.reveal().to_owned()))
        .collect()
}
