//! `klamm user`: users with SCRAM credentials.

use std::io::{self, IsTerminal};

use clap::Subcommand;
use klamm_protocol::Str;
use klamm_security::Secret;
use klamm_security::sasl::{Mechanism, ScramHash};
use klamm_support::text;
use klamm_support::text::Lines;
use serde_json::json;

use super::{ClusterArgs, Failure, FormatArgs, Table};

/// Arguments of `klamm user`.
#[derive(Debug, clap::Args)]
pub struct User {
    #[command(flatten)]
    connection: ClusterArgs,
    #[command(flatten)]
    output: FormatArgs,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List users and their SCRAM mechanisms.
    List,
    /// Create a user or change its password, for SCRAM-SHA-256 and SCRAM-SHA-512. The password is read from standard input.
    Set {
        /// The user.
        name: String,
    },
    /// Delete a user's SCRAM credentials.
    Delete {
        /// The user.
        name: String,
    },
}

const HASHES: [ScramHash; 2] = [ScramHash::Sha256, ScramHash::Sha512];

/// Runs `klamm user`.
///
/// # Errors
/// If the cluster refuses the request.
pub(crate) async fn run(arguments: User) -> Result<(), Failure> {
    let admin = arguments.connection.admin().await?;
    match arguments.action {
        Action::List => {}
        Action::Set { name } => {
            let password = password(&name)?;
            let name = Str::from(name);
            for hash in HASHES {
                admin.set_password(&name, hash, &password).await?;
            }
        }
        Action::Delete { name } => {
            let name = Str::from(name);
            let users = admin.scram_users().await?;
            let of_user = users.iter().filter(|user| user.user == name);
            let mechanisms = of_user.flat_map(|user| &user.credential_infos);
            let hashes: Vec<_> = mechanisms
                .filter_map(|info| ScramHash::from_number(info.mechanism))
                .collect();
            if hashes.is_empty() {
                return Err(Failure::Message(format!("there is no user {name}")));
            }
            for hash in hashes {
                admin.delete_password(&name, hash).await?;
            }
        }
    }
    let mut table = Table::new(&["user", "mechanism"]);
    for user in admin.scram_users().await? {
        for info in &user.credential_infos {
            let hash = ScramHash::from_number(info.mechanism);
            let mechanism = hash.map(|hash| Mechanism::Scram(hash).name());
            table.row([json!(&*user.user), json!(mechanism)]);
        }
    }
    Ok(table.show(arguments.output.format)?)
}

fn password(name: &str) -> Result<Secret, Failure> {
    if io::stdin().is_terminal() {
        eprintln!("klamm: the password of {name}, shown as it is typed:");
    }
    let line = Lines::new(io::stdin().lock()).next_line(usize::MAX)?;
    let line = text::decode(&line.unwrap_or_default())?;
    if line.is_empty() {
        return Err(Failure::Message(
            "no password was given on standard input".to_owned(),
        ));
    }
    Ok(Secret::new(line))
}
