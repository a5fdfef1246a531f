//! `klamm user`: users with SCRAM credentials.

use std::collections::BTreeMap;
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
    /// Delete a user's SCRAM credentials and delegation tokens, and close its connections.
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
    // The list is read first, since a user who changes its own login may not get in again afterwards.
    let mut users = BTreeMap::new();
    for user in admin.scram_users().await? {
        let infos = user.credential_infos.iter();
        let hashes = infos.filter_map(|info| ScramHash::from_number(info.mechanism));
        users.insert(user.user.to_string(), Vec::from_iter(hashes));
    }
    match arguments.action {
        Action::List => {}
        Action::Set { name } => {
            if name.trim() != name && !users.contains_key(&name) {
                return Err(Failure::Message(
                    "a name must not begin or end with a blank".to_owned(),
                ));
            }
            admin
                .set_password(&name.as_str().into(), &HASHES, &password(&name)?)
                .await?;
            users.insert(name, HASHES.to_vec());
        }
        Action::Delete { name } => {
            let Some(hashes) = users.remove(&name) else {
                return Err(Failure::Message(format!("there is no user {name}")));
            };
            admin.change_passwords(&Str::from(name), &hashes, &[]).await?;
        }
    }
    let mut table = Table::new(&["user", "mechanism"]);
    for (user, hashes) in users {
        for hash in hashes {
            table.row([json!(user), json!(Mechanism::Scram(hash).name())]);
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
