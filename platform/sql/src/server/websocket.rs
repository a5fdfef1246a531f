//! The response to a query as messages of a websocket (RFC 6455): first the columns, then each row. The socket is closed
//! with code 1000 after the last row, or with 1011 after a message with the error.

use std::time::Duration;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures_util::{SinkExt, StreamExt};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};

use super::entities::{fields, row_json, row_message};
use super::transient::TransientQuery;

/// Appended to the client's key (RFC 6455, section 1.3).
const KEY_SUFFIX: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// Clients only need to send pings and a close frame.
const INCOMING_BYTES_MAX: usize = 4096;

/// How long a client may take to confirm the close frame.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The data to send on a socket.
pub(crate) enum MessageSource {
    Rows(TransientQuery),
    /// The lines of PRINT.
    Lines(mpsc::Receiver<String>),
    /// A browser does not show the body of a refused handshake, so errors are messages too.
    Refused(String),
}

impl MessageSource {
    async fn next(&mut self) -> Option<Result<String, String>> {
        match self {
            MessageSource::Rows(started) => Some(started.rows.recv().await?.map(|change| {
                let message = row_message(&row_json(&change.row, &started.columns), change.is_tombstone);
                String::from_utf8_lossy(&message).into_owned()
            })),
            MessageSource::Lines(lines) => Some(Ok(json!(lines.recv().await?).to_string())),
            MessageSource::Refused(why) => Some(Err(why.clone())),
        }
    }
}

/// The response to a handshake, and the connection once that is sent; `None` if the request is not a handshake.
pub(crate) fn accept(mut request: Request) -> Option<(Response, OnUpgrade)> {
    let upgrade = request.extensions_mut().remove::<OnUpgrade>()?;
    let value = |name| request.headers().get(&name).map(|value| value.as_bytes());
    if !value(header::UPGRADE)?.eq_ignore_ascii_case(b"websocket")
        || value(header::SEC_WEBSOCKET_VERSION)? != b"13"
    {
        return None;
    }
    let proof = digest(
        &SHA1_FOR_LEGACY_USE_ONLY,
        &[value(header::SEC_WEBSOCKET_KEY)?, KEY_SUFFIX].concat(),
    );
    let headers = [
        (header::CONNECTION, "upgrade".to_owned()),
        (header::UPGRADE, "websocket".to_owned()),
        (header::SEC_WEBSOCKET_ACCEPT, BASE64.encode(proof)),
    ];
    Some((
        (StatusCode::SWITCHING_PROTOCOLS, headers).into_response(),
        upgrade,
    ))
}

/// Sends the source's messages until it ends or the client disconnects.
pub(crate) async fn serve(upgrade: OnUpgrade, feed: MessageSource) {
    let Ok(connection) = upgrade.await else { return };
    let config = WebSocketConfig::default()
        .read_buffer_size(INCOMING_BYTES_MAX)
        .max_frame_size(Some(INCOMING_BYTES_MAX))
        .max_message_size(Some(INCOMING_BYTES_MAX));
    let mut socket =
        WebSocketStream::from_raw_socket(TokioIo::new(connection), Role::Server, Some(config)).await;
    match send(&mut socket, feed).await {
        Ok(()) => drop(
            timeout(CLOSE_TIMEOUT, async {
                while let Some(Ok(_)) = socket.next().await {}
            })
            .await,
        ),
        Err(error) => tracing::debug!("websocket: {error}"),
    }
}

async fn send(socket: &mut WebSocketStream<TokioIo<Upgraded>>, mut feed: MessageSource) -> Result<(), Error> {
    if let MessageSource::Rows(started) = &feed {
        socket
            .send(Message::text(fields(&[], &started.columns).to_string()))
            .await?;
    }
    let (code, reason) = loop {
        tokio::select! {
            next = feed.next() => match next {
                Some(Ok(text)) => socket.send(Message::text(text)).await?,
                Some(Err(error)) => {
                    socket.send(Message::text(json!({ "error": error }).to_string())).await?;
                    break (CloseCode::Error, "error");
                }
                None => break (CloseCode::Normal, "done"),
            },
            received = socket.next() => match received.transpose()? {
                None | Some(Message::Close(_)) => return Ok(()),
                // Pongs must not pile up for a client that does not read them.
                Some(_) => socket.flush().await?,
            },
        }
    };
    socket
        .close(Some(CloseFrame {
            code,
            reason: reason.into(),
        }))
        .await
}
