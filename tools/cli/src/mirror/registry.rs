//! `klamm mirror --from-registry`: follows another schema registry over its HTTP API. `klamm_registry` makes the copy.

use std::cell::RefCell;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use klamm_client::Cluster;
use klamm_mirror_shell::copy::output::PrintedProblems;
use klamm_mirror_shell::migration::schemas::RegistryReport;

use crate::{Access, Failure};

/// The shortest pause after a copy.
const PAUSE_MIN: Duration = Duration::from_secs(5);

/// The pause after a copy, as a multiple of its duration. Hosted registries limit the rate of requests.
const PAUSE_FACTOR: u32 = 5;

/// The copy of a registry.
pub(crate) struct RegistryCopy {
    #[cfg(feature = "registry")]
    import: klamm_registry::RegistryImport,
    #[cfg(feature = "registry")]
    state: klamm_mirror_shell::copy::state::MirrorState,
}

impl RegistryCopy {
    /// Copies for ever, and keeps `problems` up to date.
    pub(crate) async fn follow(&mut self, problems: &RefCell<Vec<String>>) -> Infallible {
        let mut printed = PrintedProblems::default();
        loop {
            let began = Instant::now();
            let report = self.copy(false).await;
            let lines = Vec::from_iter(report.missing.iter().map(|line| format!("schemas: {line}")));
            let warnings = report.warnings.iter().map(|line| format!("note: {line}"));
            printed.print_new(lines.iter().cloned().chain(warnings).collect());
            problems.replace(lines);
            let pause = report.source_ids.map(|_| PAUSE_FACTOR * began.elapsed());
            tokio::time::sleep(PAUSE_MIN.max(pause.unwrap_or_default())).await;
        }
    }
}

#[cfg(feature = "registry")]
impl RegistryCopy {
    /// The file of `source_access` has the registry's login.
    pub(crate) fn new(
        url: &str,
        source_access: &Access,
        destination: &Cluster,
    ) -> Result<RegistryCopy, Failure> {
        let file = source_access.command_config.as_deref();
        let settings = file
            .map(crate::options::client_settings)
            .transpose()?
            .unwrap_or_default();
        let import = klamm_registry::RegistryImport::new(url, &settings, destination.options().clone());
        Ok(RegistryCopy {
            import: import.map_err(|problem| Failure::Message(format!("--from-registry: {problem}")))?,
            state: klamm_mirror_shell::copy::state::MirrorState::silent(klamm_client::Admin::new(
                destination.sibling(),
            )),
        })
    }

    pub(crate) async fn copy(&mut self, is_dry_run: bool) -> RegistryReport {
        match self.try_copy(is_dry_run).await {
            Ok(report) => report,
            Err(problem) => RegistryReport {
                missing: vec![format!("the registry is not copied: {problem}")],
                ..RegistryReport::default()
            },
        }
    }

    async fn try_copy(&mut self, is_dry_run: bool) -> Result<RegistryReport, String> {
        self.state.load().await.map_err(|error| error.to_string())?;
        let prefix = klamm_mirror_shell::copy::state::schemas_prefix(self.import.url());
        let keys = self.state.keys(&prefix).into_iter();
        let copied = keys.filter_map(|key| Some((key[prefix.len()..].to_owned(), self.state.get(&key)?)));
        let report = self.import.run(copied.collect(), is_dry_run).await?;
        if !is_dry_run {
            let copied = report.copied.iter();
            let changes =
                copied.map(|(subject, ids)| (format!("{prefix}{subject}"), Some(serde_json::json!(ids))));
            self.state.write(changes.collect()).await;
            if report.written_versions > 0 {
                eprintln!("klamm: schema versions: {} copied", report.written_versions);
            }
        }
        Ok(RegistryReport {
            missing: report.missing,
            warnings: report.warnings,
            source_ids: Some(report.source_ids),
        })
    }
}

#[cfg(not(feature = "registry"))]
impl RegistryCopy {
    pub(crate) fn new(
        _url: &str,
        _source_access: &Access,
        _destination: &Cluster,
    ) -> Result<RegistryCopy, Failure> {
        Err(Failure::Message(
            "--from-registry needs a build with the feature `registry`".to_owned(),
        ))
    }

    pub(crate) async fn copy(&mut self, _is_dry_run: bool) -> RegistryReport {
        unreachable!("`new` has failed")
    }
}
