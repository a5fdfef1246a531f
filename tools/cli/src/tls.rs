//! `klamm tls`: certificates for trying TLS out, from their own authority.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use klamm_security::Secret;
use klamm_security::tls::authority::{Authority, IssuedCertificate, Validity};
use klamm_support::clock::unix_ms;
use serde_json::json;

use super::{Failure, FormatArgs, Table};

/// Arguments of `klamm tls`.
#[derive(Debug, clap::Args)]
pub struct Tls {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Generate a CA, and certificates for a broker and its clients.
    ///
    /// Later runs in the same directory use the same CA. For production, use your organisation's certificates: the settings are the
    /// same.
    New {
        /// The directory for the files.
        #[arg(long, value_name = "DIR", default_value = "tls")]
        dir: PathBuf,
        /// A host name or IP address of the broker (SAN); may be repeated. By default localhost, 127.0.0.1 and ::1.
        #[arg(long = "host", value_name = "HOST")]
        hosts: Vec<String>,
        /// The name of a client that gets a certificate for mTLS; may be repeated.
        #[arg(long = "client", value_name = "NAME")]
        clients: Vec<String>,
        /// How many days the certificates are valid.
        #[arg(long, value_name = "DAYS", default_value_t = 365, value_parser = clap::value_parser!(i64).range(1..=36_500))]
        days: i64,
        #[command(flatten)]
        output: FormatArgs,
    },
}

/// Runs `klamm tls`.
///
/// # Errors
/// If a file cannot be written, or exists already.
pub(crate) async fn run(arguments: Tls) -> Result<(), Failure> {
    let Action::New {
        dir,
        hosts,
        clients,
        days,
        output,
    } = arguments.action;
    let validity = Validity {
        now_ms: unix_ms(),
        days,
    };
    fs::create_dir_all(&dir).map_err(|error| file_error(&dir, &error))?;
    let mut table = Table::new(&["file", "what"]);
    let mut add_row = |file: &Path, what: String| table.row([json!(file.display().to_string()), json!(what)]);

    let authority = authority(&dir, validity)?;
    add_row(&dir.join(CA), "the CA certificate, for clients to trust".into());
    let broker = dir.join("broker.pem");
    let what = match broker.exists() {
        true if !hosts.is_empty() => return Err(file_error(&broker, &io::ErrorKind::AlreadyExists.into())),
        true => "the broker's key and certificate, unchanged: remove the file to generate new ones",
        false => {
            let local = || OWN_NAMES.map(str::to_owned).to_vec();
            let hosts = if hosts.is_empty() { local() } else { hosts };
            write(&broker, &issue(&authority, "broker", &hosts, validity)?)?;
            "the broker's key and certificate"
        }
    };
    add_row(&broker, what.into());
    for name in &clients {
        let file = dir.join(format!("{name}.pem"));
        write(&file, &issue(&authority, name, &[], validity)?)?;
        add_row(&file, format!("key and certificate of the client {name}"));
    }
    table.show(output.format)?;
    let folder = dir.display();
    eprintln!(
        "klamm: start the broker with\n  klamm --override listeners=SSL://:9093 --override \
         ssl.keystore.location={folder}/broker.pem\nand let clients trust {folder}/{CA}"
    );
    Ok(())
}

/// The names of a machine for itself.
const OWN_NAMES: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

const CA: &str = "ca.pem";
const CA_KEY: &str = "ca-key.pem";

fn file_error(file: &Path, error: &io::Error) -> Failure {
    Failure::Message(match error.kind() {
        io::ErrorKind::AlreadyExists => format!(
            "{} already exists: remove it first, or choose another name",
            file.display()
        ),
        _ => format!("{}: {error}", file.display()),
    })
}

fn certificate_error(error: impl std::fmt::Display) -> Failure {
    Failure::Message(format!("cannot generate a certificate: {error}"))
}

/// The authority in the directory; creates it if there is none.
fn authority(dir: &Path, validity: Validity) -> Result<Authority, Failure> {
    let (certificate, key) = (dir.join(CA), dir.join(CA_KEY));
    if certificate.exists() {
        let read =
            |file: &Path| klamm_support::read_setting_text(file).map_err(|error| file_error(file, &error));
        let own = IssuedCertificate {
            certificate: read(&certificate)?,
            key: Secret::new(read(&key)?),
        };
        return Authority::read(own).map_err(certificate_error);
    }
    let authority = Authority::new("Klamm test authority", validity).map_err(certificate_error)?;
    write_text(&key, authority.own.key.reveal(), 0o600)?;
    write_text(&certificate, &authority.own.certificate, 0o644)?;
    Ok(authority)
}

fn issue(
    authority: &Authority,
    name: &str,
    hosts: &[String],
    validity: Validity,
) -> Result<IssuedCertificate, Failure> {
    authority.issue(name, hosts, validity).map_err(certificate_error)
}

/// Writes key and certificate into one file, as Kafka reads them.
fn write(file: &Path, issued: &IssuedCertificate) -> Result<(), Failure> {
    write_text(
        file,
        &format!("{}{}", issued.key.reveal(), issued.certificate),
        0o600,
    )
}

fn write_text(file: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    let opened = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(file);
    opened
        .and_then(|mut opened| opened.write_all(text.as_bytes()))
        .map_err(|error| file_error(file, &error))
}
