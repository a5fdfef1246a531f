//! Streams to PostgreSQL, with TLS if the settings ask for it.

use std::io;
use std::sync::Arc;

use klamm_client::{Dial, Dialing, Secured, Stream, Tcp};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::address::Encryption;

/// The request for TLS: its length, and a number that no protocol version has.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

/// Opens a stream whose next bytes are those of a TLS handshake.
#[derive(Debug)]
struct Asking;

impl Dial for Asking {
    fn dial<'a>(&'a self, address: &'a str) -> Dialing<'a> {
        Box::pin(async move {
            let mut stream: Box<dyn Stream> = Tcp.dial(address).await?;
            stream.write_all(&SSL_REQUEST).await?;
            stream.flush().await?;
            match stream.read_u8().await? {
                b'S' => Ok(stream),
                _ => Err(io::Error::new(
                    io::ErrorKind::Unsupported,
                    "the server has no TLS (ssl=off), and sslmode asks for it",
                )),
            }
        })
    }
}

/// How to open a stream with this encryption. Reads the file with the authorities.
///
/// # Errors
/// For an invalid file.
pub async fn dial(encryption: &Encryption) -> io::Result<Arc<dyn Dial>> {
    let secured = match encryption.clone() {
        Encryption::None => return Ok(Arc::new(Tcp)),
        Encryption::Unchecked => Secured::unchecked(),
        Encryption::Checked { name, authorities } => {
            let mut settings = vec![("security.protocol", "SSL".to_owned())];
            settings.extend(authorities.map(|file| ("ssl.truststore.location", file)));
            settings.extend((!name).then(|| ("ssl.endpoint.identification.algorithm", String::new())));
            let settings = settings.into_iter().map(|(name, value)| (name.to_owned(), value));
            let settings = settings.collect();
            tokio::task::spawn_blocking(move || Secured::from_settings(&settings)).await?
        }
    };
    Ok(Arc::new(
        secured.map_err(io::Error::other)?.over(Arc::new(Asking)),
    ))
}
