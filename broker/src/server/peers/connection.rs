//! [`PeerConnection`]: a connection to another node. The task of its channel reads and writes it, so a follower's
//! round needs no further task.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use klamm_client::connection::{ConnectionError, ConnectionStateMachine, ResponseReader, exchange_versions};
use klamm_support::{Dial, Stream};
use tokio::io::AsyncWrite;
use tokio::time::{Instant, Sleep, sleep, timeout};

use crate::peers::{BROKER_CLIENT_ID, PeerCall, PeerReply};

/// In how many steps a silence is measured. A pause of this process, however long, counts as one of them.
const SILENCE_STEPS: u32 = 4;

/// The share of its login's lifetime after which a connection is replaced.
const LOGIN_SHARE: f64 = 0.9;

pub(super) struct PeerConnection {
    stream: Box<dyn Stream>,
    machine: ConnectionStateMachine<()>,
    responses: ResponseReader,
    /// The bytes that the stream has not taken yet; `None` once it has sent them all.
    unwritten: Option<VecDeque<Bytes>>,
    /// The oldest first.
    in_flight: VecDeque<SentCall>,
    /// The end of the current step of the oldest request's timeout.
    timer: Pin<Box<Sleep>>,
    /// The steps that have ended without a byte; `None` if one has arrived in the current step.
    silent_steps: Option<u32>,
    /// When its login is about to end. The other node would close it at the next request, which would fail.
    retired_at: Option<Instant>,
}

struct SentCall {
    call: PeerCall,
    /// An error if the request could not be encoded.
    version: Result<i16, ConnectionError>,
    within: Duration,
}

impl SentCall {
    /// Whether its timeout counts only the time in which no byte arrives. On a slow link, a large response takes longer
    /// than any fixed timeout, and asking again would only send it again. In a pipeline, it also waits for those before it.
    fn counts_silence(&self) -> bool {
        self.call.channel.carries_records() || self.call.channel.is_pipelined()
    }

    fn step(&self) -> Duration {
        match self.counts_silence() {
            true => self.within / SILENCE_STEPS,
            false => self.within,
        }
    }
}

impl PeerConnection {
    pub(super) async fn dial(
        dialer: impl Dial,
        address: String,
        within: Duration,
    ) -> Result<PeerConnection, ConnectionError> {
        let began = Instant::now();
        let greeted = async {
            let login = dialer.dial_login(&address).await;
            let login = login.map_err(|error| ConnectionError::Connect(Arc::new(error)))?;
            let retired_at =
                (login.lifetime).and_then(|lifetime| began.checked_add(lifetime.mul_f64(LOGIN_SHARE)));
            PeerConnection::greet(login.stream, retired_at).await
        };
        let what = "the greeting";
        (timeout(within, greeted).await).unwrap_or(Err(ConnectionError::Silent { what, within }))
    }

    async fn greet(
        mut stream: Box<dyn Stream>,
        retired_at: Option<Instant>,
    ) -> Result<PeerConnection, ConnectionError> {
        let mut machine = ConnectionStateMachine::new(BROKER_CLIENT_ID);
        let mut responses = ResponseReader::default();
        exchange_versions(&mut stream, &mut machine, &mut responses).await?;
        Ok(PeerConnection {
            stream,
            machine,
            responses,
            unwritten: None,
            in_flight: VecDeque::new(),
            timer: Box::pin(sleep(Duration::ZERO)),
            silent_steps: None,
            retired_at,
        })
    }

    /// The number of requests without a reply.
    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Whether a connection without requests is of no use for the next one. It reads the stream, and then no task is
    /// woken for it until [`PeerConnection::next_reply`] is polled.
    pub(super) fn is_broken(&mut self) -> bool {
        debug_assert!(self.in_flight.is_empty(), "no reply gets lost");
        self.is_retired()
            || self
                .poll_reply(&mut Context::from_waker(Waker::noop()))
                .is_ready()
    }

    /// Whether its login is about to end.
    pub(super) fn is_retired(&self) -> bool {
        self.retired_at.is_some_and(|at| Instant::now() >= at)
    }

    /// Queues a request. [`PeerConnection::next_reply`] writes it.
    pub(super) fn send(&mut self, call: PeerCall, within: Duration) {
        let version = call
            .request
            .encode(&mut self.machine, ())
            .map(|(version, parts)| {
                match &mut self.unwritten {
                    Some(unwritten) => unwritten.extend(parts),
                    None => self.unwritten = Some(parts.into()),
                }
                version
            });
        let within = within.max(Duration::from_millis(call.response_timeout_ms_min()));
        let sent = SentCall {
            call,
            version,
            within,
        };
        if self.in_flight.is_empty() {
            // A pipeline's requests have one timeout and follow each other closely, so its timer just runs on.
            if sent.call.channel.is_pipelined() && !self.timer.is_elapsed() {
                self.silent_steps = None;
            } else {
                self.timer.set(sleep(sent.step()));
                self.silent_steps = Some(0);
            }
        }
        self.in_flight.push_back(sent);
    }

    /// Waits for the reply to the oldest request. Nothing is lost if the future is dropped.
    ///
    /// # Errors
    /// The connection has failed, with or without requests. Call [`PeerConnection::fail`].
    pub(super) fn next_reply(&mut self) -> impl Future<Output = Result<PeerReply, ConnectionError>> {
        poll_fn(|cx| self.poll_reply(cx))
    }

    /// The replies to the requests in flight. The oldest gets the error.
    #[cold]
    pub(super) fn fail(self, error: ConnectionError) -> Vec<PeerReply> {
        let errors = std::iter::once(error).chain(std::iter::repeat(ConnectionError::Closed));
        let failed = self.in_flight.into_iter().zip(errors);
        failed.map(|(sent, error)| sent.call.reply(Err(error))).collect()
    }

    fn poll_reply(&mut self, cx: &mut Context<'_>) -> Poll<Result<PeerReply, ConnectionError>> {
        if let Some(Err(error)) = self.in_flight.front().map(|oldest| &oldest.version) {
            return Poll::Ready(Err(error.clone()));
        }
        let written = self.poll_write(cx);
        loop {
            if let Some(frame) = self.responses.next_frame()? {
                return Poll::Ready(self.take_response(frame));
            }
            match pin!(self.responses.read(&mut self.stream)).poll(cx)? {
                Poll::Ready(()) => self.silent_steps = None,
                Poll::Pending => break,
            }
        }
        // The responses that came before the failure still count.
        if let Poll::Ready(Err(error)) = written {
            return Poll::Ready(Err(ConnectionError::Socket(Arc::new(error))));
        }
        self.poll_timeout(cx).map(Err)
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut stream = Pin::new(&mut self.stream);
        if let Some(unwritten) = &mut self.unwritten {
            while let Some(part) = unwritten.front_mut() {
                match ready!(stream.as_mut().poll_write(cx, part))? {
                    written if written == part.len() => drop(unwritten.pop_front()),
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    written => part.advance(written),
                }
            }
            // TLS buffers the bytes that the socket has not accepted.
            ready!(stream.poll_flush(cx))?;
            self.unwritten = None;
        }
        Poll::Ready(Ok(()))
    }

    fn take_response(&mut self, frame: Bytes) -> Result<PeerReply, ConnectionError> {
        self.machine.on_response(&frame)?;
        let oldest = self.in_flight.front().expect("a response has a request");
        let response = oldest
            .call
            .request
            .decode_response(oldest.version.clone()?, frame)?;
        let reply = oldest.call.reply(Ok(response));
        self.in_flight.pop_front();
        Ok(reply)
    }

    fn poll_timeout(&mut self, cx: &mut Context<'_>) -> Poll<ConnectionError> {
        let Some(oldest) = self.in_flight.front() else {
            return Poll::Pending;
        };
        loop {
            ready!(self.timer.as_mut().poll(cx));
            let silent_steps = self.silent_steps.map_or(0, |steps| steps + 1);
            if silent_steps == SILENCE_STEPS || !oldest.counts_silence() {
                let (what, within) = (oldest.call.request.name(), oldest.within);
                return Poll::Ready(ConnectionError::Silent { what, within });
            }
            self.silent_steps = Some(silent_steps);
            self.timer.set(sleep(oldest.step()));
        }
    }
}

#[cfg(test)]
mod tests;
