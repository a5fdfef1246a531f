//! The table of states: which frame gets a response, which closes the connection, and which client is logged in.

use klamm_protocol::frame::encode_request;
use klamm_protocol::messages::api_versions::ApiVersionsRequest;
use klamm_protocol::messages::metadata::MetadataRequest;
use klamm_protocol::messages::sasl_authenticate::SaslAuthenticateRequest;
use klamm_protocol::messages::sasl_handshake::SaslHandshakeRequest;
use klamm_protocol::{Decoder, Message};
use klamm_security::jwt::{Claims, JwtError};
use klamm_security::sasl::{ScramCredential, ScramHash, TokenLogin, oauthbearer, plain};
use proptest::prelude::*;

use super::*;

const UNIX_MS: i64 = 1_000_000;

/// alice has a password, and an identity provider's token that expires after ten seconds. The token `eve`
/// belongs to eve.
struct TestAccounts;

impl CredentialStore for TestAccounts {
    fn has_password(&self, name: &str, password: &str) -> bool {
        name == "alice" && password == "wonderland"
    }

    fn scram(&self, _: ScramHash, _: &str) -> Option<ScramCredential> {
        None
    }

    fn token(&self, _: &str) -> Option<TokenLogin> {
        None
    }

    fn check_jwt(&self, token: &str) -> Result<Claims, JwtError> {
        let (principal, rest) = token.split_once(':').ok_or(JwtError::Malformed)?;
        let (lives_ms, groups) = rest.split_once(':').unwrap_or((rest, ""));
        Ok(Claims {
            principal: principal.into(),
            groups: groups.split_whitespace().map(str::to_owned).collect(),
            expires_ms: UNIX_MS + lives_ms.parse::<i64>().map_err(|_| JwtError::Malformed)?,
        })
    }

    fn decoy(&self) -> &[u8] {
        b"decoy"
    }
}

fn terms(max_ms: u64) -> LoginRules {
    LoginRules {
        mechanisms: vec![Mechanism::Plain, Mechanism::OAuthBearer],
        max_ms,
    }
}

fn login_context(image: &MetadataImage, elapsed_ms: u64) -> LoginContext<'_> {
    LoginContext {
        accounts: &TestAccounts,
        image,
        node_id: 1,
        now: Now {
            elapsed_ms,
            unix_ms: UNIX_MS + i64::try_from(elapsed_ms).unwrap(),
        },
        nonce: [7; 18],
    }
}

fn frame<M: Message>(key: i16, version: i16, body: &M) -> Bytes {
    let whole = encode_request(key, version, 5, None, body).unwrap().concat();
    Bytes::from(whole).slice(4..)
}

fn versions(version: i16, software: &'static str) -> Bytes {
    let request = ApiVersionsRequest {
        client_software_name: software.into(),
        client_software_version: "1".into(),
        ..ApiVersionsRequest::default()
    };
    // An unknown version is encoded like the newest one.
    let mut bytes = frame(18, version.min(4), &request).to_vec();
    bytes[2..4].copy_from_slice(&version.to_be_bytes());
    bytes.into()
}

fn handshake_for(version: i16, mechanism: &'static str) -> Bytes {
    let request = SaslHandshakeRequest {
        mechanism: mechanism.into(),
    };
    frame(17, version, &request)
}

fn authenticate(token: &[u8]) -> Bytes {
    let request = SaslAuthenticateRequest {
        auth_bytes: token.to_vec().into(),
    };
    frame(36, 2, &request)
}

/// The result of a sequence of frames: the codes of the responses, and how the login ended.
fn run(frames: &[Bytes]) -> String {
    let image = MetadataImage::default();
    let mut login = Login::new(terms(0));
    let mut story = Vec::new();
    for frame in frames {
        let code = |reply: &LoginReply| match reply {
            LoginReply::Token(token) => format!("{} bytes", token.len()),
            LoginReply::Response(outbound) => match &outbound.response {
                Response::ApiVersions(response) => response.error_code.0.to_string(),
                Response::SaslHandshake(response) => response.error_code.0.to_string(),
                Response::SaslAuthenticate(response) => response.error_code.0.to_string(),
                other => panic!("{other:?}"),
            },
        };
        match login.take(frame.clone(), &login_context(&image, 0)) {
            LoginStep::Response(reply) => story.push(code(&reply)),
            LoginStep::In(reply, renewal) => {
                story.extend([code(&reply), renewal.identity.to_string()]);
                break;
            }
            LoginStep::Out { reply, failure } => {
                story.extend(reply.as_ref().map(code));
                story.push(if failure.is_held_back() { "later" } else { "closed" }.to_owned());
                break;
            }
        }
    }
    story.join(" ")
}

#[test]
fn each_frame_gets_a_response_or_closes_the_connection_as_in_kafka() {
    let good = authenticate(&plain::message("alice", "wonderland"));
    let bad = authenticate(&plain::message("alice", "x"));
    let other = frame(3, 1, &MetadataRequest::default());
    let plain = || handshake_for(1, "PLAIN");
    let cases: &[(&[Bytes], &str)] = &[
        (&[versions(3, "java"), plain(), good.clone()], "0 0 0 User:alice"),
        (&[plain(), good.clone()], "0 0 User:alice"),
        // Both may be tried again.
        (
            &[
                versions(99, "java"),
                versions(3, "-"),
                versions(3, "java"),
                plain(),
            ],
            "35 42 0 0",
        ),
        (&[versions(3, "java"), versions(3, "java")], "0 closed"),
        (&[plain(), bad], "0 58 later"),
        (&[handshake_for(1, "GSSAPI")], "33 later"),
        (std::slice::from_ref(&other), "closed"),
        (std::slice::from_ref(&good), "closed"),
        (&[plain(), other.clone()], "0 closed"),
        (&[plain(), plain()], "0 34 closed"),
        (&[plain(), versions(3, "java")], "0 34 closed"),
        (&[Bytes::from_static(b"GET / HTTP/1.1")], "closed"),
        (
            &[
                handshake_for(0, "PLAIN"),
                plain::message("alice", "wonderland").into(),
            ],
            "0 0 bytes User:alice",
        ),
        // Bare tokens have no way to report an error.
        (
            &[handshake_for(0, "PLAIN"), plain::message("alice", "x").into()],
            "0 later",
        ),
        (&[handshake_for(0, "PLAIN"), good.clone()], "0 later"),
    ];
    for (frames, expected) in cases {
        assert_eq!(run(frames), *expected, "{frames:?}");
    }
}

fn log_in(max_ms: u64, token: &str) -> Result<(i64, Renewal), LoginFailure> {
    let image = MetadataImage::default();
    let mut login = Login::new(terms(max_ms));
    login.take(handshake_for(1, "OAUTHBEARER"), &login_context(&image, 0));
    match login.take(
        authenticate(&oauthbearer::message(token, &[])),
        &login_context(&image, 0),
    ) {
        LoginStep::In(LoginReply::Response(outbound), renewal) => match outbound.response {
            Response::SaslAuthenticate(response) => Ok((response.session_lifetime_ms, *renewal)),
            other => panic!("{other:?}"),
        },
        LoginStep::Out { failure, .. } => Err(failure),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_login_holds_as_long_as_its_token_and_the_configuration() {
    assert_eq!(log_in(0, "alice:10000").unwrap().0, 10_000);
    assert_eq!(log_in(5000, "alice:10000").unwrap().0, 5000);
    assert_eq!(log_in(20_000, "alice:10000").unwrap().0, 10_000);
    // Kafka accepts the login and closes the connection at the first request.
    assert!(log_in(0, "alice:0").unwrap_err().to_string().contains("expired"));
}

fn renew(renewal: &mut Renewal, frame: Bytes, elapsed_ms: u64) -> String {
    let image = MetadataImage::default();
    let inbound = codec::decode(frame).unwrap();
    let code = |response: &Response| match response {
        Response::SaslHandshake(reply) => reply.error_code.0,
        Response::SaslAuthenticate(reply) => reply.error_code.0,
        other => panic!("{other:?}"),
    };
    match renewal.take(&inbound, &terms(0), &login_context(&image, elapsed_ms)) {
        RenewalStep::Pass => "passed".into(),
        RenewalStep::Response(response) => code(&response).to_string(),
        RenewalStep::End(response, _) => format!("{:?} closed", response.as_deref().map(code)),
    }
}

#[test]
fn a_login_is_renewed_by_the_same_user_and_mechanism_or_ends() {
    let request = || frame(3, 1, &MetadataRequest::default());
    let token = |text: &str| authenticate(&oauthbearer::message(text, &[]));
    let handshake = || handshake_for(1, "OAUTHBEARER");
    let fresh = || log_in(0, "alice:10000").unwrap().1;

    let mut renewal = fresh();
    assert_eq!(
        renew(&mut renewal, handshake(), 999),
        "34",
        "at most once a second"
    );
    assert_eq!(renew(&mut renewal, request(), 9999), "passed");
    assert_eq!(renew(&mut renewal, handshake(), 9999), "0");
    assert_eq!(renew(&mut renewal, token("alice:20000"), 9999), "0");
    assert_eq!(renew(&mut renewal, request(), 19_999), "passed");
    assert_eq!(renew(&mut renewal, request(), 20_000), "None closed");

    let mut renewal = fresh();
    assert_eq!(
        renew(&mut renewal, handshake(), 12_000),
        "0",
        "late is not too late"
    );
    assert_eq!(renew(&mut renewal, token("eve:20000"), 12_000), "Some(58) closed");

    // The client reconnects, and gets no authentication error.
    let mut member = log_in(0, "alice:10000:ops dev").unwrap().1;
    assert_eq!(renew(&mut member, handshake(), 5000), "0");
    assert_eq!(renew(&mut member, token("alice:20000:dev ops"), 5000), "0");
    assert_eq!(renew(&mut member, handshake(), 7000), "0");
    assert_eq!(renew(&mut member, token("alice:20000:dev"), 7000), "None closed");

    let mut renewal = fresh();
    assert_eq!(renew(&mut renewal, handshake_for(1, "PLAIN"), 5000), "0");
    let plain = authenticate(&plain::message("alice", "wonderland"));
    assert_eq!(renew(&mut renewal, plain, 5000), "None closed");

    let mut endless = log_in(0, "alice:10000").unwrap().1;
    endless.lifetime_ms = 0;
    assert_eq!(renew(&mut endless, handshake(), 5000), "34");
    assert_eq!(renew(&mut endless, token("alice:1"), 5000), "34");
    assert_eq!(renew(&mut endless, request(), 1 << 40), "passed");
}

#[test]
fn bare_tokens_carry_their_length_alone() {
    let bytes = LoginReply::Token(b"ab".to_vec()).to_bytes().concat();
    assert_eq!(bytes, [0, 0, 0, 2, b'a', b'b']);
    let mut input = Decoder::new(LoginReply::Token(Vec::new()).to_bytes().concat().into());
    assert_eq!((input.i32().unwrap(), input.remaining()), (0, 0));
}

proptest! {
    #[test]
    fn any_frame_gets_a_response_or_closes_the_connection_and_no_login_succeeds_without_the_password(
        choices in prop::collection::vec((0u8..8, prop::collection::vec(any::<u8>(), 0..40)), 1..8),
    ) {
        let frames: Vec<Bytes> = choices
            .into_iter()
            .map(|(choice, bytes)| match choice {
                0 => versions(3, "java"),
                1 => versions(0, "java"),
                2 => handshake_for(0, "PLAIN"),
                3 => handshake_for(1, "PLAIN"),
                4 => handshake_for(1, "OAUTHBEARER"),
                5 => authenticate(&bytes),
                6 => authenticate(&plain::message("alice", "guess")),
                _ => bytes.into(),
            })
            .collect();
        prop_assert!(!run(&frames).contains("User:"));
    }
}
