//! Authenticates the client of a connection: TLS, then SASL, if its listener requires them.
//!
//! The core learns of a connection only afterwards. Time, memory and number of logins are limited, so that clients that
//! never log in cost little.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use klamm_protocol::messages::api_versions::ApiVersionsRequest;
use klamm_security::Identity;
use tokio::io::Interest;
use tokio::net::{TcpStream, UnixStream};

use super::closing::{Ending, ReadError};
use super::driver::Driver;
use super::login_limits::LoginPermit;
use super::socket::Socket;
use super::tls::TlsSocket;
use super::users::Users;
use crate::config::BrokerConfig;
use crate::login::{Judge, Login, LoginFailure, LoginRules, LoginStep, Renewal};

/// Most time for TLS and SASL together.
const LOGIN_TIME: Duration = Duration::from_secs(30);

/// Any connection may send login messages up to this size at any time; the broker reads only a few larger
/// ones at a time.
const SMALL: usize = 4 << 10;

/// A connection whose client is known.
pub(super) struct Entered {
    pub(super) socket: Socket,
    pub(super) identity: Identity,
    /// The ApiVersions request that came before the login.
    pub(super) introduction: Option<ApiVersionsRequest>,
    /// The login, where there was one.
    pub(super) renewal: Option<(LoginRules, Box<Renewal>)>,
}

/// Performs the handshake and login of a connection.
pub(super) async fn enter(
    driver: &Arc<Driver>,
    stream: TcpStream,
    listener: &str,
    peer: SocketAddr,
) -> Result<Entered, Ending> {
    let config = driver.config();
    let tls = driver.certificates.of(listener);
    let terms = terms(&config, listener);
    if tls.is_none() && terms.is_none() {
        return Ok(Entered {
            socket: Socket::Tcp(stream),
            identity: Identity::anonymous(),
            introduction: None,
            renewal: None,
        });
    }
    let place = take_place(driver, listener, peer);
    let steps = async {
        let mut identity = Identity::anonymous();
        let mut socket = match tls {
            None => Socket::Tcp(stream),
            Some(tls) => {
                let socket = TlsSocket::accept(stream, tls, &place).await?;
                if terms.is_none() {
                    identity = of_certificate(&socket, &config.security.certificate_names)?;
                }
                Socket::Tls(Box::new(socket))
            }
        };
        let Some(terms) = terms else {
            return Ok(Entered {
                socket,
                identity,
                introduction: None,
                renewal: None,
            });
        };
        let result = log_in(driver, &mut socket, listener, terms, &place).await;
        if result.is_err() {
            socket.close();
        }
        let (login, terms, renewal) = result?;
        Ok(Entered {
            socket,
            identity: renewal.identity.clone(),
            introduction: login,
            renewal: Some((terms, renewal)),
        })
    };
    within_limits(&place, steps).await
}

fn take_place<'a>(driver: &'a Driver, listener: &str, peer: SocketAddr) -> LoginPermit<'a> {
    let config = driver.config();
    let connections_max = config.connections_possible.min(config.network.max_connections);
    let logins = match config.cluster.is_for_nodes(listener) {
        true => &driver.logins_of_nodes,
        false => &driver.logins,
    };
    logins.begin(peer.ip(), connections_max)
}

/// Runs the steps of a login until it times out or another login displaces it.
async fn within_limits<T>(
    place: &LoginPermit<'_>,
    steps: impl Future<Output = Result<T, Ending>>,
) -> Result<T, Ending> {
    tokio::select! {
        biased;
        () = place.lost() => Err(Ending::TooManyLogins),
        done = tokio::time::timeout(LOGIN_TIME, steps) => done.unwrap_or(Err(Ending::LoginTime)),
    }
}

/// A listener's requirements for a login; `None` if it requires no login.
fn terms(config: &BrokerConfig, listener: &str) -> Option<LoginRules> {
    let sasl = config.security.sasl.get(listener)?;
    Some(LoginRules {
        mechanisms: sasl.mechanisms.clone(),
        max_ms: sasl.max_reauth_ms,
    })
}

/// Performs the login of a client from inside the process. There is no TLS, as nothing leaves the process.
pub(super) async fn enter_inside(
    driver: &Arc<Driver>,
    stream: UnixStream,
    listener: &str,
    peer: SocketAddr,
) -> Result<Entered, Ending> {
    let mut socket = Socket::Pipe(stream);
    // The listener required logins when the pipe was made, and that does not change while the broker runs.
    let terms = terms(&driver.config(), listener).ok_or(Ending::LoginTime)?;
    let place = take_place(driver, listener, peer);
    let steps = log_in(driver, &mut socket, listener, terms, &place);
    let (introduction, terms, renewal) = within_limits(&place, steps).await?;
    Ok(Entered {
        socket,
        identity: renewal.identity.clone(),
        introduction,
        renewal: Some((terms, renewal)),
    })
}

fn of_certificate(
    socket: &TlsSocket,
    rules: &klamm_security::name_rules::NameRules,
) -> Result<Identity, Ending> {
    let Some(certificate) = socket.certificate() else {
        return Ok(Identity::anonymous());
    };
    let name = klamm_security::tls::distinguished_name(certificate).unwrap_or_default();
    let user = rules.apply(&name).ok_or_else(|| {
        Ending::Tls(format!(
            "no rule of ssl.principal.mapping.rules matches the name {name:?}"
        ))
    })?;
    Ok(Identity::user(&user))
}

type LoggedIn = (Option<ApiVersionsRequest>, LoginRules, Box<Renewal>);

async fn log_in(
    driver: &Arc<Driver>,
    socket: &mut Socket,
    listener: &str,
    terms: LoginRules,
    place: &LoginPermit<'_>,
) -> Result<LoggedIn, Ending> {
    let mut login = Login::new(terms.clone());
    loop {
        let limit = driver
            .config()
            .security
            .sasl
            .get(listener)
            .map_or(0, |sasl| sasl.max_receive_bytes);
        let frame = read_frame(socket, limit, place).await?;
        match with_judge(driver, listener, |judge| login.take(frame, judge)) {
            LoginStep::Answer(reply) => send(socket, reply.to_bytes()).await?,
            LoginStep::In(reply, renewal) => {
                send(socket, reply.to_bytes()).await?;
                return Ok((login.take_introduction(), terms, renewal));
            }
            LoginStep::Out { reply, failure } => {
                if failure.is_held_back() {
                    tokio::time::sleep(failed_login_delay(driver)).await;
                }
                if let Some(reply) = reply {
                    send(socket, reply.to_bytes()).await?;
                }
                return Err(Ending::Login(failure));
            }
        }
    }
}

/// The delay before the response to a failed login, which slows down password guessing.
pub(super) fn failed_login_delay(driver: &Driver) -> Duration {
    Duration::from_millis(driver.config().security.failed_login_delay_ms)
}

/// Calls `judge` with the current users.
pub(super) fn with_judge<T>(driver: &Driver, listener: &str, judge: impl FnOnce(&Judge<'_>) -> T) -> T {
    let (config, image, now) = (driver.config(), driver.image(), driver.now());
    let users = Users {
        config: &config.security,
        listener,
        image: &image,
        keys: &driver.jwks,
        now_ms: now.unix_ms,
    };
    let mut nonce = [0; 18];
    // Without random numbers, neither TLS nor logins would work.
    aws_lc_rs::rand::fill(&mut nonce).expect("the operating system gives random numbers");
    judge(&Judge {
        accounts: &users,
        image: &image,
        node_id: config.node_id,
        now,
        nonce,
    })
}

async fn read_frame(socket: &mut Socket, limit: usize, place: &LoginPermit<'_>) -> Result<Bytes, Ending> {
    let length = read_bytes(socket, 4).await?;
    let length = i32::from_be_bytes([length[0], length[1], length[2], length[3]]);
    let size = usize::try_from(length).map_err(|_| Ending::Read(ReadError::Length(length)))?;
    if size > limit {
        return Err(Ending::Login(LoginFailure::Request(format!(
            "{size} bytes, more than sasl.server.max.receive.size, came"
        ))));
    }
    let _turn = match size > SMALL {
        true => Some(place.large_message().await),
        false => None,
    };
    Ok(read_bytes(socket, size).await?.freeze())
}

/// Reads exactly `size` bytes. The buffer grows as they arrive.
async fn read_bytes(socket: &mut Socket, size: usize) -> Result<BytesMut, Ending> {
    use bytes::BufMut;
    let mut bytes = BytesMut::with_capacity(size.min(SMALL));
    while bytes.len() < size {
        let missing = size - bytes.len();
        match socket.try_read_buf(&mut (&mut bytes).limit(missing)) {
            Ok(0) if bytes.is_empty() => return Err(Ending::Read(ReadError::Closed)),
            Ok(0) => return Err(Ending::Read(ReadError::Truncated)),
            Ok(_) => {}
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                socket.ready(Interest::READABLE).await.map_err(Ending::Send)?;
            }
            Err(error) => return Err(Ending::Read(ReadError::Io(error))),
        }
    }
    Ok(bytes)
}

/// Sends all of an answer.
async fn send(socket: &mut Socket, parts: Vec<Bytes>) -> Result<(), Ending> {
    let bytes = parts.concat();
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        match socket.try_write_vectored(&[std::io::IoSlice::new(rest)]) {
            Ok(written) => rest = &rest[written..],
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                socket.ready(Interest::WRITABLE).await.map_err(Ending::Send)?;
            }
            Err(error) => return Err(Ending::Send(error)),
        }
    }
    Ok(())
}
