//! Reports the identity providers from which this process gets no keys or tokens.

use klamm_monitoring::health::{Findings, Problem};
use klamm_support::oauth::ProviderFailure;

/// URLs and reasons are only for visitors who may see names.
pub(crate) fn report_problems(failures: &[ProviderFailure], shows_names: bool, found: &mut Findings) {
    for ProviderFailure { url, reason, .. } in failures {
        let what = match shows_names {
            true => format!("The identity provider at {url} fails: {reason}."),
            false => "An identity provider fails: the log says which, and why.".to_owned(),
        };
        found.add(Problem::IdentityProviderDown, what);
    }
}
