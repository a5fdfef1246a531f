//! `/inserts-stream`: writes the rows of a request as they arrive, and acknowledges each while the request stays open.
//!
//! The first line names the stream or table; every further line is a row. A row that is refused does not end the request.

use std::convert::Infallible;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::{Body, BodyDataStream, Bytes, HttpBody};
use futures_util::{FutureExt, StreamExt};
use http_body::Frame;
use klamm_client::producer::Delivery;
use klamm_support::clock::unix_ms;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::entities::RestError;
use super::error::ServerError;
use super::memory::MemoryReservation;
use super::node::Server;
use crate::insert;
use crate::metastore::Metastore;

/// The longest line.
const LINE_BYTES_MAX: usize = 4 << 20;

/// The maximum number of rows that are written and acknowledged as one batch.
const BATCH_ROWS: usize = 1000;

/// How many runs of acknowledgements wait for a client that sends before it reads.
const WAITING_MAX: usize = 4096;

/// The lines of a request.
struct LineReader {
    body: BodyDataStream,
    /// The start of the next line, and the rest of the last frame.
    line: Vec<u8>,
    frame: Bytes,
    has_ended: bool,
    /// The reservation for the memory of `line`.
    share: MemoryReservation,
}

impl LineReader {
    /// Returns the next line that is not blank. This method is cancel safe.
    async fn next(&mut self) -> Result<Option<Vec<u8>>, String> {
        while !self.has_ended {
            let end = self.frame.iter().position(|byte| *byte == b'\n');
            let part = self.frame.split_to(end.map_or(self.frame.len(), |end| end + 1));
            self.line.extend_from_slice(&part);
            if self.line.len() > LINE_BYTES_MAX {
                return Err(format!("A line has more than {LINE_BYTES_MAX} bytes"));
            }
            if end.is_none() {
                let held = self.share.hold(self.line.capacity());
                held.map_err(|_| "The requests of all clients take too much memory: try again")?;
                let frame = self.body.next().await.transpose();
                match frame.map_err(|error| format!("The request breaks off: {error}"))? {
                    Some(frame) => {
                        self.frame = frame;
                        continue;
                    }
                    None => self.has_ended = true,
                }
            }
            let line = std::mem::take(&mut self.line);
            if !line.trim_ascii().is_empty() {
                return Ok(Some(line));
            }
        }
        Ok(None)
    }
}

/// The outcome of rows, by their numbers.
enum InsertResult {
    Written(Range<u64>),
    Refused(u64, RestError),
}

/// The body of the response: a line for each row, or an array.
struct Acknowledgements {
    outcomes: mpsc::Receiver<InsertResult>,
    is_array: bool,
    has_begun: bool,
}

impl HttpBody for Acknowledgements {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let part = |text: String| Poll::Ready(Some(Ok(Frame::data(text.into()))));
        let all: Vec<Value> = match ready!(self.outcomes.poll_recv(context)) {
            Some(InsertResult::Written(rows)) => {
                rows.map(|seq| json!({ "status": "ok", "seq": seq })).collect()
            }
            Some(InsertResult::Refused(seq, RestError { code, message, .. })) => {
                vec![json!({ "status": "error", "seq": seq, "error_code": code, "message": message })]
            }
            None if std::mem::take(&mut self.is_array) => {
                return part(if self.has_begun { "]" } else { "[]" }.to_owned());
            }
            None => return Poll::Ready(None),
        };
        let text =
            all.iter().map(
                |one| match (self.is_array, std::mem::replace(&mut self.has_begun, true)) {
                    (false, _) => format!("{one}\n"),
                    (true, false) => format!("[{one}"),
                    (true, true) => format!(",{one}"),
                },
            );
        part(text.collect())
    }
}

/// Reads the first line of a request, and starts to write its rows. Returns the body of the response.
///
/// # Errors
/// If that line names no target.
pub(crate) async fn start(server: Arc<Server>, body: Body, is_array: bool) -> Result<Body, RestError> {
    // A client that knows the length of its request may read nothing until it has sent all.
    let length = body
        .size_hint()
        .exact()
        .and_then(|length| usize::try_from(length).ok());
    let (sender, outcomes) = mpsc::channel(length.unwrap_or(0).clamp(WAITING_MAX, LINE_BYTES_MAX));
    let mut lines = LineReader {
        body: body.into_data_stream(),
        line: Vec::new(),
        frame: Bytes::new(),
        has_ended: false,
        share: MemoryReservation::new(),
    };
    let first = lines
        .next()
        .await
        .map_err(|error| RestError::generic(40000, error))?;
    let first = first.unwrap_or_default();
    let first = first.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&first);
    let first: Value = match serde_json::from_slice(first) {
        Err(error) if !first.is_empty() => {
            let message = format!(
                "No \"target\" in the first line, which is not one JSON object: {error}. curl keeps line ends with \
                 --data-binary, and drops them with -d"
            );
            return Err(RestError::generic(40000, message));
        }
        parsed => parsed.unwrap_or_default(),
    };
    let target = first["target"].as_str().map(insert::identifier);
    let target = target.ok_or_else(|| RestError::generic(40000, "No \"target\" in the first line"))?;
    let replayed = server.await_replay().await;
    replayed.map_err(|failure| RestError::generic(50300, failure.to_string()))?;
    tokio::spawn(async move {
        tokio::select! {
            () = write_all(&server, &target, lines, &sender) => {}
            () = sender.closed() => {}
        }
    });
    Ok(Body::new(Acknowledgements {
        outcomes,
        is_array,
        has_begun: false,
    }))
}

async fn write_all(
    server: &Server,
    target: &str,
    mut lines: LineReader,
    outcomes: &mpsc::Sender<InsertResult>,
) {
    let (mut number, mut is_over) = (0, false);
    while !is_over {
        let (mut next, mut sent) = (Some(lines.next().await), Vec::new());
        // The target may have been changed or dropped while the request waited.
        let metastore = server.metastore();
        while let Some(line) = next {
            is_over = !matches!(line, Ok(Some(_)));
            match line {
                Ok(Some(line)) => sent.push(send(server, &metastore, target, &line).await),
                Ok(None) => {}
                Err(error) => sent.push(Err(RestError::generic(40000, error))),
            }
            // Add the rows that have already arrived to the batch.
            next = (!is_over && sent.len() < BATCH_ROWS)
                .then(|| lines.next().now_or_never())
                .flatten();
        }
        let mut all = Vec::new();
        for delivery in sent {
            let written = async {
                delivery?
                    .written()
                    .await
                    .map_err(|error| insert_error(error.into()))
            };
            match (written.await, all.last_mut()) {
                (Ok(_), Some(InsertResult::Written(rows))) => rows.end += 1,
                (Ok(_), _) => all.push(InsertResult::Written(number..number + 1)),
                (Err(refused), _) => all.push(InsertResult::Refused(number, refused)),
            }
            number += 1;
        }
        for outcome in all {
            is_over |= outcomes.send(outcome).await.is_err();
        }
    }
}

async fn send(
    server: &Server,
    metastore: &Metastore,
    target: &str,
    line: &[u8],
) -> Result<Delivery, RestError> {
    let wrong = |error: String| RestError::generic(40000, format!("{error:.1000}"));
    let row = insert::record_from_json(&metastore.catalog, target, line, unix_ms()).map_err(wrong)?;
    server
        .begin_insert(metastore.source(target).map_err(wrong)?, row)
        .await
        .map_err(insert_error)
}

fn insert_error(failure: ServerError) -> RestError {
    RestError::generic(50000, failure.to_string())
}
