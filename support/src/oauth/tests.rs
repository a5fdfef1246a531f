//! The client against a provider on loopback, which records its requests.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use base64::Engine;
use base64::prelude::{BASE64_STANDARD as BASE64, BASE64_URL_SAFE_NO_PAD as BASE64URL};
use klamm_security::jwt::{JwtError, JwtRules, TokenRules};
use klamm_security::tls::authority::{Authority, Validity};
use klamm_security::tls::{ClientAuth, ServerTls, server_config, store};
use klamm_security::{JaasEntry, Secret};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::cache::{CacheState, FetchedValue, RetryBackoff};
use super::tokens::TokenRequest;
use super::*;
use crate::Stream;
use crate::clock::unix_ms;
use crate::security_settings::SecuritySettings;

#[derive(Clone, Debug, Default)]
struct SeenRequest {
    headers: BTreeMap<String, String>,
    body: String,
}

#[derive(Clone)]
struct MockProvider {
    url: String,
    /// The status and the body of each response.
    response: Arc<Mutex<(u16, Value)>>,
    requests: Arc<Mutex<Vec<SeenRequest>>>,
}

impl MockProvider {
    async fn start(tls: Option<TlsAcceptor>) -> MockProvider {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let provider = MockProvider {
            url: format!("{scheme}://{}/path", listener.local_addr().unwrap()),
            response: Arc::new(Mutex::new((
                200,
                json!({"access_token": "one", "expires_in": 3600}),
            ))),
            requests: Arc::default(),
        };
        let server = provider.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                match &tls {
                    None => server.serve(stream).await,
                    Some(tls) => {
                        if let Ok(stream) = tls.accept(stream).await {
                            server.serve(stream).await;
                        }
                    }
                }
            }
        });
        provider
    }

    async fn serve(&self, stream: impl Stream) {
        let mut stream = BufReader::new(stream);
        let mut request = SeenRequest::default();
        let mut line = String::new();
        while stream.read_line(&mut line).await.unwrap() > 2 {
            if let Some((name, value)) = line.trim().split_once(": ") {
                request.headers.insert(name.to_owned(), value.to_owned());
            }
            line.clear();
        }
        let length = request.headers.get("content-length");
        let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
        stream.read_exact(&mut body).await.unwrap();
        request.body = String::from_utf8(body).unwrap();
        self.requests.lock().unwrap().push(request);
        let (status, body) = self.response.lock().unwrap().clone();
        let body = body.to_string();
        let response = format!(
            "HTTP/1.1 {status} So\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(response.as_bytes()).await.unwrap();
        stream.flush().await.unwrap();
    }

    fn respond(&self, status: u16, body: Value) {
        *self.response.lock().unwrap() = (status, body);
    }

    fn requests(&self) -> Vec<SeenRequest> {
        self.requests.lock().unwrap().clone()
    }

    fn failure(&self) -> Option<String> {
        let own = failures(unix_ms())
            .into_iter()
            .find(|failure| failure.url == self.url);
        own.map(|failure| failure.reason)
    }

    /// A login with Kafka's setting for this provider's URL.
    fn login(&self, options: &str, settings: &[(&str, &str)]) -> Result<OAuthLogin, String> {
        let url = [("sasl.oauthbearer.token.endpoint.url", self.url.as_str())];
        login(options, &[&url[..], settings].concat())
    }
}

fn entry(options: &str) -> JaasEntry {
    JaasEntry::parse(&format!("a.OAuthBearerLoginModule required {options};")).unwrap()
}

fn login(options: &str, settings: &[(&str, &str)]) -> Result<OAuthLogin, String> {
    let settings = settings
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    let login = OAuthLogin::from_settings(&SecuritySettings(settings.collect()), Some(entry(options)));
    login.map_err(|error| error.to_string())
}

async fn token_of(login: &OAuthLogin) -> Result<String, String> {
    let token = login.tokens.token().await.map_err(|error| error.to_string())?;
    Ok(token.reveal().to_owned())
}

fn unsigned(header: &Value, claims: &Value) -> String {
    let [header, claims] = [header, claims].map(|part| BASE64URL.encode(part.to_string()));
    format!("{header}.{claims}.AAAA")
}

const CLIENT: &str = "clientId=a clientSecret=b";

#[tokio::test]
async fn a_valid_token_is_kept_also_for_a_new_client_and_while_the_provider_is_down() {
    let provider = MockProvider::start(None).await;
    let first = provider.login(CLIENT, &[]).unwrap();
    let (one, other) = tokio::join!(token_of(&first), token_of(&first));
    assert_eq!([one.unwrap(), other.unwrap()], ["one", "one"]);
    provider.respond(503, Value::Null);
    let second = provider.login(CLIENT, &[]).unwrap();
    assert_eq!(token_of(&second).await.unwrap(), "one");
    assert_eq!(provider.requests().len(), 1);

    let stranger = provider.login("clientId=a clientSecret=guess", &[]).unwrap();
    let error = token_of(&stranger).await.unwrap_err();
    assert_eq!(error, format!("no token from {}: it answers 503", provider.url));
    assert_eq!(provider.failure().as_deref(), Some("it answers 503"));
    drop(stranger);
    assert_eq!(provider.failure(), None);
}

#[tokio::test]
async fn a_refused_token_is_replaced_without_flooding_the_provider() {
    let provider = MockProvider::start(None).await;
    let login = provider.login(CLIENT, &[]).unwrap();
    assert_eq!(token_of(&login).await.unwrap(), "one");
    provider.respond(200, json!({"access_token": "two"}));
    let mut attempts = tokio::time::interval(std::time::Duration::from_millis(20));
    while login.tokens.replace("one").await.unwrap().is_none() {
        attempts.tick().await;
    }
    assert_eq!(token_of(&login).await.unwrap(), "two");
    assert_eq!(provider.requests().len(), 2);
}

#[tokio::test]
async fn the_spellings_of_kafka_strimzi_and_librdkafka_make_their_requests() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("token").display().to_string();
    std::fs::write(&file, "a.b.c\n").unwrap();
    let provider = MockProvider::start(None).await;
    let request = async |options: &str, settings: &[(&str, &str)]| {
        token_of(&provider.login(options, settings).unwrap())
            .await
            .unwrap();
        let request = provider.requests().pop().unwrap();
        let basic = request.headers.get("authorization");
        let client = basic.map(|basic| BASE64.decode(&basic["Basic ".len()..]).unwrap());
        format!(
            "{} {}",
            String::from_utf8(client.unwrap_or_default()).unwrap(),
            request.body
        )
    };
    let kafka = "clientId=a clientSecret='s+t' scope='x y'";
    assert_eq!(
        request(kafka, &[]).await,
        "a:s+t grant_type=client_credentials&scope=x%20y"
    );
    let settings = [
        ("sasl.oauthbearer.client.credentials.client.id", "b"),
        ("sasl.oauthbearer.header.urlencode", "true"),
        ("sasl.oauthbearer.scope", "z"),
    ];
    assert_eq!(
        request(kafka, &settings).await,
        "b:s%2Bt grant_type=client_credentials&scope=z"
    );
    let librdkafka = [
        ("sasl.oauthbearer.client.id", "c"),
        ("sasl.oauthbearer.client.secret", "d"),
    ];
    assert_eq!(
        request("", &librdkafka).await,
        "c:d grant_type=client_credentials"
    );
    let settings = [
        ("sasl.oauthbearer.jwt.retriever.class", "a.JwtBearerJwtRetriever"),
        ("sasl.oauthbearer.assertion.file", &file),
    ];
    let expected = " grant_type=urn%3Aietf%3Aparams%3Aoauth%3Agrant-type%3Ajwt-bearer&assertion=a.b.c";
    assert_eq!(request("", &settings).await, expected);
    let assertion = format!("oauth.client.assertion.location='{file}' oauth.client.assertion.type=t");
    for (options, expected) in [
        (
            "oauth.client.secret='s+t' oauth.scope=x oauth.audience=y",
            "e:s%2Bt grant_type=client_credentials&scope=x&audience=y",
        ),
        (
            "oauth.refresh.token=r",
            " grant_type=refresh_token&refresh_token=r&client_id=e",
        ),
        (
            "oauth.password.grant.username=u oauth.password.grant.password=p",
            " grant_type=password&username=u&password=p&client_id=e",
        ),
        (
            &assertion,
            " grant_type=client_credentials&client_assertion=a.b.c&client_assertion_type=t&client_id=e",
        ),
    ] {
        let options = format!(
            "oauth.token.endpoint.uri='{}' oauth.client.id=e {options}",
            provider.url
        );
        assert_eq!(request(&options, &[]).await, expected);
    }
}

#[tokio::test]
async fn a_token_in_a_file_is_read_for_each_login() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("token").display().to_string();
    let strimzi = login(&format!("oauth.access.token.location='{file}'"), &[]).unwrap();
    let kafka = login(
        "",
        &[("sasl.oauthbearer.token.endpoint.url", &format!("file://{file}"))],
    )
    .unwrap();
    for token in ["one", "two"] {
        std::fs::write(&file, format!("{token}\n")).unwrap();
        assert_eq!(token_of(&strimzi).await.unwrap(), token);
        assert_eq!(token_of(&kafka).await.unwrap(), token);
    }
}

#[test]
fn extensions_are_sent_and_invalid_options_are_named() {
    let options = "oauth.access.token=t extension_logicalCluster=a oauth.sasl.extension.pool=b";
    let extensions = login(options, &[("sasl.oauthbearer.extensions", "x=c")])
        .unwrap()
        .extensions;
    let pairs = Vec::from_iter(extensions.iter().map(|(key, value)| format!("{key}={value}")));
    assert_eq!(pairs, ["logicalCluster=a", "pool=b", "x=c"]);
    let url = ("sasl.oauthbearer.token.endpoint.url", "https://127.0.0.1/token");
    for (options, words) in [
        ("", "client's id and secret"),
        ("oauth.access.token=t extension_auth=x", "extension \"auth\""),
        ("oauth.password.grant.username=u", "oauth.password.grant.password"),
        ("oauth.read.timeout.seconds=soon", "oauth.read.timeout.seconds"),
        (
            "oauth.ssl.truststore.location='/nowhere'",
            "identity provider, ssl.truststore.location: /nowhere",
        ),
    ] {
        let error = login(options, &[url]).err().unwrap();
        assert!(error.contains(words), "{error}");
    }
    let key = ("sasl.oauthbearer.assertion.private.key.file", "key.pem");
    assert!(login("", &[url, key]).err().unwrap().starts_with(key.0));
}

#[tokio::test]
async fn a_provider_has_its_own_trust_store_or_else_also_that_of_the_brokers() {
    let validity = Validity {
        now_ms: unix_ms(),
        days: 1,
    };
    let own = Authority::new("provider", validity).unwrap();
    let issued = own
        .issue("provider", &["127.0.0.1".to_owned()], validity)
        .unwrap();
    let config = server_config(ServerTls {
        key: store::key_of_pem(issued.key.reveal(), &issued.certificate, None).unwrap(),
        trusted: Vec::new(),
        client_auth: ClientAuth::None,
        protocols: Vec::new(),
        cipher_suites: Vec::new(),
    });
    let provider = MockProvider::start(Some(TlsAcceptor::from(Arc::new(config.unwrap())))).await;
    let own = own.own.certificate;
    let other = Authority::new("brokers", validity).unwrap().own.certificate;
    let token = async |options: String, settings: &[(&str, &str)]| {
        token_of(&provider.login(&format!("{CLIENT} {options}"), settings).unwrap()).await
    };
    let brokers = "ssl.truststore.certificates";
    for option in ["ssl.truststore.certificates", "oauth.ssl.truststore.certificates"] {
        token(format!("{option}='{own}'"), &[(brokers, &other)])
            .await
            .unwrap();
        let error = token(format!("{option}='{other}'"), &[(brokers, &own)])
            .await
            .unwrap_err();
        assert!(error.contains("not in the trust store"), "{error}");
    }
    token(String::new(), &[(brokers, &other), ("https.ca.pem", &own)])
        .await
        .unwrap();
    token(String::new(), &[(brokers, &own)]).await.unwrap();
    token(String::new(), &[(brokers, &other)]).await.unwrap_err();
}

#[tokio::test]
async fn keys_are_fetched_as_kubernetes_wants_it_and_outlast_an_outage() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("token").display().to_string();
    let provider = MockProvider::start(None).await;
    let key = json!({"kty": "OKP", "crv": "Ed25519", "kid": "one", "x": BASE64URL.encode([7u8; 32])});
    provider.respond(200, json!({ "keys": [key] }));
    let options = ProviderOptions::from_jaas(&entry(&format!("oauth.server.bearer.token.location='{file}'")));
    let keys = SigningKeys::new(
        IdentityProvider::new(options.unwrap()),
        &provider.url,
        KeyRefresh::default(),
    );
    let rules = TokenRules::new(JwtRules::default());
    let refusal = async |key: &str| {
        let token = unsigned(&json!({"alg": "EdDSA", "kid": key}), &json!({}));
        keys.verify(&token, &rules, 0).await.unwrap_err()
    };
    // This error shows that the token's key is known.
    std::fs::write(&file, "first").unwrap();
    assert_eq!(refusal("one").await, JwtError::Signature);

    std::fs::write(&file, "second").unwrap();
    provider.respond(500, Value::Null);
    assert_eq!(refusal("two").await, JwtError::UnknownKey("two".into()));
    assert_eq!(provider.failure().as_deref(), Some("it answers 500"));
    let requests = provider.requests();
    let sent = Vec::from_iter(
        requests
            .iter()
            .map(|request| request.headers["authorization"].as_str()),
    );
    assert_eq!(sent, ["Bearer first", "Bearer second"]);
    assert!(requests[0].headers["accept"].contains("application/jwk-set+json"));
    assert_eq!(refusal("one").await, JwtError::Signature);
}

#[tokio::test]
async fn a_refused_form_is_no_outage_and_a_success_ends_one() {
    let provider = MockProvider::start(None).await;
    let client = IdentityProvider::new(ProviderOptions::default());
    provider.respond(
        400,
        json!({"error": "invalid_grant", "error_description": "secret"}),
    );
    let error = client.post_form(&provider.url, None, &[]).await.unwrap_err();
    assert_eq!(error.to_string(), "it answers 400 (invalid_grant)");
    let token = Secret::new("token");
    client
        .get_json_with_token(&provider.url, &token)
        .await
        .unwrap_err();
    assert_eq!(provider.failure(), None);
    client.get_json(&provider.url).await.unwrap_err();
    assert!(provider.failure().is_some());
    provider.respond(200, json!({}));
    client.get_json(&provider.url).await.unwrap();
    assert_eq!(provider.failure(), None);
}

#[test]
fn a_token_is_renewed_after_four_fifths_of_its_shortest_known_life() {
    const NOW_MS: i64 = 1_000_000;
    let times = |response: Value, life_ms_max| {
        let request = TokenRequest {
            client: None,
            fields: Vec::new(),
            life_ms_max,
        };
        let fetched = request.read_response(&response, NOW_MS).unwrap();
        (fetched.fresh_ms, fetched.value.expires_ms - NOW_MS)
    };
    let ending = |seconds: i64| unsigned(&json!({}), &json!({ "exp": NOW_MS / 1000 + seconds }));
    assert_eq!(
        times(json!({"access_token": "t", "expires_in": "100"}), None),
        (80_000, 100_000)
    );
    assert_eq!(
        times(json!({"access_token": ending(10), "expires_in": 100}), None),
        (8000, 10_000)
    );
    assert_eq!(
        times(json!({"access_token": ending(-9), "expires_in": 100}), None),
        (80_000, 100_000)
    );
    assert_eq!(
        times(json!({"access_token": ending(600)}), Some(60_000)),
        (48_000, 600_000)
    );
    assert_eq!(
        times(json!({"access_token": "t"}), None),
        (300_000, i64::MAX - NOW_MS)
    );
}

#[test]
fn failures_keep_the_value_and_double_the_pause() {
    let backoff = RetryBackoff {
        first_ms: 100,
        max_ms: 500,
    };
    let mut state = CacheState::new();
    let fetched = || {
        Ok(FetchedValue {
            value: 1,
            fresh_ms: 9000,
        })
    };
    state.store(fetched(), backoff, 0);
    assert_eq!(state.pause_ms(1000), 8000);
    state.hasten(2000);
    assert_eq!(state.pause_ms(1000), 1000);
    for expected_ms in [100, 200, 400, 500, 500] {
        state.store(Err(ProviderError::unavailable("down")), backoff, 3000);
        assert_eq!((state.pause_ms(3000), state.value), (expected_ms, Some(1)));
    }
    assert_eq!(state.pause_ms(2999), 0, "the clock was set back");
    state.store(fetched(), backoff, 4000);
    assert_eq!((state.pause_ms(4000), state.error), (9000, None));
}
