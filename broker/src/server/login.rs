//! Authenticates the client of a connection: TLS, then SASL, if its listener requires them.
//!
//! The control plane learns of a connection only afterwards. Time, memory and number of logins are limited, so that
//! clients that never log in cost little.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use klamm_protocol::messages::api_versions::ApiVersionsRequest;
use klamm_security::Identity;
use tokio::io::Interest;

use super::certificates::CLOSED;
use super::closing::{DisconnectReason, ReadError};
use super::login_audit::CERTIFICATE;
use super::login_limits::LoginPermit;
use super::shared::ServerState;
use super::socket::Socket;
use super::tls::TlsSocket;
use super::users::Users;
use crate::ConnectionInfo;
use crate::base::limits::{LOGIN_TIME, SMALL_LOGIN_BYTES};
use crate::login::{Login, LoginContext, LoginFailure, LoginRules, LoginStep, Renewal};

/// The rules of a login, and the state for its re-authentication.
pub(super) type RenewableLogin = (LoginRules, Box<Renewal>);

/// Performs the handshake and login of a connection, and names its client in `info`. A pipe has no TLS, as nothing
/// leaves the process.
pub(super) async fn enter(
    shared: &ServerState,
    socket: Socket,
    info: &mut ConnectionInfo,
) -> Result<(Socket, Option<RenewableLogin>), DisconnectReason> {
    let (config, listener) = (shared.driver.config(), Arc::clone(&info.listener));
    let (tls, is_pipe) = (
        shared.certificates.of(&listener),
        matches!(socket, Socket::Pipe(_)),
    );
    let terms = config.security.sasl.get(&*listener).map(|sasl| LoginRules {
        mechanisms: sasl.mechanisms.clone(),
        max_ms: sasl.max_reauth_ms,
    });
    match terms {
        // The listener required logins when the pipe was made, and that does not change while the broker runs.
        None if is_pipe => return Err(DisconnectReason::LoginTime),
        None if tls.is_none() => return Ok((socket, None)),
        _ => {}
    }
    let connections_max = config.connections_possible.min(config.network.max_connections);
    let port = shared.port(&listener);
    let permit = port.logins.begin(info.peer.ip(), connections_max);
    let steps = async {
        let mut socket = match (socket, tls) {
            (Socket::Tcp(stream), Some(_)) => {
                let tls = shared.certificates.current(&shared.driver, &listener).await;
                let tls = tls.ok_or_else(|| DisconnectReason::Tls(CLOSED.to_owned()))?;
                let socket = TlsSocket::accept(stream, tls, &permit).await?;
                if terms.is_none() {
                    info.identity = certificate_identity(&socket, &config.security.certificate_names)?;
                }
                Socket::Tls(Box::new(socket))
            }
            (socket, _) => socket,
        };
        let Some(terms) = terms else {
            return Ok((socket, None));
        };
        let result = log_in(shared, &mut socket, &listener, &terms, &permit).await;
        let (introduction, renewal) = result.inspect_err(|_| socket.close())?;
        info.identity = renewal.identity.clone();
        let versions = introduction.filter(|_| !is_pipe);
        info.software =
            versions.map(|request| (request.client_software_name, request.client_software_version));
        Ok((socket, Some((terms, renewal))))
    };
    let entered = tokio::select! {
        biased;
        () = permit.lost() => Err(DisconnectReason::TooManyLogins),
        done = tokio::time::timeout(LOGIN_TIME, steps) => done.unwrap_or(Err(DisconnectReason::LoginTime)),
    };
    let (audit, now_ms) = (&shared.login_audit, shared.driver.clock.elapsed_ms());
    match &entered {
        // The console tries one mechanism after the other, and logs the result itself.
        _ if is_pipe => {}
        Ok((_, Some((_, renewal)))) => audit.succeeded(info, renewal.mechanism.name(), now_ms),
        Ok(_) if info.identity.is_anonymous() => {}
        Ok(_) => audit.succeeded(info, CERTIFICATE, now_ms),
        Err(reason) => audit.failed(info, reason, now_ms),
    }
    entered
}

fn certificate_identity(
    socket: &TlsSocket,
    rules: &klamm_security::name_rules::NameRules,
) -> Result<Identity, DisconnectReason> {
    let Some(certificate) = socket.certificate() else {
        return Ok(Identity::anonymous());
    };
    let name = klamm_security::tls::distinguished_name(certificate).unwrap_or_default();
    let user = rules.apply(&name).ok_or_else(|| DisconnectReason::Certificate {
        certificate: format!("{name:?}").into(),
        reason: "no rule of ssl.principal.mapping.rules matches the name".into(),
    })?;
    Ok(Identity::user(&user))
}

/// Also returns the ApiVersions request that came before the login.
async fn log_in(
    shared: &ServerState,
    socket: &mut Socket,
    listener: &str,
    terms: &LoginRules,
    permit: &LoginPermit<'_>,
) -> Result<(Option<ApiVersionsRequest>, Box<Renewal>), DisconnectReason> {
    let mut login = Login::new(terms.clone());
    loop {
        let config = shared.driver.config();
        let sasl = config.security.sasl.get(listener);
        let limit = sasl.map_or(0, |sasl| sasl.max_receive_bytes);
        let frame = read_frame(socket, limit, permit).await?;
        match with_login_context(shared, listener, |validate| login.take(frame, validate)) {
            LoginStep::Response(reply) => send(socket, reply.to_bytes()).await?,
            LoginStep::In(reply, renewal) => {
                send(socket, reply.to_bytes()).await?;
                return Ok((login.take_introduction(), renewal));
            }
            LoginStep::Out { reply, failure } => {
                if failure.is_held_back() {
                    tokio::time::sleep(failed_login_delay(shared)).await;
                }
                if let Some(reply) = reply {
                    send(socket, reply.to_bytes()).await?;
                }
                return Err(DisconnectReason::Login(failure));
            }
        }
    }
}

/// The delay before the response to a failed login, which slows down password guessing.
pub(super) fn failed_login_delay(shared: &ServerState) -> Duration {
    Duration::from_millis(shared.driver.config().security.failed_login_delay_ms)
}

/// Calls `validate` with the current users.
pub(super) fn with_login_context<T>(
    shared: &ServerState,
    listener: &str,
    validate: impl FnOnce(&LoginContext<'_>) -> T,
) -> T {
    let driver = &shared.driver;
    let (config, image, now) = (driver.config(), driver.image(), driver.clock.now());
    let users = Users {
        config: &config,
        listener,
        image: &image,
        keys: &shared.jwks,
        now_ms: now.unix_ms,
    };
    let mut nonce = [0; 18];
    // Without random numbers, neither TLS nor logins would work.
    aws_lc_rs::rand::fill(&mut nonce).expect("the operating system gives random numbers");
    validate(&LoginContext {
        accounts: &users,
        image: &image,
        node_id: config.node_id,
        now,
        nonce,
    })
}

async fn read_frame(
    socket: &mut Socket,
    limit: usize,
    permit: &LoginPermit<'_>,
) -> Result<Bytes, DisconnectReason> {
    let length = read_bytes(socket, 4).await?;
    let length = i32::from_be_bytes([length[0], length[1], length[2], length[3]]);
    let size = usize::try_from(length).map_err(|_| DisconnectReason::Read(ReadError::Length(length)))?;
    if size > limit {
        return Err(DisconnectReason::Login(LoginFailure::Request(format!(
            "{size} bytes, more than sasl.server.max.receive.size, came"
        ))));
    }
    let _turn = match size > SMALL_LOGIN_BYTES {
        true => Some(permit.large_message().await),
        false => None,
    };
    Ok(read_bytes(socket, size).await?.freeze())
}

/// Reads exactly `size` bytes. The buffer grows as they arrive.
async fn read_bytes(socket: &mut Socket, size: usize) -> Result<BytesMut, DisconnectReason> {
    use bytes::BufMut;
    let mut bytes = BytesMut::with_capacity(size.min(SMALL_LOGIN_BYTES));
    while bytes.len() < size {
        let missing = size - bytes.len();
        match socket.try_read_buf(&mut (&mut bytes).limit(missing)) {
            Ok(0) if bytes.is_empty() => return Err(DisconnectReason::Read(ReadError::Closed)),
            Ok(0) => return Err(DisconnectReason::Read(ReadError::Truncated)),
            Ok(_) => {}
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                socket
                    .ready(Interest::READABLE)
                    .await
                    .map_err(DisconnectReason::Send)?;
            }
            Err(error) => return Err(DisconnectReason::Read(ReadError::Io(error))),
        }
    }
    Ok(bytes)
}

/// Sends all of a response.
async fn send(socket: &mut Socket, parts: Vec<Bytes>) -> Result<(), DisconnectReason> {
    let bytes = parts.concat();
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        match socket.try_write_vectored(&[std::io::IoSlice::new(rest)]) {
            Ok(written) => rest = &rest[written..],
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                socket
                    .ready(Interest::WRITABLE)
                    .await
                    .map_err(DisconnectReason::Send)?;
            }
            Err(error) => return Err(DisconnectReason::Send(error)),
        }
    }
    Ok(())
}
