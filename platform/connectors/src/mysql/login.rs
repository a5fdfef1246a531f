//! The start of a connection: the greeting, TLS, and the login.

use std::io;

use bytes::{Buf, BufMut, Bytes};
use klamm_connect_runtime::tls::{TcpDialer, Tls};
use klamm_security::tls::ServerCheck;
use klamm_support::{Dial, read_setting_file};
use mysql_common::auth::plugins::caching_sha2_password::scramble_sha256;
use mysql_common::auth::plugins::mysql_native_password::scramble_native;
use mysql_common::constants::CapabilityFlags as Can;
use mysql_common::io::BufMutExt;

use super::address::{Address, Encryption};
use super::error::MySqlError;
use super::packets::{Handshake, ServerInfo, until_zero};
use super::wire::{PACKET_BYTES_MAX, PacketStream};

const NATIVE: &str = "mysql_native_password";
const CACHING_SHA2: &str = "caching_sha2_password";
const SHA256: &str = "sha256_password";

/// `utf8mb4_general_ci`, which all servers know.
const UTF8: u8 = 45;

/// A switch of the plugin, a proof, a key and a password take four rounds.
const ROUNDS_MAX: usize = 8;

/// Neither several statements in one query, nor files of this machine (`LOAD DATA LOCAL`).
const REQUIRED: Can = Can::CLIENT_PROTOCOL_41.union(Can::CLIENT_SECURE_CONNECTION);
const REQUESTED: Can = REQUIRED
    .union(Can::CLIENT_LONG_PASSWORD)
    .union(Can::CLIENT_FOUND_ROWS)
    .union(Can::CLIENT_LONG_FLAG)
    .union(Can::CLIENT_TRANSACTIONS)
    .union(Can::CLIENT_PLUGIN_AUTH)
    .union(Can::CLIENT_PLUGIN_AUTH_LENENC_CLIENT_DATA);

/// Connects to `HOST:PORT` and logs in.
pub(crate) async fn log_in(
    address: &Address,
    location: &str,
) -> Result<(PacketStream, ServerInfo), MySqlError> {
    let unreachable = |error: io::Error| MySqlError::Unreachable {
        location: location.to_owned(),
        reason: error.to_string(),
    };
    let mut wire = PacketStream::new(TcpDialer.dial(location).await.map_err(unreachable)?, location);
    let handshake = Handshake::read(wire.packet().await?);
    // Bytes after the handshake could be mistaken for part of the encrypted stream.
    let handshake =
        handshake.filter(|handshake| handshake.capabilities.contains(REQUIRED) && wire.is_drained());
    let handshake = handshake.ok_or_else(|| wire.protocol_error())?;
    let is_encrypted = match (
        address.encryption,
        handshake.capabilities.contains(Can::CLIENT_SSL),
    ) {
        (Encryption::Disabled, _) | (Encryption::Preferred, false) => false,
        (_, true) => true,
        (_, false) => {
            return Err(unreachable(io::Error::other(
                "the server has no TLS, and the SSL mode asks for it",
            )));
        }
    };
    let mut capabilities = REQUESTED & handshake.capabilities;
    capabilities.set(Can::CLIENT_SSL, is_encrypted);
    let mut response = Vec::new();
    response.put_u32_le(capabilities.bits());
    response.put_u32_le(PACKET_BYTES_MAX);
    response.put_u8(UTF8);
    response.put_bytes(0, 23);
    if is_encrypted {
        let tls = tls(address).await.map_err(unreachable)?;
        wire.send(&response[..]).await?;
        wire.stream = tls.secure(wire.stream, location).await.map_err(unreachable)?;
    }
    let mut login = Authenticator {
        address,
        is_encrypted,
        // The server asks for another plugin if the user has one.
        plugin: if handshake.plugin == CACHING_SHA2 {
            CACHING_SHA2
        } else {
            NATIVE
        }
        .to_owned(),
        nonce: handshake.nonce,
        awaits_key: false,
    };
    response.extend(address.user.bytes().chain([0]));
    response.put_lenenc_str(&login.begin()?);
    response.extend(login.plugin.bytes().chain([0]));
    wire.send(&response[..]).await?;
    for _ in 0..ROUNDS_MAX {
        let mut packet = wire.packet().await?;
        let auth_reply = match packet.try_get_u8() {
            Ok(0) => return Ok((wire, handshake.server)),
            Ok(0xFE) => Some(login.switch(packet)?),
            Ok(1) => login.continue_auth(&packet)?,
            _ => break,
        };
        if let Some(auth_reply) = auth_reply {
            wire.send(&auth_reply[..]).await?;
        }
    }
    Err(wire.protocol_error())
}

/// Renewed certificates count from the next connection.
async fn tls(address: &Address) -> io::Result<Tls> {
    let address = address.clone();
    let check = match address.encryption {
        Encryption::VerifyIdentity => ServerCheck::AuthorityAndName,
        Encryption::VerifyCa => ServerCheck::Authority,
        _ => ServerCheck::Nothing,
    };
    let reading = tokio::task::spawn_blocking(move || {
        let authorities = address.trust_store.as_deref();
        Tls::of_store(
            check,
            authorities,
            &address.trust_store_password,
            address.identity.as_ref(),
        )
    });
    reading.await?.map_err(io::Error::other)
}

/// The client's side of an authentication plugin.
struct Authenticator<'a> {
    address: &'a Address,
    is_encrypted: bool,
    plugin: String,
    nonce: Vec<u8>,
    awaits_key: bool,
}

impl Authenticator<'_> {
    /// The plugin's first message.
    fn begin(&mut self) -> Result<Vec<u8>, MySqlError> {
        let password = self.address.password.as_bytes();
        match (self.plugin.as_str(), self.nonce.first_chunk()) {
            (NATIVE, Some(nonce)) => Ok(scramble_native(nonce, password)
                .map(Vec::from)
                .unwrap_or_default()),
            (CACHING_SHA2, Some(nonce)) => Ok(scramble_sha256(nonce, password)
                .map(Vec::from)
                .unwrap_or_default()),
            (SHA256, Some(_)) if password.is_empty() => Ok(vec![0]),
            (SHA256, Some(_)) => self.full_authentication(1),
            (plugin, _) => Err(MySqlError::Unsupported(format!(
                "the user {} logs in with {plugin}, which is not supported; give it {CACHING_SHA2} or {NATIVE}",
                self.address.user
            ))),
        }
    }

    fn switch(&mut self, mut request: Bytes) -> Result<Vec<u8>, MySqlError> {
        self.plugin = match request.is_empty() {
            true => "mysql_old_password".to_owned(),
            false => until_zero(&mut request),
        };
        self.nonce = request.iter().take(20).copied().collect();
        self.begin()
    }

    /// Responds to a further message of the authentication plugin.
    fn continue_auth(&mut self, message: &[u8]) -> Result<Option<Vec<u8>>, MySqlError> {
        match message {
            key if std::mem::take(&mut self.awaits_key) => self.encrypt_password(key).map(Some),
            // The server has not seen the password since it started.
            [4] if self.plugin == CACHING_SHA2 => self.full_authentication(2).map(Some),
            _ => Ok(None),
        }
    }

    /// The password, or the request for the server's key to encrypt it with.
    fn full_authentication(&mut self, key_request: u8) -> Result<Vec<u8>, MySqlError> {
        let address = self.address;
        if self.is_encrypted {
            return Ok(address.password.bytes().chain([0]).collect());
        }
        if let Some(file) = &address.server_key {
            let key = read_setting_file(file)
                .map_err(|error| MySqlError::Unsupported(format!("{file}: {error}")))?;
            return self.encrypt_password(&key);
        }
        self.awaits_key = address.allows_key_retrieval;
        self.awaits_key.then(|| vec![key_request]).ok_or_else(|| {
            MySqlError::Unsupported(format!(
                "Public Key Retrieval is not allowed: the server wants the password of {} itself ({}), and the \
                 connection is not encrypted. Turn TLS on, name the server's key in serverRSAPublicKeyFile, or set \
                 allowPublicKeyRetrieval=true. A wrong password also leads here",
                address.user, self.plugin
            ))
        })
    }

    /// The password, mixed with the nonce and encrypted with a public key in PEM.
    fn encrypt_password(&self, key: &[u8]) -> Result<Vec<u8>, MySqlError> {
        use aws_lc_rs::rsa::{OAEP_SHA1_MGF1SHA1, OaepPublicEncryptingKey, PublicEncryptingKey};
        use tokio_rustls::rustls::pki_types::SubjectPublicKeyInfoDer;
        use tokio_rustls::rustls::pki_types::pem::PemObject;

        let password = self.address.password.bytes().chain([0]);
        let mixed: Vec<u8> = password
            .zip(self.nonce.iter().cycle())
            .map(|(a, b)| a ^ b)
            .collect();
        let seal = || {
            let key = SubjectPublicKeyInfoDer::from_pem_slice(key).ok()?;
            let key = OaepPublicEncryptingKey::new(PublicEncryptingKey::from_der(&key).ok()?).ok()?;
            let mut sealed = vec![0; key.ciphertext_size()];
            Some(
                key.encrypt(&OAEP_SHA1_MGF1SHA1, &mixed, &mut sealed, None)
                    .ok()?
                    .to_vec(),
            )
        };
        let problem =
            "the server's public key is no RSA key in PEM, or too short for the password; turn TLS on";
        seal().ok_or_else(|| MySqlError::Unsupported(problem.to_owned()))
    }
}
