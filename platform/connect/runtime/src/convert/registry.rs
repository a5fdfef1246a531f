//! [`Registry`]: the schema registry client of a converter. It may have several addresses; when one does not respond, it tries the next.

use std::time::Duration;

use axum::http::{Request, header};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;

use crate::ConnectError;
use crate::http::Client;
use crate::login::Login;
use crate::long_text::shortened;
use crate::settings::{RawConfig, Setting, SettingTables, Settings, Type};
use crate::tls::encrypted;

/// The time limit for a response.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Settings of converters with schemas, below `key.converter.` and `value.converter.`.
pub(crate) const SETTINGS: &[Setting] = &[
    Setting::required(
        "schema.registry.url",
        Type::List,
        "The schema registry: http://HOST:PORT or https://HOST:PORT. When one of several does not answer, the next is asked.",
    ),
    Setting::new(
        "basic.auth.credentials.source",
        Type::Text,
        "URL",
        "Where to find the login for the registry.",
    )
    .one_of(&["URL", "USER_INFO"]),
    Setting::new("basic.auth.user.info", Type::Password, "", "USER:PASSWORD."),
    Setting::new(
        "schema.registry.ssl.truststore.location",
        Type::Text,
        "",
        "The authorities for the registry's certificate; by default those of the operating system.",
    ),
    Setting::new(
        "schema.registry.ssl.truststore.password",
        Type::Password,
        "",
        "The password of that file.",
    ),
    Setting::new(
        "schema.registry.ssl.keystore.location",
        Type::Text,
        "",
        "Key and certificate, if the registry asks for one.",
    ),
    Setting::new(
        "schema.registry.ssl.keystore.password",
        Type::Password,
        "",
        "The password of that file.",
    ),
    Setting::new(
        "schema.registry.ssl.key.password",
        Type::Password,
        "",
        "The password of the key.",
    ),
    Setting::new(
        "auto.register.schemas",
        Type::Boolean,
        "true",
        "Whether to register schemas that the registry does not have.",
    ),
    Setting::new(
        "use.latest.version",
        Type::Boolean,
        "false",
        "With auto.register.schemas=false, whether records are written with their subject's latest schema.",
    ),
    Setting::new(
        "key.subject.name.strategy",
        Type::Class,
        TOPIC_NAMES,
        "Subjects are named after their topics.",
    )
    .one_of(&[TOPIC_NAMES]),
    Setting::new(
        "value.subject.name.strategy",
        Type::Class,
        TOPIC_NAMES,
        "Subjects are named after their topics.",
    )
    .one_of(&[TOPIC_NAMES]),
];

const TOPIC_NAMES: &str = "io.confluent.kafka.serializers.subject.TopicNameStrategy";

/// Checks the settings of a converter, in which the login may have its older name.
///
/// # Errors
/// As [`Settings::check`].
pub(crate) fn settings(tables: SettingTables, mut options: RawConfig) -> Result<Settings, ConnectError> {
    if let Some(login) = options.remove("schema.registry.basic.auth.user.info") {
        options.entry("basic.auth.user.info".to_owned()).or_insert(login);
    }
    Settings::check(tables, &options)
}

/// What a POST request sends.
pub(crate) struct PostRequest {
    kind: &'static str,
    pub headers: Vec<(&'static str, String)>,
    pub body: Bytes,
}

impl PostRequest {
    /// `kind` is the body's media type.
    pub(crate) fn new(kind: &'static str, body: String) -> PostRequest {
        PostRequest {
            kind,
            headers: Vec::new(),
            body: body.into(),
        }
    }
}

/// One address of the registry.
#[derive(Debug)]
struct RegistryEndpoint {
    client: Client,
    /// The path of its URL.
    path: String,
}

/// A client for a schema registry, with failover between its addresses.
#[derive(Debug)]
pub(crate) struct Registry {
    endpoints: Vec<RegistryEndpoint>,
    /// The index of the endpoint that responded last.
    current: usize,
}

impl Registry {
    /// The registry that a converter's settings name.
    ///
    /// # Errors
    /// [`ConnectError::Config`] for an invalid address or certificate.
    pub(crate) fn from_settings(settings: &Settings) -> Result<Registry, ConnectError> {
        let urls = settings.list("schema.registry.url");
        let endpoints = urls.into_iter().map(|url| endpoint(url, settings));
        let endpoints = endpoints.collect::<Result<Vec<_>, _>>()?;
        if endpoints.is_empty() {
            let missing = "schema.registry.url: http://HOST:PORT or https://HOST:PORT is wanted";
            return Err(ConnectError::Config(missing.to_owned()));
        }
        Ok(Registry {
            endpoints,
            current: 0,
        })
    }

    /// As [`Registry::text`], for a response in JSON.
    pub(crate) async fn request(
        &mut self,
        path: &str,
        post: Option<PostRequest>,
    ) -> Result<serde_json::Value, ConnectError> {
        Ok(serde_json::from_str(&self.text(path, post).await?).unwrap_or_default())
    }

    /// Sends a GET request or a POST request, and returns the response.
    ///
    /// # Errors
    /// The registry's error, or [`ConnectError::Unavailable`] if no address responds.
    pub(crate) async fn text(
        &mut self,
        path: &str,
        post: Option<PostRequest>,
    ) -> Result<String, ConnectError> {
        let mut tried = 1;
        loop {
            let endpoint = &mut self.endpoints[self.current];
            let path = format!("{}{path}", endpoint.path);
            let response = match &post {
                None => endpoint.client.get(&path).await,
                Some(post) => {
                    let mut request = Request::post(&path).header(header::CONTENT_TYPE, post.kind);
                    for (name, value) in &post.headers {
                        request = request.header(*name, value);
                    }
                    endpoint.client.request(request, post.body.clone()).await
                }
            };
            let response = response.and_then(parse_response);
            match response {
                Err(error) if error.is_passing() && tried < self.endpoints.len() => {
                    tracing::debug!("{error}; the next address is asked");
                    self.current = (self.current + 1) % self.endpoints.len();
                    tried += 1;
                }
                response => return response,
            }
        }
    }
}

fn endpoint(url: &str, settings: &Settings) -> Result<RegistryEndpoint, ConnectError> {
    let (is_secure, rest) = match (url.strip_prefix("http://"), url.strip_prefix("https://")) {
        (Some(rest), _) => (false, rest),
        (_, Some(rest)) => (true, rest),
        _ => (false, ""),
    };
    let (address, path) = rest.split_once('/').unwrap_or((rest, ""));
    let (login, address) = match address.rsplit_once('@') {
        Some((login, address)) => (Some(login), address),
        None => (None, address),
    };
    if address.is_empty() {
        return Err(ConnectError::Config(format!(
            "Invalid value {url} for configuration schema.registry.url: http://HOST:PORT or https://HOST:PORT is wanted"
        )));
    }
    let has_port = address
        .rsplit_once(':')
        .is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let address = match (has_port, is_secure) {
        (true, _) => address.to_owned(),
        (false, false) => format!("{address}:80"),
        (false, true) => format!("{address}:443"),
    };
    let source = settings.text("basic.auth.credentials.source");
    let login = if source.eq_ignore_ascii_case("USER_INFO") {
        settings.optional("basic.auth.user.info")
    } else {
        login
    };
    let login = login.map(|login| format!("Basic {}", BASE64.encode(login)));
    let mut client = Client::new(address, login, TIMEOUT);
    if is_secure {
        let names = SETTINGS.iter().filter_map(|setting| {
            let name = setting.name.strip_prefix("schema.registry.")?;
            let value = settings.optional(setting.name)?;
            name.starts_with("ssl.")
                .then(|| (name.to_owned(), value.to_owned()))
        });
        client = client.over(encrypted(names, "schema.registry.")?);
    }
    Ok(RegistryEndpoint {
        client,
        path: format!("/{path}").trim_end_matches('/').to_owned(),
    })
}

/// The text of a response, or the registry's error.
fn parse_response((status, text): (u16, String)) -> Result<String, ConnectError> {
    if status == 200 {
        Login::Registry.note_success();
        return Ok(text);
    }
    let response: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
    let error_text = shortened(response["message"].as_str().unwrap_or(&text));
    let reason = format!("the schema registry says: {error_text} ({status})");
    // A proxy's 404 says nothing about a record, and `errors.tolerance=all` would drop every one.
    let is_own = response.get("error_code").or(response.get("title")).is_some();
    Err(match status {
        409 if is_own => ConnectError::Record(format!(
            "{reason}. If the new schema is meant, lower the subject's compatibility level, and restart the task"
        )),
        404 | 422 if is_own => ConnectError::Record(reason),
        401 => Login::Registry.refusal(format!(
            "{reason}. A converter logs in with basic.auth.credentials.source=USER_INFO and basic.auth.user.info=NAME:PASSWORD"
        )),
        400 | 403 => ConnectError::Refused(reason),
        _ => ConnectError::Unavailable(reason),
    })
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use crate::settings::RawConfig;

    fn of(url: &str) -> Result<Registry, ConnectError> {
        let raw_config = RawConfig::from([("schema.registry.url".to_owned(), url.to_owned())]);
        Registry::from_settings(&Settings::check(&[SETTINGS], &raw_config)?)
    }

    #[test]
    fn an_address_has_a_scheme_and_may_have_a_port_and_a_path() {
        for good in ["http://a", "https://a:8081/registry/", "http://u:p@a:1,https://b"] {
            assert!(of(good).is_ok(), "{good}");
        }
        for bad in ["", "a:8081", "ftp://a", "http://", "http://a,b"] {
            assert!(matches!(of(bad), Err(ConnectError::Config(_))), "{bad}");
        }
    }

    #[test]
    fn a_refusal_keeps_the_level_after_a_long_schema_and_a_login_that_has_worked_is_retried() {
        let message = format!(
            "incompatible: {}, compatibility: 'BACKWARD'",
            "schema ".repeat(1000)
        );
        let response = serde_json::json!({"error_code": 409, "message": message}).to_string();
        let error = parse_response((409, response)).unwrap_err().to_string();
        assert!(error.contains("'BACKWARD'") && error.len() < 1200, "{error}");
        crate::login::assert_is_refusal(Login::Registry, || {
            parse_response((401, String::new())).unwrap_err()
        });
    }

    #[test]
    fn only_the_registry_s_own_refusal_is_a_fault_of_the_record() {
        let blames_record = |text: &str| {
            matches!(
                parse_response((404, text.to_owned())),
                Err(ConnectError::Record(_))
            )
        };
        assert!(blames_record(
            r#"{"error_code": 40403, "message": "Schema 9 not found"}"#
        ));
        assert!(blames_record(
            r#"{"title": "No content with ID 9", "status": 404}"#
        ));
        for other in ["", "<h1>Not Found</h1>", r#"{"message": "no route"}"#] {
            assert!(!blames_record(other), "{other}");
        }
    }

    #[tokio::test]
    async fn the_next_address_is_tried_when_one_does_not_respond() {
        let gone = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let there = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let [first, second] = [&gone, &there].map(|listener| listener.local_addr().unwrap());
        drop(gone);
        tokio::spawn(async move {
            let (mut stream, _) = there.accept().await.unwrap();
            for _ in 0..2 {
                let mut request = [0; 1024];
                let count = stream.read(&mut request).await.unwrap();
                assert!(request[..count].starts_with(b"GET /path/subjects"));
                let response = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n[]";
                stream.write_all(response).await.unwrap();
            }
        });
        let mut registry = of(&format!("http://{first},http://{second}/path")).unwrap();
        for _ in 0..2 {
            let response = registry.request("/subjects", None).await.unwrap();
            assert_eq!(response, serde_json::json!([]));
        }
    }
}
