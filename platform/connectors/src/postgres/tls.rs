//! Streams to PostgreSQL, with TLS if the settings ask for it.

use std::io;

use klamm_connect_runtime::tls::{TcpDialer, Tls};
use klamm_security::tls::ServerCheck;
use klamm_support::{Dial, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::address::{Address, Encryption};

/// The request for TLS: its length, and a number that no protocol version has.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

/// Opens a stream to `HOST:PORT` and asks for TLS; also returns whether the server agreed. Renewed
/// certificates count from the next connection.
///
/// # Errors
/// For an invalid file, and for a server without TLS if the mode requires it.
pub(crate) async fn dial(address: &Address, location: &str) -> io::Result<(Box<dyn Stream>, bool)> {
    let (check, authorities) = match address.encryption.clone() {
        Encryption::Checked {
            name: true,
            authorities,
        } => (ServerCheck::AuthorityAndName, authorities),
        Encryption::Checked { authorities, .. } => (ServerCheck::Authority, authorities),
        _ => (ServerCheck::Nothing, None),
    };
    let identity = address.identity.clone();
    let tls = tokio::task::spawn_blocking(move || Tls::new(check, authorities.as_deref(), identity.as_ref()));
    let tls = tls.await?.map_err(io::Error::other)?;
    let mut stream = TcpDialer.dial(location).await?;
    stream.write_all(&SSL_REQUEST).await?;
    match stream.read_u8().await? {
        b'S' => Ok((tls.secure(stream, location).await?, true)),
        b'N' if matches!(address.encryption, Encryption::Allowed | Encryption::Preferred) => {
            Ok((stream, false))
        }
        b'N' => Err(io::Error::other(
            "the server has no TLS (ssl=off), and sslmode asks for it",
        )),
        _ => Err(io::Error::other(
            "the server refuses the connection before TLS is agreed",
        )),
    }
}
