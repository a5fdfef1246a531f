//! The variables of Bitnami's image for users and certificates, as settings.
//!
//! `KAFKA_CFG_*` are plain settings, and are read like Kafka's variables. The defaults of Bitnami's image apply only
//! if one of its variables is set. Its default password is public, so it is not among them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use klamm_broker::config::{Assignment, Origin, is_about_security, table};

use super::names::{last, setting_name, value};

/// What Bitnami's variables for settings begin with.
pub(super) const PREFIX: &str = "KAFKA_CFG_";

/// Bitnami's own variables without `KAFKA_`, each with its older names. With `_FILE`, each names a file with its value.
const OWN: &[&[&str]] = &[
    &["CLIENT_USERS", "CLIENT_USER", "BROKER_USER"],
    &["CLIENT_PASSWORDS", "CLIENT_PASSWORD", "BROKER_PASSWORD"],
    &["INTER_BROKER_USER"],
    &["INTER_BROKER_PASSWORD"],
    &["CONTROLLER_USER"],
    &["CONTROLLER_PASSWORD"],
    &["CERTIFICATE_PASSWORD"],
    &["TLS_TYPE"],
    &["TLS_CLIENT_AUTH"],
    &["TLS_TRUSTSTORE_FILE"],
    &["MOUNTED_CONF_DIR"],
    &["KRAFT_CLUSTER_ID"],
    // These have no effect: they are for the image's own tools, and for formatting a directory.
    &["CLIENT_LISTENER_NAME", "CLIENT_LISTENER"],
    &["CLIENT_SASL_MECHANISM", "CLIENT_SASL_MECHANISMS"],
    &["ENABLE_KRAFT"],
    &["KRAFT_BOOTSTRAP_SCRAM_USERS"],
    &["SKIP_KRAFT_STORAGE_INIT"],
];

/// The data directory of Klamm's images, unless a variable names another.
const IMAGE_DATA: &str = "/var/lib/kafka/data";

const MECHANISMS: &str = "sasl.enabled.mechanisms";
const JAAS: &str = "klamm.jaas.file.content";

/// The setting of a variable after [`PREFIX`]. Bitnami's image keeps the `_` in the names of two listeners.
pub(super) fn name_of(variable: &str) -> String {
    let name = setting_name(variable);
    let joined = name
        .replacen("listener.name.sasl.ssl.", "listener.name.sasl_ssl.", 1)
        .replacen(
            "listener.name.sasl.plaintext.",
            "listener.name.sasl_plaintext.",
            1,
        )
        .replacen(".scram.sha.", ".scram-sha-", 1);
    match table::scoped_setting(&joined) {
        Some(_) => joined,
        None => name,
    }
}

/// Whether a `KAFKA_CFG_*` variable has set this.
pub(super) fn has_set(assignment: &Assignment) -> bool {
    variable(assignment).is_some_and(|variable| variable.starts_with(PREFIX))
}

fn variable(assignment: &Assignment) -> Option<&str> {
    match &assignment.origin {
        Origin::Environment(variable) => Some(variable),
        _ => None,
    }
}

/// The results of Bitnami's variables other than settings.
#[derive(Debug, Default)]
pub(crate) struct Translation {
    /// `KAFKA_KRAFT_CLUSTER_ID`.
    pub cluster_id: Option<String>,
    /// One sentence for each variable that another one overrides.
    pub warnings: Vec<String>,
}

/// Replaces Bitnami's own variables among the assignments with settings. `file` is the file of settings that was read;
/// `root` is `/`, except in tests.
///
/// # Errors
/// If the broker would be more open than the variables say, or a file cannot be read.
pub(crate) fn translate(
    assignments: &mut Vec<Assignment>,
    file: Option<&Path>,
    root: &Path,
) -> Result<Translation, String> {
    let count = assignments.len();
    let own = take_own(assignments)?;
    if assignments.len() == count && !assignments.iter().any(has_set) {
        return Ok(Translation::default());
    }
    let mounted = own.get("MOUNTED_CONF_DIR").map(|set| PathBuf::from(&set.value));
    let mut image = Image {
        config: [
            mounted.unwrap_or_else(|| root.join("bitnami/kafka/config")),
            root.join("opt/bitnami/kafka/config"),
        ],
        own,
        assignments,
    };
    let properties = image.file("server.properties");
    if properties.exists() && file.is_none() {
        let properties = properties.display();
        return Err(format!(
            "{properties} may ask for logins, and is not read by itself: start with `klamm {properties}`"
        ));
    }
    image.choose_data_directory(root);
    let warnings = image.overridden()?;
    image.logins()?;
    image.certificates()?;
    Ok(Translation {
        cluster_id: image.text("KRAFT_CLUSTER_ID").map(str::to_owned),
        warnings,
    })
}

/// Removes Bitnami's own variables, and returns those with a value, by their present names without `KAFKA_`.
fn take_own(assignments: &mut Vec<Assignment>) -> Result<BTreeMap<String, Assignment>, String> {
    let find = |name: &str| {
        let of_listener = name.starts_with("TLS_") && name.ends_with("_CLIENT_AUTH");
        let known = OWN
            .iter()
            .find(|names| names.contains(&name))
            .map(|names| names[0]);
        known.or(of_listener.then_some(name)).map(str::to_owned)
    };
    let mut own = BTreeMap::new();
    for mut set in std::mem::take(assignments) {
        let name = variable(&set).and_then(|variable| variable.strip_prefix("KAFKA_"));
        let name = name.unwrap_or_default();
        match (find(name), name.strip_suffix("_FILE").and_then(find)) {
            (None, None) => assignments.push(set),
            _ if set.value.trim().is_empty() => {}
            (Some(name), _) => drop(own.entry(name).or_insert(set)),
            (None, Some(name)) => {
                set.value = read(Path::new(&set.value), &set.origin)?.trim_end().to_owned();
                own.insert(name, set);
            }
        }
    }
    Ok(own)
}

fn read(file: &Path, origin: &Origin) -> Result<String, String> {
    let text = klamm_support::read_setting_text(file);
    text.map_err(|error| format!("{origin}: cannot read {}: {error}", file.display()))
}

type User = (String, String);

struct Image<'a> {
    /// The directories with mounted files; the first one wins.
    config: [PathBuf; 2],
    own: BTreeMap<String, Assignment>,
    assignments: &'a mut Vec<Assignment>,
}

impl Image<'_> {
    fn text(&self, name: &str) -> Option<&str> {
        self.own.get(name).map(|set| set.value.trim())
    }

    fn value(&self, name: &str) -> Option<&str> {
        value(self.assignments, name)
    }

    /// The path of a mounted file; that in the first directory if it is in none.
    fn file(&self, name: &str) -> PathBuf {
        let found = self
            .config
            .iter()
            .map(|dir| dir.join(name))
            .find(|file| file.exists());
        found.unwrap_or_else(|| self.config[0].join(name))
    }

    /// Adds a setting that any other assignment overrides. Errors will name the variable `from`.
    fn default(&mut self, name: &str, value: impl ToString, from: &str) {
        self.assignments.insert(0, assignment(name, value, from));
    }

    /// The names of this node's listeners whose protocol contains `part`, in lower case.
    fn listeners_with(&self, part: &str) -> Vec<String> {
        let list = |name| self.value(name).unwrap_or_default().to_ascii_lowercase();
        let (listeners, map) = (list("listeners"), list("listener.security.protocol.map"));
        let has_part = |name: &&str| {
            let mut entries = map.split(',').filter_map(|entry| entry.split_once(':'));
            let entry = entries.find(|(listener, _)| listener.trim() == *name);
            entry.map_or(*name, |(_, protocol)| protocol).contains(part)
        };
        let names = listeners
            .split(',')
            .filter_map(|one| Some(one.split_once(':')?.0.trim()));
        names.filter(has_part).map(str::to_owned).collect()
    }

    /// Refuses a variable that configures a kind of security that none of the broker's listeners uses.
    fn refuse_unused(&self, names: &[&str], protocols: &str) -> Result<(), String> {
        let is_broker = self
            .value("process.roles")
            .is_none_or(|roles| roles.contains("broker"));
        let asks = |set: &&Assignment| is_broker && set.value.trim() != "none";
        match names.iter().filter_map(|name| self.own.get(*name)).find(asks) {
            Some(Assignment { origin, .. }) => Err(format!(
                "{origin}: no listener uses it, so the broker would serve any client. Give a listener {protocols} in \
                 {PREFIX}LISTENER_SECURITY_PROTOCOL_MAP, or remove the variable"
            )),
            None => Ok(()),
        }
    }

    /// `KAFKA_LOG_DIRS` wins over Bitnami's directory, except with the value that Klamm's images give it.
    fn choose_data_directory(&mut self, root: &Path) {
        let effective = last(self.assignments, "log.dirs");
        let is_images = |set: &Assignment| variable(set) == Some("KAFKA_LOG_DIRS") && set.value == IMAGE_DATA;
        if !effective.map_or(self.value("log.dir").is_none(), is_images) {
            return;
        }
        let requested = self
            .assignments
            .iter()
            .position(|set| set.name == "log.dirs" && has_set(set));
        let requested = requested.map(|at| self.assignments.remove(at));
        let usual = root.join("bitnami/kafka/data");
        let usual = usual
            .is_dir()
            .then(|| assignment("log.dirs", usual.display(), "CFG_LOG_DIRS"));
        self.assignments.extend(requested.or(usual));
    }

    /// Finds `KAFKA_CFG_X` and `KAFKA_X` with different values. The latter wins, unless they are about security.
    fn overridden(&self) -> Result<Vec<String>, String> {
        let mut warnings = Vec::new();
        for set in self.assignments.iter().filter(|set| has_set(set)) {
            let differs =
                |winner: &&Assignment| variable(winner).is_some() && winner.value.trim() != set.value.trim();
            let Some(winner) = last(self.assignments, &set.name).filter(differs) else {
                continue;
            };
            let conflict = format!(
                "{}: {} gives {} another value",
                set.origin, winner.origin, set.name
            );
            if is_about_security(&set.name, &set.value) {
                return Err(format!("{conflict}: remove one of them"));
            }
            warnings.push(format!("{conflict}, which takes precedence"));
        }
        Ok(warnings)
    }

    fn logins(&mut self) -> Result<(), String> {
        let clients = self.clients()?;
        if self.listeners_with("sasl").is_empty() {
            self.refuse_unused(
                &["CLIENT_USERS", "CLIENT_PASSWORDS"],
                "SASL_PLAINTEXT or SASL_SSL",
            )?;
            // Without such a listener of its own, a node may still log in at a controller.
            if self.text("CONTROLLER_PASSWORD").is_none() {
                return Ok(());
            }
        }
        self.default(
            MECHANISMS,
            "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
            "CFG_SASL_ENABLED_MECHANISMS",
        );
        let user = |kind: &str, usual: &str| {
            let name = self.text(&format!("{kind}_USER")).unwrap_or(usual);
            Some((
                name.to_owned(),
                self.text(&format!("{kind}_PASSWORD"))?.to_owned(),
            ))
        };
        let (broker, controller) = (
            user("INTER_BROKER", "user"),
            user("CONTROLLER", "controller_user"),
        );
        let controllers = self.value("controller.listener.names").unwrap_or("controller");
        let controllers: Vec<String> = controllers
            .split(',')
            .map(|name| name.trim().to_ascii_lowercase())
            .collect();
        let of_controllers = self
            .value("sasl.mechanism.controller.protocol")
            .unwrap_or("PLAIN")
            .to_owned();
        for listener in &controllers {
            let name = format!("listener.name.{listener}.{MECHANISMS}");
            self.default(&name, &of_controllers, "CFG_SASL_MECHANISM_CONTROLLER_PROTOCOL");
        }
        let mounted = self.file("kafka_jaas.conf");
        if mounted.exists() {
            let text = klamm_support::read_setting_text(&mounted);
            let text = text.map_err(|error| format!("cannot read {}: {error}", mounted.display()))?;
            self.default(JAAS, text, "MOUNTED_CONF_DIR");
        } else if !clients.is_empty() || broker.is_some() || controller.is_some() {
            let between = self.value("inter.broker.listener.name");
            let between = between
                .or(self.value("security.inter.broker.protocol"))
                .unwrap_or("internal");
            let mut text = section("", &clients, None);
            text += &section(
                &format!("{}.", between.to_ascii_lowercase()),
                &clients,
                broker.as_ref(),
            );
            // A client that a controller accepts can act for any user, so these sections never have the clients.
            for listener in &controllers {
                text += &section(&format!("{listener}."), &[], controller.as_ref());
            }
            self.assignments.push(assignment(JAAS, text, "CLIENT_PASSWORDS"));
        } else if self.lacks_plain_users() {
            return Err(
                "a listener asks for logins by PLAIN, and there is no user: set KAFKA_CLIENT_USERS and \
                 KAFKA_CLIENT_PASSWORDS. Bitnami's default password is public, and not accepted here"
                    .to_owned(),
            );
        }
        self.first_users(clients, broker)
    }

    fn lacks_plain_users(&self) -> bool {
        let offers_plain = self.value(MECHANISMS).is_some_and(|all| all.contains("PLAIN"));
        offers_plain && !self.assignments.iter().any(|set| set.name.contains(".jaas."))
    }

    fn clients(&self) -> Result<Vec<User>, String> {
        let list = |text: Option<&str>| -> Vec<String> {
            let items = text.unwrap_or_default().split([',', ';', ' ', '\t', '\n']);
            items.filter(|item| !item.is_empty()).map(str::to_owned).collect()
        };
        let passwords = self.text("CLIENT_PASSWORDS");
        let (names, passwords) = (
            list(self.text("CLIENT_USERS").or(passwords.and(Some("user")))),
            list(passwords),
        );
        if names.len() != passwords.len() {
            return Err(
                "KAFKA_CLIENT_PASSWORDS needs one password for each name in KAFKA_CLIENT_USERS".to_owned(),
            );
        }
        Ok(names.into_iter().zip(passwords).collect())
    }

    /// Adds the users of SCRAM to `klamm.users`.
    fn first_users(&mut self, clients: Vec<User>, broker: Option<User>) -> Result<(), String> {
        let mut entries = Vec::new();
        for mechanism in ["SCRAM-SHA-256", "SCRAM-SHA-512"] {
            let names_it = |set: &Assignment| set.value.to_ascii_uppercase().contains(mechanism);
            let is_used = |name: &str| last(self.assignments, name).is_some_and(names_it);
            let is_offered = self
                .assignments
                .iter()
                .any(|set| set.name.ends_with(MECHANISMS) && is_used(&set.name));
            let broker = broker
                .iter()
                .filter(|_| is_used("sasl.mechanism.inter.broker.protocol"));
            for (name, password) in clients.iter().filter(|_| is_offered).chain(broker) {
                if [name, password]
                    .iter()
                    .any(|text| text.contains([',', ';']) || text.trim_matches('"') != *text)
                {
                    return Err(format!(
                        "the name and password of {name} can have no comma or semicolon, and no \" at an end"
                    ));
                }
                entries.push(format!("{mechanism}=[name={name},password={password}]"));
            }
        }
        if !entries.is_empty() {
            entries.extend(self.value("klamm.users").map(str::to_owned));
            self.assignments
                .push(assignment("klamm.users", entries.join(";"), "CLIENT_PASSWORDS"));
        }
        Ok(())
    }

    fn certificates(&mut self) -> Result<(), String> {
        let listeners = self.listeners_with("ssl");
        for (name, set) in self.own.clone() {
            let listener = name
                .strip_prefix("TLS_")
                .and_then(|rest| rest.strip_suffix("_CLIENT_AUTH"));
            let Some(listener) = listener else { continue };
            let setting = format!("listener.name.{}.ssl.client.auth", listener.to_ascii_lowercase());
            self.default(&setting, set.value, &name);
        }
        let map = self.value("listener.security.protocol.map").unwrap_or_default();
        if listeners.is_empty() {
            let names = self
                .own
                .keys()
                .map(String::as_str)
                .filter(|name| name.ends_with("_CLIENT_AUTH"));
            let names: Vec<&str> = names
                .chain(["CERTIFICATE_PASSWORD", "TLS_TRUSTSTORE_FILE"])
                .collect();
            // A broker without TLS of its own may still need it for its controllers.
            let controller = self.value("controller.listener.names").unwrap_or("CONTROLLER");
            let is_of_controller =
                |entry: &str| entry.trim().starts_with(controller) && entry.ends_with("SSL");
            if !map.split(',').any(is_of_controller) {
                return self.refuse_unused(&names, "SSL or SASL_SSL");
            }
        }
        // A variable about something else must not lock out the clients of a listener that a file has set up.
        let is_own = |name: &String| name.starts_with("TLS_") || name == "CERTIFICATE_PASSWORD";
        let is_for_tls = |set: &Assignment| set.name.contains("listener") || set.name.starts_with("ssl.");
        if !self.own.keys().any(is_own) && !self.assignments.iter().any(|set| has_set(set) && is_for_tls(set))
        {
            return Ok(());
        }
        let client_auth = self.text("TLS_CLIENT_AUTH").unwrap_or("required").to_owned();
        self.default("ssl.client.auth", client_auth, "TLS_CLIENT_AUTH");
        if let Some(password) = self.text("CERTIFICATE_PASSWORD").map(str::to_owned) {
            for name in [
                "ssl.key.password",
                "ssl.keystore.password",
                "ssl.truststore.password",
            ] {
                self.default(name, &password, "CERTIFICATE_PASSWORD");
            }
        }
        self.stores()
    }

    /// Names the mounted key store and trust store, unless settings name others.
    fn stores(&mut self) -> Result<(), String> {
        let kind = self.text("TLS_TYPE").unwrap_or("JKS").to_ascii_lowercase();
        if kind != "jks" && kind != "pem" {
            return Err("environment variable KAFKA_TLS_TYPE: it is JKS or PEM".to_owned());
        }
        let is_set = |names: [&str; 2]| names.iter().any(|name| self.value(name).is_some());
        let has_key = is_set(["ssl.keystore.location", "ssl.keystore.key"]);
        let has_trust = is_set(["ssl.truststore.location", "ssl.truststore.certificates"]);
        let named = self.text("TLS_TRUSTSTORE_FILE").map(PathBuf::from);
        let usual = Some(self.file(&format!("certs/kafka.truststore.{kind}"))).filter(|file| file.exists());
        if let Some(trusted) = named.or(usual).filter(|_| !has_trust) {
            self.default(
                "ssl.truststore.location",
                trusted.display(),
                "TLS_TRUSTSTORE_FILE",
            );
        }
        let store = self.file(&format!("certs/kafka.keystore.{kind}"));
        if !has_key && kind == "jks" {
            self.default("ssl.keystore.location", store.display(), "TLS_TYPE");
        } else if !has_key {
            let origin = Origin::Environment("KAFKA_TLS_TYPE".to_owned());
            let key = read(&self.file("certs/kafka.keystore.key"), &origin)?;
            self.default("ssl.keystore.key", key, "TLS_TYPE");
            self.default(
                "ssl.keystore.certificate.chain",
                read(&store, &origin)?,
                "TLS_TYPE",
            );
        }
        Ok(())
    }
}

fn assignment(name: &str, value: impl ToString, from: &str) -> Assignment {
    Assignment {
        name: name.to_owned(),
        value: value.to_string(),
        origin: Origin::Environment(format!("KAFKA_{from}")),
    }
}

/// The section of a JAAS file that lets these users in by PLAIN. `node` is let in too, and this node logs in as it.
fn section(listener: &str, users: &[User], node: Option<&User>) -> String {
    let quoted = |text: &str| format!("\"{}\"", text.replace('\\', r"\\").replace('"', "\\\""));
    let own = node.map(|(name, password)| format!("username={} password={}", quoted(name), quoted(password)));
    let own = own.unwrap_or_default();
    let user = |(name, password): &User| format!(" {}={}", quoted(&format!("user_{name}")), quoted(password));
    let users: String = users.iter().chain(node).map(user).collect();
    format!(
        "{listener}KafkaServer {{ PlainLoginModule required {own}{users}; ScramLoginModule required {own}; }};\n"
    )
}

#[cfg(test)]
mod tests;
