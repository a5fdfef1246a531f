//! What the user of a mirror or a link cannot see, and lists of names for messages.

use klamm_client::{Admin, Error};
use klamm_protocol::messages::describe_groups::DescribeGroupsRequest;
use klamm_protocol::{ErrorCode, Str};

/// A name that no topic or group has. A user who may describe it is not limited to some names.
pub(crate) const PROBE: Str = Str::from_static("klamm-mirror-probe");

/// The beginning of the problem about an old primary's mirror that only an operator may replace. `klamm standby sync` fails on it.
pub const INCOMPLETE_MIRROR: &str = "records are missing in the mirror";

/// The most names in one message.
const NAMED_MAX: usize = 50;

/// A sentence with a list of names, unless there are none.
pub fn listed(sentence: &str, names: impl IntoIterator<Item = String>) -> Option<String> {
    let names = Vec::from_iter(names);
    let rest = names.len().checked_sub(NAMED_MAX).filter(|rest| *rest > 0);
    let rest = rest.map(|rest| format!(" and {rest} more")).unwrap_or_default();
    (!names.is_empty()).then(|| {
        format!(
            "{sentence}: {}{rest}",
            names[..names.len().min(NAMED_MAX)].join(", ")
        )
    })
}

/// A broker leaves out of its list the groups that the user may not describe.
pub(crate) async fn sees_all_groups(source: &Admin) -> Result<bool, Error> {
    let request = DescribeGroupsRequest {
        groups: vec![PROBE],
        include_authorized_operations: false,
    };
    let response = source.cluster().call_any(&request).await?;
    let mut groups = response.groups.iter();
    Ok(groups.all(|group| group.error_code != ErrorCode::GROUP_AUTHORIZATION_FAILED))
}

/// Those of these topics that the user may not describe, whether they exist or not.
pub(crate) async fn unseen_topics(source: &Admin, names: &[Str]) -> Result<Vec<Str>, Error> {
    // A sibling keeps the names out of the metadata from which the mirror takes its topics.
    let metadata = source.cluster().sibling().refresh(Some(names), false).await?;
    let is_denied = |name: &&Str| {
        let topic = metadata.topics.get(*name);
        topic.is_some_and(|topic| topic.error == ErrorCode::TOPIC_AUTHORIZATION_FAILED)
    };
    Ok(names.iter().filter(is_denied).cloned().collect())
}

/// A link's warning if its user does not see all groups.
pub async fn hidden_groups(source: &Admin) -> Option<String> {
    let line = "the user may not describe all groups of the other cluster. The offsets of the groups that it cannot see are \
                not copied";
    (!sees_all_groups(source).await.ok()?).then(|| line.to_owned())
}

/// The same for topics.
pub async fn hidden_topics(source: &Admin) -> Option<String> {
    let line = "the user may not describe all topics of the other cluster. The topics that it cannot see are not copied";
    (!unseen_topics(source, &[PROBE]).await.ok()?.is_empty()).then(|| line.to_owned())
}
