//! The users that exist only at the HTTP ports: those of the settings, and the logins of programs in Kubernetes.

use klamm_broker::config::BrokerConfig;
use klamm_http::{Settings, Users};
use klamm_security::Identity;

use crate::admin;

const HTTP_USERS: &str = "klamm.http.users";
const ADMIN_USERS: &str = "klamm.admin.users";
const METRICS_USERS: &str = "klamm.metrics.users";
const ACLS: &str = "klamm.http.acls";
const SIGN_ON: &str = "klamm.console.oidc.issuer";

/// The users of a node's settings; `None` for a port that has none.
pub(crate) struct PortUsers {
    pub of_parts: Option<Users>,
    pub of_admin_port: Option<Users>,
}

impl PortUsers {
    /// # Errors
    /// An invalid setting.
    pub(crate) fn read(config: &BrokerConfig) -> Result<PortUsers, String> {
        let set = |name| config.values.find(name).0.filter(|value| !value.is_empty());
        let parse = |name, text: Option<&str>| {
            let users = text.map(Users::parse).transpose();
            users.map_err(|problem| format!("{name}: {problem}"))
        };
        let mut of_parts = parse(HTTP_USERS, set(HTTP_USERS))?;
        let both = set(ADMIN_USERS).map(|own| format!("{own},{}", set(HTTP_USERS).unwrap_or_default()));
        let mut of_admin_port = parse(ADMIN_USERS, both.as_deref())?.or_else(|| of_parts.clone());
        let is_strict = set(ACLS).is_some_and(|value| value == "true");
        if is_strict && config.security.authorizer.is_none() {
            return Err(format!("{ACLS} needs authorizer.class.name"));
        }
        if is_strict {
            of_parts = Some(Users::requiring_login(of_parts));
        }
        // A node that is only a controller has no single sign-on.
        if is_strict || (cfg!(feature = "console") && config.cluster.is_broker && set(SIGN_ON).is_some()) {
            of_admin_port = Some(Users::requiring_login(of_admin_port));
        }
        if let Some(monitors) = set(METRICS_USERS) {
            let users = Users::with_monitors(of_admin_port, monitors);
            of_admin_port = Some(users.map_err(|problem| format!("{METRICS_USERS}: {problem}"))?);
        }
        Ok(PortUsers {
            of_parts,
            of_admin_port,
        })
    }
}

/// The login of a program, whose password is in the file that a variable names.
struct ProgramLogin {
    user: &'static str,
    variable: &'static str,
}

/// The operator for Kubernetes manages connectors, and reads the cluster's problems.
const OPERATOR: ProgramLogin = ProgramLogin {
    user: "klamm-operator",
    variable: "KLAMM_OPERATOR_PASSWORD_FILE",
};

const PROMETHEUS: ProgramLogin = ProgramLogin {
    user: "klamm-metrics",
    variable: "KLAMM_METRICS_PASSWORD_FILE",
};

impl ProgramLogin {
    /// Adds this user by `add`, if its variable is set.
    fn admit(&self, mut settings: Settings, add: fn(Option<Users>, &str, &str) -> Users) -> Settings {
        let ProgramLogin { user, variable } = self;
        match std::env::var_os(variable).map(|path| klamm_support::read_setting_text(&path)) {
            None => {}
            Some(Ok(password)) if !password.is_empty() => {
                settings.users = Some(add(settings.users, user, &password));
            }
            Some(Ok(_)) => {
                tracing::warn!("{variable}: the file is empty, so {user} cannot log in")
            }
            Some(Err(error)) => {
                tracing::warn!("{variable}: {error}, so {user} cannot log in")
            }
        }
        settings
    }
}

/// Lets the programs log in that need a broker's port. `port` is the setting with its listeners.
pub(crate) fn admit_programs(settings: Settings, port: &str) -> Settings {
    match port {
        admin::LISTENERS => admit_prometheus(OPERATOR.admit(settings, Users::with_service_monitor)),
        "klamm.connect.listeners" => OPERATOR.admit(settings, |users, name, password| {
            // The subject of its certificate at the Kafka listeners, which it makes a super user.
            Users::with_service_user(users, name, password, Identity::user(&format!("CN={name}")))
        }),
        _ => settings,
    }
}

/// Lets Prometheus log in at a port with metrics.
pub(crate) fn admit_prometheus(settings: Settings) -> Settings {
    PROMETHEUS.admit(settings, Users::with_service_monitor)
}
