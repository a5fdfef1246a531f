//! The HTTP server as clients see it, over real sockets.

use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Extension, Path};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::{
    Admission, HttpServer, Listener, OpenAddresses, OpenError, PlatformService, Settings, Tls, User, Users,
};

fn refuse(status: StatusCode, message: &str) -> Response {
    (
        status,
        [("content-type", "application/json")],
        format!("{{\"said\":{message:?}}}"),
    )
        .into_response()
}

fn settings() -> Settings {
    Settings {
        listeners: crate::parse_listeners("http://localhost:0").unwrap(),
        ..Default::default()
    }
}

fn part() -> PlatformService {
    let router = Router::new()
        .route("/number/{n}", get(async |Path(n): Path<u32>| n.to_string()))
        .route("/length", post(async |body: Bytes| body.len().to_string()))
        .route(
            "/who",
            get(async |Extension(user): Extension<User>| user.0.to_string()),
        )
        .route("/never", get(std::future::pending::<()>))
        .route("/long", get(async || Body::from(vec![b'x'; 64 << 20])));
    PlatformService::new("test", router, refuse)
}

/// Sends a text, and returns everything up to the end of the connection.
async fn say(listener: &Listener, text: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", listener.port)).await.unwrap();
    stream.write_all(text.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    let _ = stream.read_to_end(&mut response).await;
    String::from_utf8_lossy(&response).into_owned()
}

fn ask(line: &str, headers: &str) -> String {
    format!("{line} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n{headers}\r\n")
}

#[tokio::test]
async fn what_the_router_refuses_comes_in_the_shape_of_the_part() {
    let http_server = HttpServer::open(settings(), part()).await.unwrap();
    let at = &http_server.listeners()[0];
    assert!(say(at, &ask("GET /number/7", "")).await.ends_with("\r\n\r\n7"));
    let wrong = say(at, &ask("GET /number/x", "")).await;
    assert!(wrong.starts_with("HTTP/1.1 400"), "{wrong}");
    assert!(wrong.contains("{\"said\":\"Invalid URL"), "{wrong}");
    let nowhere = say(at, &ask("GET /nowhere", "")).await;
    assert!(nowhere.ends_with("{\"said\":\"Not Found\"}"), "{nowhere}");
    let method = say(at, &ask("DELETE /number/7", "")).await;
    assert!(method.contains("allow: GET,HEAD"), "{method}");
    http_server.stop().await;
}

#[tokio::test]
async fn a_body_costs_no_more_than_is_allowed_for_it_and_for_all() {
    let mut part = part();
    part.limits.body_bytes = 10;
    part.limits.bodies_bytes = 8;
    let http_server = HttpServer::open(settings(), part).await.unwrap();
    let at = &http_server.listeners()[0];
    let post = |headers: &str, body: &str| ask("POST /length", headers) + body;
    assert!(
        say(at, &post("content-length: 8\r\n", "12345678"))
            .await
            .ends_with("\r\n\r\n8")
    );
    let announced = say(at, &post("content-length: 11\r\nexpect: 100-continue\r\n", "")).await;
    assert!(announced.starts_with("HTTP/1.1 413"), "{announced}");
    let unread = say(at, &post("content-length: 16000000\r\n", &"x".repeat(16_000_000))).await;
    assert!(unread.starts_with("HTTP/1.1 413"), "{unread}");
    let chunked = say(
        at,
        &post(
            "transfer-encoding: chunked\r\n",
            "4\r\n1234\r\n5\r\n12345\r\n0\r\n\r\n",
        ),
    )
    .await;
    assert!(chunked.starts_with("HTTP/1.1 503"), "{chunked}");
    // The previous request's share of the budget is free again.
    assert!(
        say(at, &post("content-length: 8\r\n", "12345678"))
            .await
            .ends_with("\r\n\r\n8")
    );
    http_server.stop().await;
}

#[tokio::test]
async fn unread_large_responses_share_a_budget_and_small_ones_are_still_sent() {
    let http_server = HttpServer::open(settings(), part()).await.unwrap();
    let at = &http_server.listeners()[0];
    let mut idle = TcpStream::connect(("127.0.0.1", at.port)).await.unwrap();
    idle.write_all(ask("GET /long", "").as_bytes()).await.unwrap();
    let mut first = [0; 12];
    idle.read_exact(&mut first).await.unwrap();
    assert_eq!(&first, b"HTTP/1.1 200");
    let refused = say(at, &ask("GET /long", "")).await;
    assert!(refused.starts_with("HTTP/1.1 503"), "{refused}");
    assert!(say(at, &ask("GET /number/7", "")).await.ends_with("\r\n\r\n7"));
    drop(idle);
    http_server.stop().await;
}

#[tokio::test]
async fn a_server_with_users_admits_only_them() {
    let mut settings = settings();
    settings.users = Some(Users::parse("alice:secret").unwrap());
    let http_server = HttpServer::open(settings, part()).await.unwrap();
    let at = &http_server.listeners()[0];
    let stranger = say(at, &ask("GET /who", "")).await;
    assert!(
        stranger.starts_with("HTTP/1.1 401") && stranger.contains("www-authenticate: Basic"),
        "{stranger}"
    );
    let alice = say(at, &ask("GET /who", "authorization: Basic YWxpY2U6c2VjcmV0\r\n")).await;
    assert!(alice.ends_with("\r\n\r\nalice"), "{alice}");
    http_server.stop().await;
}

#[tokio::test]
async fn the_user_of_a_program_changes_nothing_for_other_clients() {
    for (users, status) in [(None, "200"), (Some("alice:secret"), "401")] {
        let mut settings = settings();
        let users = users.map(|users| Users::parse(users).unwrap());
        settings.users = Some(Users::with_service_user(
            users,
            "robot",
            "own",
            klamm_security::Identity::user("robot"),
        ));
        let http_server = HttpServer::open(settings, part()).await.unwrap();
        let at = &http_server.listeners()[0];
        let stranger = say(at, &ask("GET /number/7", "")).await;
        assert!(stranger.starts_with(&format!("HTTP/1.1 {status}")), "{stranger}");
        let robot = say(at, &ask("GET /who", "authorization: Basic cm9ib3Q6b3du\r\n")).await;
        assert!(robot.ends_with("\r\n\r\nrobot"), "{robot}");
        http_server.stop().await;
    }
}

#[tokio::test]
async fn a_user_who_keeps_connections_busy_leaves_some_for_the_others() {
    let (mut settings, mut part) = (settings(), part());
    settings.users = Some(Users::parse("alice:secret,bob:b").unwrap());
    part.limits.connections = 3;
    let http_server = HttpServer::open(settings, part).await.unwrap();
    let at = &http_server.listeners()[0];
    let alice = "authorization: Basic YWxpY2U6c2VjcmV0\r\n";
    let mut busy = TcpStream::connect(("127.0.0.1", at.port)).await.unwrap();
    busy.write_all(ask("GET /long", alice).as_bytes()).await.unwrap();
    busy.read_u8().await.unwrap();
    assert!(say(at, &ask("GET /who", alice)).await.starts_with("HTTP/1.1 429"));
    assert!(
        say(at, &ask("GET /who", "authorization: Basic Ym9iOmI=\r\n"))
            .await
            .ends_with("bob")
    );
    drop(busy);
    http_server.stop().await;
}

#[tokio::test]
async fn callers_without_a_login_have_a_share_for_each_address() {
    let (mut settings, mut part) = (settings(), part());
    settings.listeners = crate::parse_listeners("http://127.0.0.1:0").unwrap();
    (part.limits.connections, part.probes) = (3, &["/number/0"]);
    let http_server = HttpServer::open(settings, part).await.unwrap();
    let send = async |host: u8, path: &str| {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, host], 0).into()).unwrap();
        let server = ([127, 0, 0, 1], http_server.listeners()[0].port);
        let (mut stream, mut status) = (socket.connect(server.into()).await.unwrap(), [0; 12]);
        let request = ask(&format!("GET {path}"), "");
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.read_exact(&mut status).await.unwrap();
        (stream, status)
    };
    let busy = send(1, "/long").await;
    assert_eq!(&send(1, "/number/7").await.1, b"HTTP/1.1 429");
    assert_eq!(&send(1, "/number/0").await.1, b"HTTP/1.1 200");
    assert_eq!(&send(2, "/number/7").await.1, b"HTTP/1.1 200");
    drop(busy);
    http_server.stop().await;
}

#[tokio::test]
async fn a_port_refuses_whom_no_listener_admits_and_says_how_to_get_in() {
    for (open, serves_strangers, expected) in [
        (vec![[127, 0, 0, 1].into()], false, "\r\n\r\n7"),
        (Vec::new(), false, "klamm.http.users"),
        (Vec::new(), true, "\r\n\r\n7"),
    ] {
        let admission = Admission {
            open: OpenAddresses(open),
            serves_strangers,
            ..Admission::default()
        };
        let http_server = HttpServer::open_with(admission, settings(), part())
            .await
            .unwrap();
        let response = say(&http_server.listeners()[0], &ask("GET /number/7", "")).await;
        assert!(response.contains(expected), "{response}");
        http_server.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn who_says_nothing_or_waits_in_vain_is_given_up() {
    let http_server = HttpServer::open(settings(), part()).await.unwrap();
    let at = &http_server.listeners()[0];
    assert_eq!(say(at, "").await, "");
    assert_eq!(say(at, "GET /number/7 HT").await, "");
    let late = say(at, &ask("GET /never", "")).await;
    assert!(late.starts_with("HTTP/1.1 503"), "{late}");
    http_server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn idle_connections_are_closed_when_others_wait() {
    let mut part = part();
    part.limits.connections = 2;
    let http_server = HttpServer::open(settings(), part).await.unwrap();
    let at = &http_server.listeners()[0];
    let connect = async || TcpStream::connect(("127.0.0.1", at.port)).await.unwrap();
    let silent = [connect().await, connect().await];
    let began = tokio::time::Instant::now();
    assert!(say(at, &ask("GET /number/7", "")).await.ends_with("\r\n\r\n7"));
    assert!(began.elapsed() < Duration::from_secs(10), "{:?}", began.elapsed());
    drop(silent);
    http_server.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_server_stops_although_a_client_does_not_read_its_response() {
    let http_server = HttpServer::open(settings(), part()).await.unwrap();
    let mut stream = TcpStream::connect(("127.0.0.1", http_server.listeners()[0].port))
        .await
        .unwrap();
    stream.write_all(ask("GET /long", "").as_bytes()).await.unwrap();
    stream.readable().await.unwrap();
    http_server.stop().await;
}

#[tokio::test]
async fn a_port_that_is_taken_is_an_error_that_names_it() {
    let http_server = HttpServer::open(settings(), part()).await.unwrap();
    let mut again = settings();
    again.listeners = http_server.listeners().to_vec();
    let error = HttpServer::open(again, part()).await.unwrap_err();
    assert!(matches!(error, OpenError::InUse { .. }), "{error}");
    http_server.stop().await;
}

#[tokio::test]
async fn http_2_is_spoken_by_prior_knowledge() {
    let http_server = HttpServer::open(settings(), part()).await.unwrap();
    let mut stream = TcpStream::connect(("127.0.0.1", http_server.listeners()[0].port))
        .await
        .unwrap();
    // The preface and an empty SETTINGS frame; the response begins with the server's SETTINGS.
    stream
        .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")
        .await
        .unwrap();
    let mut head = [0; 9];
    stream.read_exact(&mut head).await.unwrap();
    assert_eq!(head[3], 4, "{head:?}");
    drop(stream);
    http_server.stop().await;
}

#[tokio::test]
async fn tls_needs_a_certificate_and_follows_its_file() {
    let mut settings = settings();
    settings.listeners = crate::parse_listeners("https://127.0.0.1:0").unwrap();
    let missing = HttpServer::open(settings.clone(), part()).await.unwrap_err();
    assert!(matches!(missing, OpenError::NoCertificate { .. }), "{missing}");

    let pair = rcgen::generate_simple_self_signed(vec!["localhost".into()]).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), pair.cert.pem()).unwrap();
    settings.tls = Some(Tls {
        keystore: file.path().into(),
        ..Tls::default()
    });
    let no_key = HttpServer::open(settings.clone(), part())
        .await
        .unwrap_err()
        .to_string();
    assert!(no_key.contains("no private key can be read"), "{no_key}");
    std::fs::write(file.path(), pair.signing_key.serialize_pem() + &pair.cert.pem()).unwrap();
    let http_server = HttpServer::open(settings, part()).await.unwrap();

    let port = http_server.listeners()[0].port;
    is_served_with(port, &pair.cert).await;
    std::fs::write(file.path(), "half a file").unwrap();
    is_served_with(port, &pair.cert).await;
    let renewed = rcgen::generate_simple_self_signed(vec!["localhost".into()]).unwrap();
    std::fs::write(
        file.path(),
        renewed.signing_key.serialize_pem() + &renewed.cert.pem(),
    )
    .unwrap();
    is_served_with(port, &renewed.cert).await;
    http_server.stop().await;
}

async fn is_served_with(port: u16, certificate: &rcgen::Certificate) {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(certificate.der().clone()).unwrap();
    let provider = std::sync::Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let client = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    let connector = tokio_rustls::TlsConnector::from(std::sync::Arc::new(client));
    let mut stream = connector
        .connect("localhost".try_into().unwrap(), stream)
        .await
        .unwrap();
    stream
        .write_all(ask("GET /number/7", "").as_bytes())
        .await
        .unwrap();
    let mut response = Vec::new();
    let read = tokio::time::timeout(Duration::from_secs(30), stream.read_to_end(&mut response));
    let _ = read.await.unwrap();
    assert!(String::from_utf8_lossy(&response).ends_with("\r\n\r\n7"));
}

#[tokio::test]
async fn a_byte_order_mark_is_no_part_of_json() {
    let http_server = HttpServer::open(settings(), part()).await.unwrap();
    for (kind, length) in [("application/json", "2"), ("application/octet-stream", "5")] {
        let head = ask(
            "POST /length",
            &format!("content-type: {kind}\r\ncontent-length: 5\r\n"),
        );
        let response = say(&http_server.listeners()[0], &format!("{head}\u{feff}{{}}")).await;
        assert!(response.ends_with(&format!("\r\n\r\n{length}")), "{response}");
    }
    http_server.stop().await;
}
