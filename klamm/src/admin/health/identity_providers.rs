//! Reports the identity providers from which this process gets no keys or tokens.

use klamm_support::oauth::ProviderFailure;

/// Passes each problem's name, description and advice to `report`. URLs and reasons are only for visitors who may see
/// names.
pub(crate) fn report_problems(
    failures: &[ProviderFailure],
    shows_names: bool,
    report: &mut dyn FnMut(&'static str, String, &'static str),
) {
    for ProviderFailure { url, reason, .. } in failures {
        let what = match shows_names {
            true => format!("The identity provider at {url} fails: {reason}."),
            false => "An identity provider fails: the log says which, and why.".to_owned(),
        };
        report(
            "KlammIdentityProviderDown",
            what,
            "Keys and unexpired tokens stay in use, and nodes that log in by OAuth lose each other when theirs expire. Check the provider, and its URL, trust store and client secret.",
        );
    }
}
