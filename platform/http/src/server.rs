//! [`HttpServer`]: the listeners and connections of one platform service.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use axum::extract::DefaultBodyLimit;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use klamm_security::tls::watch_rejection;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_io_timeout::TimeoutStream;
use tokio_rustls::TlsAcceptor;

use crate::request::strip_trailing_slash;
use crate::service::{ConnectionActivity, Peer, ServerState, handle_request};
use crate::tls::TlsKeys;
use crate::{Admission, FairBudget, Listener, PlatformService, Settings, TlsError};

/// Pause after the operating system had no descriptor or memory for a connection.
const EXHAUSTED_PAUSE: Duration = Duration::from_millis(100);

/// The time limit for a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The time limit for pending responses when a connection has to end.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The largest head of a request, in bytes.
const HEAD_BYTES: usize = 64 << 10;

/// How many requests of one HTTP/2 connection are handled at a time.
const STREAMS_MAX: u32 = 100;

/// Why a service's listeners cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process uses the port.
    #[error("{listener} is already in use")]
    InUse {
        /// The listener.
        listener: Listener,
    },
    /// Another error of the operating system.
    #[error("cannot listen on {listener}: {error}")]
    Bind {
        /// The listener.
        listener: Listener,
        /// The error.
        error: io::Error,
    },
    /// The certificate cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The certificate is missing.
    #[error("{listener} needs a certificate")]
    NoCertificate {
        /// The listener.
        listener: Listener,
    },
}

/// The running HTTP server of one service.
pub struct HttpServer {
    name: &'static str,
    listeners: Vec<Listener>,
    stop: watch::Sender<bool>,
    accepting: JoinSet<()>,
    close: Box<dyn FnOnce() + Send>,
    part: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl fmt::Debug for HttpServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HttpServer({}, {:?})", self.name, self.listeners)
    }
}

impl HttpServer {
    /// Opens the listeners, and serves requests from now on. Call it inside a runtime.
    ///
    /// # Errors
    /// The first listener that cannot be opened; none is open then.
    pub async fn open(settings: Settings, part: PlatformService) -> Result<HttpServer, OpenError> {
        HttpServer::open_with(Admission::default(), settings, part).await
    }

    /// Like [`HttpServer::open`], for the clients that `admission` describes.
    ///
    /// # Errors
    /// As for [`HttpServer::open`].
    pub async fn open_with(
        mut admission: Admission,
        settings: Settings,
        part: PlatformService,
    ) -> Result<HttpServer, OpenError> {
        let tls = match &settings.tls {
            Some(tls) if settings.listeners.iter().any(|listener| listener.tls) => Some(tls.load(part.name)?),
            _ => None,
        };
        let mut bound = Vec::new();
        let mut listeners = Vec::new();
        for listener in &settings.listeners {
            let secured = match (&tls, listener.tls) {
                (_, false) => None,
                (Some(tls), true) => Some(Arc::clone(tls)),
                (None, true) => {
                    let listener = listener.clone();
                    return Err(OpenError::NoCertificate { listener });
                }
            };
            let sockets = listener.bind().await.map_err(|error| explain(listener, error))?;
            let port = sockets.first().and_then(|socket| socket.local_addr().ok());
            listeners.push(Listener {
                port: port.map_or(listener.port, |address| address.port()),
                ..listener.clone()
            });
            bound.extend(sockets.into_iter().map(|socket| (socket, secured.clone())));
        }
        let is_loopback = |socket: &TcpListener| socket.local_addr().is_ok_and(|at| at.ip().is_loopback());
        let names = bound.iter().all(|(socket, _)| is_loopback(socket));
        let names = names.then(|| listeners.iter().map(|listener| listener.host.clone()).collect());
        let own_origin = admission
            .sessions
            .as_ref()
            .map(|sessions| sessions.origin().to_owned());
        admission
            .origins
            .extend(own_origin.filter(|origin| !origin.is_empty()));
        let shared = Arc::new(ServerState {
            // This crate bounds the bodies of all services.
            router: part.router.layer(DefaultBodyLimit::disable()),
            budget: FairBudget::new(part.limits.bodies_bytes),
            response_budget: FairBudget::new(part.limits.responses_bytes),
            busy_connections: FairBudget::new(part.limits.connections),
            connection_permits: Arc::new(Semaphore::new(part.limits.connections)),
            crowded: Notify::new(),
            name: part.name,
            refuse: part.refuse,
            limits: part.limits,
            probes: part.probes,
            open_token: part.open_token,
            users: settings.users.clone().filter(crate::Users::requires_login),
            accepted_users: settings.users,
            admission,
            names,
        });
        let name = shared.name;
        let stop = watch::Sender::new(false);
        let mut accepting = JoinSet::new();
        for (socket, tls) in bound {
            accepting.spawn(accept(socket, tls, Arc::clone(&shared), stop.subscribe()));
        }
        for listener in &listeners {
            tracing::info!("{name}: listening on {listener}");
        }
        Ok(HttpServer {
            name,
            listeners,
            stop,
            accepting,
            close: part.close,
            part: part.stop,
        })
    }

    /// Its listeners, with the real port where the setting was 0.
    pub fn listeners(&self) -> &[Listener] {
        &self.listeners
    }

    /// Accepts no more connections, waits a short time for pending responses, and stops the service.
    pub async fn stop(mut self) {
        self.stop.send_replace(true);
        (self.close)();
        while self.accepting.join_next().await.is_some() {}
        self.part.await;
    }
}

fn explain(listener: &Listener, error: io::Error) -> OpenError {
    let listener = listener.clone();
    match error.kind() {
        io::ErrorKind::AddrInUse => OpenError::InUse { listener },
        _ => OpenError::Bind { listener, error },
    }
}

async fn accept(
    listener: TcpListener,
    tls: Option<TlsKeys>,
    shared: Arc<ServerState>,
    mut stop: watch::Receiver<bool>,
) {
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            // Removes connections that have ended.
            Some(_) = connections.join_next() => continue,
            _ = stop.wait_for(|stop| *stop) => break,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!("{}: cannot accept: {error}", shared.name);
                sleep(EXHAUSTED_PAUSE).await;
                continue;
            }
        };
        let permit = shared.acquire_slot().await;
        let (tls, shared, stop) = (tls.clone(), Arc::clone(&shared), stop.clone());
        connections.spawn(async move {
            let _permit = permit;
            secure(stream, peer, tls, shared, stop).await;
        });
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

async fn secure(
    stream: TcpStream,
    peer: SocketAddr,
    tls: Option<TlsKeys>,
    shared: Arc<ServerState>,
    stop: watch::Receiver<bool>,
) {
    // This fails only if the client has disconnected already.
    let (Ok(()), Ok(reached)) = (stream.set_nodelay(true), stream.local_addr()) else {
        return;
    };
    klamm_support::socket::bound_unsent_bytes(&stream);
    let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
    let peer = Peer {
        address: peer,
        reached: reached.ip().to_canonical(),
        has_tls: tls.is_some(),
    };
    let Some(tls) = tls else {
        return serve(stream, peer, None, shared, stop).await;
    };
    let mut rejected = None;
    let mut accept = TlsAcceptor::from(tls.current().await).accept(stream);
    let handshake = poll_fn(|context| watch_rejection(&mut rejected, || Pin::new(&mut accept).poll(context)));
    let handshake = timeout(HANDSHAKE_TIMEOUT, handshake);
    let secured = tokio::select! {
        secured = handshake => secured,
        () = shared.wait_for_eviction(Instant::now()) => return,
    };
    match secured {
        Ok(Ok(stream)) => {
            let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
            let name = certificate.and_then(klamm_security::tls::distinguished_name);
            serve(stream, peer, name.map(Arc::from), shared, stop).await;
        }
        Ok(Err(error)) => log_failed_handshake(shared.name, peer.address, &error, rejected),
        Err(_) => tracing::debug!("{}: {}: TLS took too long", shared.name, peer.address),
    }
}

/// Warns of a client whose certificate is `rejected` or missing. Other failures are those of browsers and port scanners.
fn log_failed_handshake(service: &str, peer: SocketAddr, error: &io::Error, rejected: Option<String>) {
    let cause = error
        .get_ref()
        .and_then(|cause| cause.downcast_ref::<rustls::Error>());
    let problem = match (cause, rejected) {
        (Some(cause), Some(certificate)) => {
            crate::audit::certificate_rejected(&certificate, peer.ip(), service);
            let reason = klamm_security::tls::explain(cause);
            format!("the client's certificate {certificate} is rejected: {reason}")
        }
        (Some(rustls::Error::NoCertificatesPresented), None) => {
            "the client showed no certificate, and the port has a trust store".to_owned()
        }
        _ => {
            tracing::debug!("{service}: {peer}: TLS: {error}");
            return;
        }
    };
    if crate::audit::admit_repeat(&format!("{service} {} {problem}", peer.ip())).is_some() {
        tracing::warn!("{service}: closed a connection from {peer}: {problem}");
    }
}

async fn serve<S: AsyncRead + AsyncWrite + Send + 'static>(
    stream: S,
    peer: Peer,
    certificate: Option<Arc<str>>,
    shared: Arc<ServerState>,
    mut stop: watch::Receiver<bool>,
) {
    let limits = shared.limits.clone();
    let mut stream = TimeoutStream::new(stream);
    stream.set_write_timeout(Some(limits.taken_within));
    let activity = ConnectionActivity::new();
    let service = {
        let (shared, activity) = (Arc::clone(&shared), Arc::clone(&activity));
        service_fn(move |request| {
            handle_request(
                Arc::clone(&shared),
                peer,
                certificate.clone(),
                Arc::clone(&activity),
                strip_trailing_slash(request),
            )
        })
    };
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().max_buf_size(HEAD_BYTES);
    builder
        .http2()
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEAD_BYTES as u32);
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(Box::pin(stream)), service);
    let mut connection = std::pin::pin!(connection);
    // The deadline moves while the connection is active. A client that never sends anything is closed at the first
    // one.
    let mut deadline = Instant::now() + limits.idle;
    let mut ending = false;
    loop {
        let end = tokio::select! {
            _ = connection.as_mut() => return,
            _ = stop.wait_for(|stop| *stop), if !ending => true,
            () = shared.crowded.notified(), if !ending => {
                activity.idle_since().is_some_and(|since| since.elapsed() >= limits.idle_when_crowded)
            }
            () = sleep_until(deadline) => match activity.idle_since() {
                _ if ending => return,
                Some(since) if since.elapsed() >= limits.idle => true,
                since => {
                    deadline = since.unwrap_or_else(Instant::now) + limits.idle;
                    false
                }
            },
        };
        if end {
            connection.as_mut().graceful_shutdown();
            ending = true;
            deadline = Instant::now() + SHUTDOWN_TIMEOUT;
        }
    }
}
