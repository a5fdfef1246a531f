//! Encrypted connections to other systems.

use std::sync::Arc;

use klamm_client::{Dial, Secured};

use crate::ConnectError;

/// Opens streams with TLS, by the `ssl.` settings of Kafka's clients. Without a trust store, the operating
/// system's authorities count. `prefix` precedes the names of the settings in errors.
///
/// # Errors
/// [`ConnectError::Config`] for an invalid setting or file.
pub fn encrypted(
    settings: impl IntoIterator<Item = (String, String)>,
    prefix: &str,
) -> Result<Arc<dyn Dial>, ConnectError> {
    let protocol = ("security.protocol".to_owned(), "SSL".to_owned());
    let settings = settings.into_iter().chain([protocol]).collect();
    match Secured::from_settings(&settings) {
        Ok(secured) => Ok(Arc::new(secured)),
        Err(error) => Err(ConnectError::Config(format!("{prefix}{error}"))),
    }
}
