//! `klamm schema`: the schema registry from a shell. It reads and writes the registry's topic itself, so it only
//! needs a running broker.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;
use klamm_client::Options;
use klamm_registry::{Reference, RegistryError, SchemaCandidate, Schemas};
use serde_json::json;

use super::{ClusterArgs, ExecuteArgs, Failure, Format, FormatArgs, Table};
use crate::options::read_text;

/// Arguments of `klamm schema`.
#[derive(Debug, clap::Args)]
pub struct Schema {
    #[command(flatten)]
    connection: ClusterArgs,
    #[command(flatten)]
    output: FormatArgs,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List subjects.
    List,
    /// Show a registered schema.
    Show {
        /// Name of the subject, such as orders-value, or the id of a schema.
        #[arg(value_name = "SUBJECT|ID")]
        what: String,
        /// A version of the subject; the latest by default.
        #[arg(long, value_name = "NUMBER", default_value_t = -1, hide_default_value = true)]
        version: i32,
    },
    /// Register a schema, unless it already exists.
    Register(SchemaArgs),
    /// Check a schema's compatibility, without registering it.
    Check(SchemaArgs),
    /// Get or set the compatibility level.
    Compatibility {
        /// Name of the subject; without it, the global level.
        #[arg(value_name = "SUBJECT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
        subject: Option<String>,
        /// The new compatibility level.
        #[arg(long, value_name = "LEVEL", ignore_case = true, value_parser = [
            "NONE", "BACKWARD", "BACKWARD_TRANSITIVE", "FORWARD", "FORWARD_TRANSITIVE", "FULL", "FULL_TRANSITIVE",
        ])]
        set: Option<String>,
        /// Revert to the default level.
        #[arg(long, conflicts_with = "set")]
        unset: bool,
    },
    /// Delete a subject with all its versions (dry run without --execute).
    Delete {
        /// Name of the subject.
        #[arg(value_name = "SUBJECT")]
        subject: String,
        /// Hard-delete a subject that is already soft-deleted. Records with its schemas can no longer be deserialized.
        #[arg(long)]
        permanent: bool,
        #[command(flatten)]
        confirm: ExecuteArgs,
    },
}

#[derive(Debug, clap::Args)]
struct SchemaArgs {
    /// Name of the subject, such as orders-value.
    #[arg(value_name = "SUBJECT")]
    subject: String,
    /// The schema file; standard input by default. The extension .json means JSON Schema, and .proto means Protobuf.
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// The schema type, if the file extension does not show it.
    #[arg(long = "type", value_name = "TYPE", value_parser = ["avro", "json", "protobuf"])]
    kind: Option<String>,
    /// A schema reference, to the latest version by default; may be repeated. NAME is a type's full name in Avro, the imported path
    /// in Protobuf, and the $ref in JSON Schema.
    #[arg(long = "reference", value_name = "NAME=SUBJECT[:VERSION]", value_parser = reference)]
    references: Vec<Reference>,
}

impl SchemaArgs {
    fn candidate(&self) -> Result<SchemaCandidate, Failure> {
        let file = self.file.as_deref();
        Ok(SchemaCandidate {
            references: (!self.references.is_empty()).then(|| self.references.clone()),
            ..candidate(read_text(file)?, self.kind.as_deref(), file)
        })
    }
}

/// Parses `--reference`, where the version -1 means the latest. It splits at the last `=`, as a name may be a URL. It
/// takes only a number or `latest` for a version, as a subject may have colons around its context.
fn reference(text: &str) -> Result<Reference, String> {
    let parts = text
        .rsplit_once('=')
        .filter(|(name, target)| !name.is_empty() && !target.is_empty());
    let (name, target) = parts.ok_or("NAME=SUBJECT or NAME=SUBJECT:VERSION is expected")?;
    let numbered = target
        .rsplit_once(':')
        .and_then(|(subject, version)| Some((subject, version.parse().ok()?)));
    let (subject, version) = numbered.unwrap_or((target.trim_end_matches(":latest"), -1));
    Ok(Reference {
        name: name.to_owned(),
        subject: subject.to_owned(),
        version,
    })
}

/// A schema in the language `kind`, or else in the one that the name of its file shows.
pub(crate) fn candidate(text: String, kind: Option<&str>, file: Option<&Path>) -> SchemaCandidate {
    let extension = file.and_then(Path::extension);
    let extension = extension.map(std::ffi::OsStr::to_ascii_lowercase);
    let reported = match extension.as_ref().and_then(|extension| extension.to_str()) {
        Some("json") => "json",
        Some("proto") => "protobuf",
        _ => "avro",
    };
    SchemaCandidate {
        schema: Some(text),
        schema_type: Some(kind.unwrap_or(reported).to_ascii_uppercase()),
        ..Default::default()
    }
}

impl From<RegistryError> for Failure {
    fn from(refusal: RegistryError) -> Failure {
        Failure::Message(refusal.to_string())
    }
}

/// Runs `klamm schema`.
///
/// # Errors
/// If the registry or the cluster refuses the request.
pub(crate) async fn run(arguments: Schema) -> Result<(), Failure> {
    let schemas = Schemas::of(Options {
        retry_timeout: Duration::from_secs(10),
        ..Options::for_command(
            arguments.connection.bootstrap().to_owned(),
            arguments.connection.dial()?,
        )
    });
    let format = arguments.output.format;
    match arguments.action {
        Action::List => list(&schemas, format).await,
        Action::Show { what, version } => {
            let text = match what.parse() {
                Ok(id) => schemas.by_id(id).await?.schema,
                Err(_) => schemas.version(&what, version).await?.content.schema.clone(),
            };
            println!("{text}");
            Ok(())
        }
        Action::Register(sent) => {
            let version = schemas.register(&sent.subject, sent.candidate()?).await?;
            let mut table = Table::new(&["subject", "version", "id"]);
            table.row([
                json!(&*version.subject),
                json!(version.version),
                json!(version.id),
            ]);
            Ok(table.show(format)?)
        }
        Action::Check(sent) => {
            let complaints = schemas.check(&sent.subject, sent.candidate()?).await?;
            if complaints.is_empty() {
                println!("the schema is compatible");
                return Ok(());
            }
            Err(Failure::Message(complaints.join("\n")))
        }
        Action::Compatibility { subject, set, unset } => {
            if set.is_some() || unset {
                schemas.change_level(subject.as_deref(), set.as_deref()).await?;
            }
            let mut table = Table::new(&["subject", "compatibility"]);
            table.row([json!(subject), json!(schemas.level(subject.as_deref()).await?)]);
            Ok(table.show(format)?)
        }
        Action::Delete { subject, confirm, .. } if !confirm.execute => {
            let version = schemas.version(&subject, -1).await?;
            let mut table = Table::new(&["subject", "latest version", "id"]);
            table.row([json!(subject), json!(version.version), json!(version.id)]);
            table.show(format)?;
            ExecuteArgs::print_dry_run_note("deleted");
            arguments.connection.print_cluster();
            Ok(())
        }
        Action::Delete {
            subject, permanent, ..
        } => {
            let mut table = Table::new(&["subject", "deleted version"]);
            for version in schemas.delete(&subject, permanent).await? {
                table.row([json!(subject), json!(version)]);
            }
            arguments.connection.print_cluster();
            Ok(table.show(format)?)
        }
    }
}

async fn list(schemas: &Schemas, format: Format) -> Result<(), Failure> {
    let mut table = Table::new(&["subject", "type", "versions", "latest", "id", "compatibility"]);
    for subject in schemas.subjects().await? {
        let latest = &subject.latest;
        table.row([
            json!(&*latest.subject),
            json!(latest.content.schema_type.name()),
            json!(subject.versions.len()),
            json!(latest.version),
            json!(latest.id),
            json!(subject.compatibility),
        ]);
    }
    Ok(table.show(format)?)
}
