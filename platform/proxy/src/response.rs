//! Builds responses, and defines two special bodies: one reports its delivery, and one is streamed.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt;
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};

use crate::failure::ProxyError;

/// The media type of everything in version 2 that holds no records.
pub(crate) const V2: &str = "application/vnd.kafka.v2+json";
pub(crate) const JSON: &str = "application/json";

/// The server sends responses up to this size even if its memory budget is used up.
const SMALL_BYTES: u64 = 64 << 10;

pub(crate) type HandlerResult = Result<Response, ProxyError>;

pub(crate) fn of(status: u16, media_type: &'static str, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let media_type = HeaderValue::from_static(media_type);
    response.headers_mut().insert(header::CONTENT_TYPE, media_type);
    response
}

pub(crate) fn v2(value: &Value) -> HandlerResult {
    Ok(of(200, V2, value.to_string().into()))
}

pub(crate) fn json(status: u16, value: &Value) -> HandlerResult {
    Ok(of(status, JSON, value.to_string().into()))
}

pub(crate) fn empty(status: StatusCode) -> HandlerResult {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    Ok(response)
}

pub(crate) fn done() -> HandlerResult {
    empty(StatusCode::NO_CONTENT)
}

/// The body of an error.
pub(crate) fn error(code: u32, message: &str) -> String {
    json!({ "error_code": code, "message": message }).to_string()
}

/// A body that reports when the connection takes its last byte, which is once most others are sent. If the client has gone,
/// or the server has no memory for the response, it is dropped before that.
pub(crate) struct TrackedBody {
    pub bytes: Bytes,
    pub taken: Option<oneshot::Sender<()>>,
}

impl http_body::Body for TrackedBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if let length @ 2.. = self.bytes.len() {
            return Poll::Ready(Some(Ok(Frame::data(self.bytes.split_to(length - 1)))));
        }
        let frame = self.taken.take().map(|taken| {
            // Without a receiver, the records will be delivered again, so this response must not look complete.
            taken.send(()).map_err(|()| io::ErrorKind::TimedOut)?;
            Ok(Frame::data(std::mem::take(&mut self.bytes)))
        });
        Poll::Ready(frame)
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.bytes.len() as u64)
    }
}

/// A body that a task writes chunk by chunk.
pub(crate) struct StreamedBody(pub mpsc::Receiver<Bytes>);

impl http_body::Body for StreamedBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let chunk = self.0.poll_recv(context);
        chunk.map(|chunk| chunk.map(|bytes| Ok(Frame::data(bytes))))
    }
}

/// A body that the server does not replace by an error when it is short of memory, as it does with large ones of known
/// length. It is for responses whose effect cannot be taken back.
pub(crate) fn without_length(body: Body) -> Body {
    match http_body::Body::size_hint(&body).exact() {
        Some(..=SMALL_BYTES) => body,
        _ => Body::new(body.map_frame(std::convert::identity)),
    }
}
