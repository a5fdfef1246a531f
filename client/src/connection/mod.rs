//! One connection to one broker: a state machine (`state_machine`, `frames`), and two tasks that read and write. A
//! caller writes a small request itself if the socket takes it at once, which saves waking the task.
//!
//! After its first error a connection is useless: every further call fails, and the caller opens another one.

mod frames;
mod state_machine;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, Bytes};
use klamm_protocol::{DecodeError, EncodeError, ErrorCode, Str, Versions};
use klamm_support::{Dial, Stream, Tcp};
use thiserror::Error;
use tokio::io::{AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::task::AbortHandle;
use tokio::time::timeout;

pub use self::frames::ResponseReader;
pub use self::state_machine::{ConnectionStateMachine, HandshakeStep, SupportedVersions, decode};
use crate::Call;

/// How many requests may be open at once; further ones are sent later.
const IN_FLIGHT_MAX: usize = 64;

/// Why a connection could not be opened, or ended.
#[derive(Clone, Debug, Error)]
pub enum ConnectionError {
    /// Nothing listens there, or the host is unknown or unreachable.
    #[error("cannot connect: {0}")]
    Connect(Arc<io::Error>),
    /// The socket failed.
    #[error("the connection failed: {0}")]
    Socket(Arc<io::Error>),
    /// The broker closed it.
    #[error("the broker closed the connection")]
    Closed,
    /// No response in time. Later responses would be matched to the wrong requests, so the connection is closed.
    #[error("no answer to {what} within {within:?}")]
    Silent {
        /// The request.
        what: &'static str,
        /// How long the caller waited.
        within: Duration,
    },
    /// Client and broker have no common version.
    #[error(
        "{api} is spoken here in versions {ours}, by the broker in {theirs}: it is too old, a controller, \
         or not a Kafka broker"
    )]
    NotServed {
        /// Kafka's name of the API.
        api: &'static str,
        /// The versions that this client supports.
        ours: Versions,
        /// The versions that the broker serves.
        theirs: Versions,
    },
    /// The broker responded to ApiVersions with an error.
    #[error("the broker refuses the greeting: {code}")]
    Greeting {
        /// The error code.
        code: ErrorCode,
    },
    /// The response does not match the oldest open request.
    #[error("correlation id {got} instead of {expected}: not a Kafka broker?")]
    Correlation {
        /// The correlation id of that request.
        expected: i32,
        /// The correlation id of the response.
        got: i32,
    },
    /// A response without any open request.
    #[error("an answer with correlation id {got}, which no request has")]
    Unasked {
        /// The correlation id of the response.
        got: i32,
    },
    /// The peer responded with HTTP.
    #[error("a web server answers there, not a Kafka broker")]
    Http,
    /// An invalid length.
    #[error("an answer of {length_bytes} bytes is announced: not a Kafka broker?")]
    Length {
        /// The received length.
        length_bytes: i32,
    },
    /// The response is malformed.
    #[error("the answer cannot be read: {0}")]
    Decode(#[from] DecodeError),
    /// The version has no way to express this request.
    #[error("the request cannot be said: {0}")]
    Encode(#[from] EncodeError),
}

impl ConnectionError {
    /// Whether a new connection may succeed.
    pub fn retriable(&self) -> bool {
        use ConnectionError::{Closed, Connect, Silent, Socket};
        match self {
            // A wrong password stays wrong.
            Connect(reason) => reason.kind() != io::ErrorKind::PermissionDenied,
            _ => matches!(self, Socket(_) | Closed | Silent { .. }),
        }
    }
}

type ResponseResult = Result<Bytes, ConnectionError>;

/// A connection; clones share it. The socket closes when the last one is dropped.
#[derive(Clone, Debug)]
pub struct Connection {
    shared: Arc<SharedConnection>,
    _tasks: Arc<IoTasks>,
}

#[derive(Debug)]
struct SharedConnection {
    state: Mutex<ConnectionState>,
    to_write: Notify,
    in_flight: Semaphore,
}

#[derive(Debug)]
struct ConnectionState {
    machine: ConnectionStateMachine<oneshot::Sender<ResponseResult>>,
    unwritten: VecDeque<Bytes>,
    /// `None` while the writing task uses it.
    writer: Option<StreamWriter>,
    broken: Option<ConnectionError>,
}

struct StreamWriter(WriteHalf<Box<dyn Stream>>);

impl std::fmt::Debug for StreamWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Writer")
    }
}

impl StreamWriter {
    /// Writes as much of `bytes` as the stream accepts without waiting. Returns whether it wrote all. An error is left
    /// for the writing task, which hits it again.
    fn try_write(&mut self, bytes: &mut Bytes) -> bool {
        let (mut stream, cx) = (Pin::new(&mut self.0), &mut Context::from_waker(Waker::noop()));
        if let Poll::Ready(Ok(written)) = stream.as_mut().poll_write(cx, bytes) {
            bytes.advance(written);
        }
        bytes.is_empty() && matches!(stream.poll_flush(cx), Poll::Ready(Ok(())))
    }

    async fn write_all(&mut self, parts: VecDeque<Bytes>) -> io::Result<()> {
        for part in parts {
            self.0.write_all(&part).await?;
        }
        // TLS buffers the bytes that the socket has not accepted.
        self.0.flush().await
    }
}

#[derive(Debug)]
struct IoTasks([AbortHandle; 2]);

impl Drop for IoTasks {
    fn drop(&mut self) {
        for task in &self.0 {
            task.abort();
        }
    }
}

impl Connection {
    /// Connects to `host:port` over TCP, and exchanges ApiVersions.
    ///
    /// # Errors
    /// All of [`ConnectionError`] except those that only [`Connection::call`] gives; `Silent` covers the whole
    /// handshake.
    pub async fn open(
        address: &str,
        client_id: Str,
        within: Duration,
    ) -> Result<Connection, ConnectionError> {
        Connection::dial(&Tcp, address, client_id, within).await
    }

    /// Like [`Connection::open`], over a stream from `dial`.
    ///
    /// # Errors
    /// Those of [`Connection::open`].
    pub async fn dial(
        dial: &dyn Dial,
        address: &str,
        client_id: Str,
        within: Duration,
    ) -> Result<Connection, ConnectionError> {
        let greeted = async {
            let stream = dial.dial(address).await;
            let stream = stream.map_err(|error| ConnectionError::Connect(Arc::new(error)))?;
            Connection::greet(stream, client_id).await
        };
        match timeout(within, greeted).await {
            Ok(result) => result,
            Err(_) => Err(ConnectionError::Silent {
                what: "the greeting",
                within,
            }),
        }
    }

    async fn greet(mut stream: Box<dyn Stream>, client_id: Str) -> Result<Connection, ConnectionError> {
        let (mut machine, mut responses) =
            (ConnectionStateMachine::new(client_id), ResponseReader::default());
        exchange_versions(&mut stream, &mut machine, &mut responses).await?;
        let (reader, writer) = tokio::io::split(stream);
        let shared = Arc::new(SharedConnection {
            state: Mutex::new(ConnectionState {
                machine,
                unwritten: VecDeque::new(),
                writer: Some(StreamWriter(writer)),
                broken: None,
            }),
            to_write: Notify::new(),
            in_flight: Semaphore::new(IN_FLIGHT_MAX),
        });
        let reading = tokio::spawn(read(Arc::clone(&shared), reader, responses));
        let writing = tokio::spawn(write(Arc::clone(&shared)));
        let tasks = IoTasks([reading.abort_handle(), writing.abort_handle()]);
        Ok(Connection {
            shared,
            _tasks: Arc::new(tasks),
        })
    }

    /// Sends a request and waits for the response. Simultaneous calls share the connection.
    ///
    /// # Errors
    /// All of [`ConnectionError`] except `Connect` and `HandshakeStep`.
    pub async fn call<C: Call>(&self, request: &C, within: Duration) -> Result<C::Response, ConnectionError> {
        let Ok(_permit) = self.shared.in_flight.acquire().await else {
            return Err(ConnectionError::Closed);
        };
        let (version, receiver) = self.send_request(request)?;
        state_machine::decode::<C>(self.await_response(C::NAME, receiver, within).await?, version)
    }

    /// Sends a few requests in their order, and then waits for their responses. Each has `within` after the one before,
    /// since Kafka handles a connection's requests one at a time.
    pub(crate) async fn call_pipelined<C: Call>(
        &self,
        requests: &[C],
        within: Duration,
    ) -> Result<Vec<C::Response>, ConnectionError> {
        assert!(
            requests.len() <= IN_FLIGHT_MAX,
            "all requests can be open at once"
        );
        let count = u32::try_from(requests.len()).unwrap_or(u32::MAX);
        let Ok(_permits) = self.shared.in_flight.acquire_many(count).await else {
            return Err(ConnectionError::Closed);
        };
        let mut sent = Vec::new();
        for request in requests {
            sent.push(self.send_request(request)?);
        }
        let mut responses = Vec::new();
        for (version, receiver) in sent {
            let response = self.await_response(C::NAME, receiver, within).await?;
            responses.push(state_machine::decode::<C>(response, version)?);
        }
        Ok(responses)
    }

    /// Returns the request's version, and the channel for its response.
    fn send_request<C: Call>(
        &self,
        request: &C,
    ) -> Result<(i16, oneshot::Receiver<ResponseResult>), ConnectionError> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.shared.lock();
        if let Some(error) = &state.broken {
            return Err(error.clone());
        }
        let (version, parts) = state.machine.request(request, sender)?;
        self.shared.send(&mut state, parts);
        Ok((version, receiver))
    }

    /// Waits for the response to a request. Not generic, so that all APIs share its code.
    async fn await_response(
        &self,
        what: &'static str,
        receiver: oneshot::Receiver<ResponseResult>,
        within: Duration,
    ) -> ResponseResult {
        let received = match within {
            Duration::MAX => Ok(receiver.await),
            _ => timeout(within, receiver).await,
        };
        match received {
            Ok(Ok(response)) => response,
            // The connection broke before the response came: return its error.
            Ok(Err(_)) => Err(self
                .shared
                .lock()
                .broken
                .clone()
                .unwrap_or(ConnectionError::Closed)),
            Err(_) => {
                let silent = ConnectionError::Silent { what, within };
                self.shared.fail(silent.clone());
                Err(silent)
            }
        }
    }

    /// The versions that the broker serves.
    pub fn served(&self) -> SupportedVersions {
        self.shared.lock().machine.served().clone()
    }

    /// Whether every further call would fail.
    pub fn is_broken(&self) -> bool {
        self.shared.lock().broken.is_some()
    }
}

impl SharedConnection {
    fn lock(&self) -> std::sync::MutexGuard<'_, ConnectionState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes a request, or queues it for the writing task.
    fn send(&self, state: &mut ConnectionState, mut parts: Vec<Bytes>) {
        if let ([part], Some(writer)) = (&mut parts[..], &mut state.writer)
            && state.unwritten.is_empty()
            && writer.try_write(part)
        {
            return;
        }
        state.unwritten.extend(parts);
        self.to_write.notify_one();
    }

    /// Fails all waiting calls. Only the first error counts.
    fn fail(&self, error: ConnectionError) {
        let mut state = self.lock();
        for waiting in state.machine.abandon() {
            // The caller may have stopped waiting.
            let _ = waiting.send(Err(error.clone()));
        }
        state.unwritten.clear();
        state.broken.get_or_insert(error);
        drop(state);
        self.to_write.notify_one();
    }
}

/// Exchanges ApiVersions on a new stream, for a caller that reads and writes the stream itself.
///
/// # Errors
/// Those of [`Connection::open`], except `Connect` and `Silent`.
pub async fn exchange_versions<T>(
    stream: &mut Box<dyn Stream>,
    machine: &mut ConnectionStateMachine<T>,
    responses: &mut ResponseReader,
) -> Result<(), ConnectionError> {
    let mut step = HandshakeStep::Request(machine.greet()?);
    while let HandshakeStep::Request(request) = step {
        for part in &request {
            stream.write_all(part).await.map_err(socket)?;
        }
        step = loop {
            match responses.next_frame()? {
                Some(response) => break machine.greeted(response)?,
                None => responses.read(stream).await?,
            }
        };
    }
    Ok(())
}

fn socket(error: io::Error) -> ConnectionError {
    ConnectionError::Socket(Arc::new(error))
}

async fn write(shared: Arc<SharedConnection>) {
    loop {
        shared.to_write.notified().await;
        let (writer, parts, broken) = {
            let mut state = shared.lock();
            let parts = std::mem::take(&mut state.unwritten);
            (state.writer.take(), parts, state.broken.is_some())
        };
        let Some(mut writer) = writer else { return };
        if broken {
            // Signals the close to the broker at once, even if clones of the connection remain.
            let _ = writer.0.shutdown().await;
            return;
        }
        if let Err(error) = writer.write_all(parts).await {
            return shared.fail(socket(error));
        }
        shared.lock().writer = Some(writer);
    }
}

async fn read(
    shared: Arc<SharedConnection>,
    mut stream: ReadHalf<Box<dyn Stream>>,
    mut responses: ResponseReader,
) {
    let error = loop {
        if let Err(error) = dispatch_responses(&shared, &mut responses) {
            break error;
        }
        if let Err(error) = responses.read(&mut stream).await {
            break error;
        }
    };
    shared.fail(error);
}

fn dispatch_responses(
    shared: &SharedConnection,
    responses: &mut ResponseReader,
) -> Result<(), ConnectionError> {
    while let Some(frame) = responses.next_frame()? {
        let waiting = shared.lock().machine.on_response(&frame)?;
        // The caller may have stopped waiting.
        let _ = waiting.send(Ok(frame));
    }
    Ok(())
}
