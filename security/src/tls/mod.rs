//! TLS: makes configurations of rustls from Kafka's settings, and users from certificates.
//!
//! [`store`] reads keys and certificates from PEM, JKS and PKCS#12. [`server_config`] and [`client_config`] configure
//! the two ends of a connection. [`KeyStores`] has the rules for renewing their keys. Callers read the files; everything here
//! takes bytes.

pub mod authority;
mod certificate;
mod config;
mod jks;
mod key_stores;
mod pem;
mod rejection;
mod renewal;
pub mod store;
mod verify;

pub use certificate::{CertificateInfo, distinguished_name};
pub use config::{
    ClientAuth, ClientTls, ServerCheck, ServerTls, TlsError, client_config, explain, provider, server_config,
};
pub use key_stores::{KeyStatus, KeyStores};
pub use rejection::watch_rejection;
pub use renewal::ServerKeys;
pub use store::{KeyAndChain, StoreError};
pub use verify::outdated;
