//! Gathers the broker's settings from the file, the environment and the command line.

use std::path::{Path, PathBuf};

use klamm_broker::config::{self, Assignment, LoadedConfig, Origin};

use crate::settings;

/// Where a broker listens that nobody has opened to the network.
pub(crate) const LOOPBACK_LISTENER: &str = "PLAINTEXT://localhost:9092";

/// Settings of the broker on the command line.
#[derive(Debug, clap::Args)]
pub(crate) struct SettingsArgs {
    /// Settings, in the format of Kafka's server.properties.
    #[arg(value_name = "FILE")]
    pub file: Option<PathBuf>,

    /// Brokers of one cluster, as clients reach them: comma-separated HOST:PORT, the same for every node. The
    /// controllers' ports are one higher.
    #[arg(long, value_name = "HOST:PORT,...", requires = "node")]
    cluster: Option<String>,

    /// This broker's position in --cluster, starting at 1. Its data directory is ./klamm-data-NUMBER, or ./klamm-data
    /// if only that has this node's data.
    #[arg(long, value_name = "NUMBER", requires = "cluster")]
    node: Option<usize>,

    /// Override a setting; may be repeated.
    #[arg(long = "override", value_name = "NAME=VALUE")]
    overrides: Vec<String>,

    /// A restore needs an empty directory, so it leaves that of a single broker alone.
    #[arg(skip)]
    pub is_for_restore: bool,
}

impl SettingsArgs {
    /// No settings but those of a file.
    pub(crate) fn in_file(file: Option<PathBuf>) -> SettingsArgs {
        SettingsArgs {
            file,
            cluster: None,
            node: None,
            overrides: Vec::new(),
            is_for_restore: false,
        }
    }

    /// Adds a setting that wins over all others.
    pub(crate) fn set(&mut self, name: &str, value: &str) {
        self.overrides.push(format!("{name}={value}"));
    }
}

/// Combines the settings from all sources.
///
/// # Errors
/// All errors, one sentence per line.
pub(crate) fn load(arguments: &SettingsArgs, container: &Container) -> Result<LoadedConfig, String> {
    let mut assignments = match &arguments.file {
        Some(file) => settings::from_file(file)?,
        None => Vec::new(),
    };
    assignments.extend(container.settings.iter().cloned());
    let java_options = std::env::var("KAFKA_OPTS").ok();
    settings::from_secrets(
        &mut assignments,
        java_options.as_deref(),
        settings::SECRETS.as_ref(),
    )?;
    let file_or_environment = !assignments.is_empty();
    if let (Some(cluster), Some(node)) = (&arguments.cluster, arguments.node) {
        let mut cluster = settings::from_cluster(cluster, node, container.is_own_image())?;
        if !arguments.is_for_restore {
            settings::keep_single_directory(&mut cluster, node);
        }
        let is_set = |set: &&Assignment| cluster.iter().any(|own| own.name == set.name);
        if let Some(set) = assignments.iter().find(is_set) {
            // Neither source may override the other: one has the addresses of the other nodes, and the other may
            // configure TLS.
            return Err(format!(
                "{}: --cluster sets {} too. Leave it out here, or write the whole cluster into files: docs/operate/cluster.md",
                set.origin, set.name
            ));
        }
        assignments.extend(cluster);
    }
    assignments.extend(settings::from_overrides(&arguments.overrides)?);
    let provided = settings::providers::resolve(&mut assignments)?;
    let bitnami = settings::bitnami::translate(&mut assignments, arguments.file.as_deref(), "/".as_ref())?;
    let kept = settings::keep_data(&mut assignments)?;
    let has_no_listeners = assignments
        .iter()
        .all(|set| !matches!(set.name.as_str(), "listeners" | "advertised.listeners"));
    // Only the published ports of a container are open, and a node has to be reached by those that it names.
    let names_nodes = |set: &Assignment| {
        matches!(
            set.name.as_str(),
            "controller.quorum.voters" | "controller.quorum.bootstrap.servers"
        ) && !set
            .value
            .split(',')
            .all(|node| config::is_loopback(host_of(node)))
    };
    if has_no_listeners && !container.is_own_image() && !assignments.iter().any(names_nodes) {
        assignments.push(Assignment {
            name: "listeners".to_owned(),
            value: LOOPBACK_LISTENER.to_owned(),
            origin: Origin::Default,
        });
    }
    // Kafka advertises the machine's name. Without settings from a file or variables, clients should rather connect to the
    // address that they already used; for a container with only a published port, that is the container's host.
    // Other nodes have used no address yet, so a node of a cluster always needs the name.
    let has_voters = assignments
        .iter()
        .any(|set| set.name == "controller.quorum.voters");
    let host = match &container.advertised_host {
        Some(host) if has_no_listeners => Some(host.clone()),
        _ => (file_or_environment || has_voters).then(hostname).flatten(),
    };
    let mut loaded = config::load(&assignments, host.as_deref()).map_err(|errors| {
        errors
            .iter()
            .map(|error| provided.hide_value(error, &assignments).to_string())
            .collect::<Vec<_>>()
            .join("\n")
    })?;
    loaded
        .config
        .renew_from_providers(provided.declared, provided.written);
    loaded.warnings.extend(bitnami.warnings.into_iter().chain(kept));
    let etc = Path::new(settings::volumes::SYSTEM_SETTINGS);
    settings::volumes::check(etc, &loaded.config.metadata_log_dir, &loaded.config.log_dirs)?;
    let has_data = settings::has_data(&assignments);
    loaded
        .warnings
        .extend(settings::zookeeper::check(&assignments, has_data)?);
    // As in Bitnami's image, the id of existing data wins over its variable.
    let new_id = bitnami.cluster_id.or(container.new_cluster_id.clone());
    let new_id = new_id.filter(|_| !has_data);
    loaded.config.cluster_id = container.cluster_id.clone().or(new_id);
    Ok(loaded)
}

/// Settings from the environment, by the rules of Kafka's container image.
pub(crate) struct Container {
    /// From `KAFKA_*`.
    settings: Vec<Assignment>,
    /// `KLAMM_ADVERTISED_HOST`, which images set: the advertised host if no listeners are configured.
    advertised_host: Option<String>,
    /// `CLUSTER_ID`: any text, as in `kafka-storage format`. `None` outside of containers, where a variable with this
    /// name may belong to another program.
    cluster_id: Option<String>,
    /// `KLAMM_NEW_CLUSTER_ID`, by which the image passes on the id of `kafka-storage format`. It is for new data only.
    new_cluster_id: Option<String>,
    /// `KLAMM_TAKE_OVER=yes`: take over Kafka's data directory at the start.
    pub takes_over: bool,
}

impl Container {
    /// Reads the environment variables.
    pub(crate) fn from_environment() -> Container {
        let variable = |name| {
            std::env::var(name)
                .ok()
                .filter(|value: &String| !value.is_empty())
        };
        let mut container = Container {
            settings: settings::from_environment(klamm_support::text::variables()),
            advertised_host: variable("KLAMM_ADVERTISED_HOST"),
            cluster_id: None,
            new_cluster_id: variable("KLAMM_NEW_CLUSTER_ID"),
            takes_over: variable("KLAMM_TAKE_OVER")
                .is_some_and(|value| matches!(&*value, "yes" | "true" | "1")),
        };
        if container.is_own_image() || !container.settings.is_empty() {
            container.cluster_id = variable("CLUSTER_ID");
        }
        container
    }

    /// Whether the process runs in Klamm's own container image, where the HTTP ports are open on every
    /// address: only published ones can be reached. Settings in the environment are no evidence, as any shell
    /// may have them.
    pub(crate) fn is_own_image(&self) -> bool {
        self.advertised_host.is_some()
    }
}

/// The host of `[ID@]HOST:PORT`. An empty list names no other machine.
fn host_of(node: &str) -> &str {
    let address = node.trim().rsplit('@').next().unwrap_or_default();
    address.rsplit_once(':').map_or("localhost", |(host, _)| host)
}

fn hostname() -> Option<String> {
    let name = rustix::system::uname().nodename().to_str().ok()?.to_owned();
    (!name.is_empty()).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The advertised address of an image, with these settings in the environment.
    fn told(variables: &[(&str, &str)]) -> Option<String> {
        let variables = variables
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let container = Container {
            settings: settings::from_environment(variables),
            advertised_host: Some("localhost".to_owned()),
            cluster_id: Some("any text".to_owned()),
            new_cluster_id: None,
            takes_over: false,
        };
        let arguments = SettingsArgs {
            file: None,
            cluster: None,
            node: None,
            overrides: Vec::new(),
            is_for_restore: false,
        };
        let loaded = load(&arguments, &container).unwrap();
        assert_eq!(loaded.config.cluster_id.as_deref(), Some("any text"));
        loaded.config.listeners[0].advertised_host.clone()
    }

    #[test]
    fn a_cluster_on_the_command_line_overrides_no_listeners_of_a_file() {
        let listeners = ("KAFKA_LISTENERS".to_owned(), "SSL://:9094".to_owned());
        let container = Container {
            settings: settings::from_environment([listeners].into_iter()),
            advertised_host: None,
            cluster_id: None,
            new_cluster_id: None,
            takes_over: false,
        };
        let arguments = SettingsArgs {
            file: None,
            cluster: Some("a:9092,b:9092,c:9092".to_owned()),
            node: Some(1),
            overrides: Vec::new(),
            is_for_restore: false,
        };
        let refused = load(&arguments, &container).unwrap_err();
        assert!(
            refused.contains("KAFKA_LISTENERS") && refused.contains("--cluster sets listeners too"),
            "{refused}"
        );
        assert!(
            !container.is_own_image(),
            "a setting in the environment opens no HTTP port"
        );
    }

    #[test]
    fn a_node_of_a_cluster_advertises_its_machines_name() {
        let container = Container {
            settings: Vec::new(),
            advertised_host: None,
            cluster_id: None,
            new_cluster_id: None,
            takes_over: false,
        };
        let overrides = ["process.roles=broker", "controller.quorum.voters=9@a:9093"];
        let arguments = SettingsArgs {
            overrides: overrides.map(str::to_owned).into(),
            ..SettingsArgs::in_file(None)
        };
        let config = load(&arguments, &container).unwrap().config;
        assert_eq!(config.listeners[0].advertised_host, hostname());
    }

    #[test]
    fn only_a_setting_or_the_image_opens_a_node_to_the_network() {
        let host = |overrides: &[&str], image: Option<&str>| {
            let container = Container {
                settings: Vec::new(),
                advertised_host: image.map(str::to_owned),
                cluster_id: None,
                new_cluster_id: None,
                takes_over: false,
            };
            let arguments = SettingsArgs {
                overrides: overrides.iter().map(ToString::to_string).collect(),
                ..SettingsArgs::in_file(None)
            };
            load(&arguments, &container)
                .unwrap()
                .config
                .listeners
                .remove(0)
                .host
        };
        let broker = "process.roles=broker";
        assert_eq!(host(&[], None), "localhost");
        assert_eq!(
            host(&[broker, "controller.quorum.voters=9@[::1]:9093"], None),
            "localhost"
        );
        assert_eq!(host(&[], Some("localhost")), "");
        assert_eq!(host(&["listeners=PLAINTEXT://:9092"], None), "");
        assert_eq!(host(&["advertised.listeners=PLAINTEXT://box:9092"], None), "");
        assert_eq!(host(&[broker, "controller.quorum.voters=9@box:9093"], None), "");
    }

    #[test]
    fn an_image_advertises_its_default_only_without_configured_listeners() {
        assert_eq!(told(&[]).as_deref(), Some("localhost"));
        assert_eq!(told(&[("KAFKA_NODE_ID", "2")]).as_deref(), Some("localhost"));
        assert_eq!(told(&[("KAFKA_LISTENERS", "PLAINTEXT://:9092")]), hostname());
        let advertised = ("KAFKA_ADVERTISED_LISTENERS", "PLAINTEXT://kafka:19092");
        assert_eq!(told(&[advertised]).as_deref(), Some("kafka"));
    }
}
