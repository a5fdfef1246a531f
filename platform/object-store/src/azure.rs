//! A container of Azure Blob Storage.

use std::sync::Arc;

use object_store::azure::{AzureConfigKey as Key, AzureCredentialProvider, MicrosoftAzureBuilder};

use super::credentials::{TIMEOUT, address};
use super::objects::{BucketAccess, ClientFactory, clients};
use super::transport::{Transport, once};
use super::{Endpoint, Environment, is_made_of};

/// The crate's name for a kind of credentials, and its options. A named kind keeps the crate from trying others, the
/// last of which is the metadata service.
type Login = (&'static str, Vec<(Key, String)>);

/// `None` if there is no account, or there are no credentials.
pub(crate) fn open(
    access: BucketAccess<'_>,
    environment: Environment,
) -> Result<Option<ClientFactory>, String> {
    let account = access.key.map(str::to_owned);
    let account = account
        .or_else(|| environment("AZURE_STORAGE_ACCOUNT"))
        .or_else(|| environment("AZURE_STORAGE_ACCOUNT_NAME"));
    let (Some(account), Some(login)) = (account, login(access, environment)?) else {
        return Ok(None);
    };
    if !is_made_of(&account, b"") {
        return Err("the name of a storage account has only letters and digits".to_owned());
    }
    let usual = format!("https://{account}.blob.core.windows.net");
    let url = access.endpoint.unwrap_or(&usual).trim_end_matches('/');
    // An emulator has the account in its path.
    let path = format!("/{account}");
    let host = url.strip_suffix(&path).filter(|host| !host.ends_with('/'));
    let endpoint =
        Endpoint::parse(host.unwrap_or(url)).map_err(|reason| format!("the endpoint: {reason}"))?;
    let builder = MicrosoftAzureBuilder::new()
        .with_retry(once())
        .with_endpoint(endpoint.origin() + host.map_or("", |_| &path))
        .with_account(account)
        .with_container_name(access.bucket);
    let builder = builder
        .clone()
        .with_credentials(credentials(builder, login)?)
        .with_http_connector(Transport::new(Some(endpoint.dial()?), access.within));
    Ok(Some(clients(move || builder.clone().build())))
}

/// The crate gives its providers only as part of a client.
fn credentials(builder: MicrosoftAzureBuilder, login: Login) -> Result<AzureCredentialProvider, String> {
    let (kind, options) = login;
    let builder = builder
        .with_credential_type(kind)
        .with_http_connector(Transport::new(None, TIMEOUT));
    let builder = options
        .into_iter()
        .fold(builder, |builder, (key, value)| builder.with_config(key, value));
    let client = builder.build().map_err(|error| format!("the key: {error}"))?;
    Ok(Arc::clone(client.credentials()))
}

/// The variables are those of Microsoft's tools and libraries.
fn login(access: BucketAccess<'_>, environment: Environment) -> Result<Option<Login>, String> {
    let key = access.secret.map(str::to_owned);
    let key = key
        .or_else(|| environment("AZURE_STORAGE_KEY"))
        .or_else(|| environment("AZURE_STORAGE_ACCOUNT_KEY"));
    if let Some(key) = key {
        return Ok(Some(("access_key", vec![(Key::AccessKey, key)])));
    }
    if let Some(token) = environment("AZURE_STORAGE_SAS_TOKEN") {
        return Ok(Some(("sas_token", vec![(Key::SasKey, token)])));
    }
    let mut options = Vec::from_iter(environment("AZURE_CLIENT_ID").map(|id| (Key::ClientId, id)));
    let token_file = environment("AZURE_FEDERATED_TOKEN_FILE").filter(|_| access.has_role);
    let (kind, proof) = match (environment("AZURE_CLIENT_SECRET"), token_file) {
        (Some(secret), _) => ("client_secret", (Key::ClientSecret, secret)),
        (None, Some(file)) => ("workload_identity", (Key::FederatedTokenFile, file)),
        (None, None) if access.has_role => {
            options.extend(address("IDENTITY_ENDPOINT", environment)?.map(|url| (Key::MsiEndpoint, url)));
            return Ok(Some(("managed_identity", options)));
        }
        (None, None) => return Ok(None),
    };
    let tenant = environment("AZURE_TENANT_ID").filter(|id| is_made_of(id, b"-.") && !options.is_empty());
    let tenant = tenant.ok_or("an application logs in with AZURE_CLIENT_ID and a valid AZURE_TENANT_ID")?;
    let authority = address("AZURE_AUTHORITY_HOST", environment)?;
    options.extend(authority.map(|url| (Key::AuthorityHost, url.trim_end_matches('/').to_owned())));
    options.extend([(Key::AuthorityId, tenant), proof]);
    Ok(Some((kind, options)))
}
