//! Says what may be inconsistent after a switch without the other cluster.

use std::collections::BTreeMap;

use klamm_client::{Admin, Error};
use klamm_protocol::{Str, Uuid};

use super::groups::SHARE;
use crate::copy::output::warn;

/// The most groups that are named.
const NAMED_MAX: usize = 20;

/// Prints what nothing has checked for these mirrors.
pub async fn print_caveats(destination: &Admin, mirrors: &BTreeMap<Str, Uuid>) {
    warn(
        "each partition ends where its copy has stopped. Records may be missing, and a transaction may be committed in one \
         partition and aborted in another",
    );
    let groups = match groups_in(destination, mirrors).await {
        Ok(groups) if groups.is_empty() => None,
        Ok(groups) if groups.len() > NAMED_MAX => {
            Some(format!("{} and others", groups[..NAMED_MAX].join(", ")))
        }
        Ok(groups) => Some(groups.join(", ")),
        Err(error) => Some(format!("they cannot be listed: {error}")),
    };
    if let Some(groups) = groups {
        warn(&format!(
            "a group may be ahead of its results, which are then lost, or behind its state, and count twice: {groups}"
        ));
    }
    warn("the same holds for connectors and queries. `klamm standby` fails over to a consistent state");
}

async fn groups_in(destination: &Admin, mirrors: &BTreeMap<Str, Uuid>) -> Result<Vec<String>, Error> {
    let mut names = Vec::new();
    for group in destination
        .groups()
        .await?
        .iter()
        .filter(|group| &*group.kind != SHARE)
    {
        let committed = destination.committed(&group.group).await?;
        if committed.keys().any(|(topic, _)| mirrors.contains_key(topic)) {
            names.push(group.group.to_string());
        }
        if names.len() > NAMED_MAX {
            break;
        }
    }
    Ok(names)
}
