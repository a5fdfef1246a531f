//! What a standby does not get from its primary. Only the link has the login there, so a switch goes by the link's warnings.

use klamm_client::{Admin, Error};
use klamm_mirror_decisions::MirrorProgress;
use klamm_mirror_shell::copy::exposure::{EXPOSED, ExposureCheck};
use klamm_mirror_shell::copy::security_entries::read_acls;
use klamm_mirror_shell::copy::warnings::{hidden_groups, hidden_topics, listed};
use klamm_mirror_shell::findings::{Findings, MissingKind};

use super::status::SILENT_SECONDS;

/// The kinds that a switch can accept.
pub(crate) const KINDS: [MissingKind; 5] = [
    MissingKind::Topics,
    MissingKind::Groups,
    MissingKind::Acls,
    MissingKind::Users,
    MissingKind::Settings,
];

/// A report has only text, so these words identify the warnings. Released links use them too.
const PHRASES: [(&str, MissingKind); 7] = [
    ("as their names begin with two underscores", MissingKind::Topics),
    ("may not describe all topics", MissingKind::Topics),
    ("may not describe all groups", MissingKind::Groups),
    ("ACLs are not copied", MissingKind::Acls),
    ("Kafka does not tell passwords", MissingKind::Users),
    ("the settings of groups are not copied", MissingKind::Settings),
    ("is mirrored without its setting", MissingKind::Settings),
];

/// The end of the line that a long report has in place of its last warnings.
const SHORTENED: &str = "more are not listed";

/// The kinds whose warnings sort so late that a long report may lack them.
const LATE_KINDS: [MissingKind; 3] = [MissingKind::Topics, MissingKind::Groups, MissingKind::Settings];

/// Takes the warnings out that have to stop a switch. A report that is old or shortened proves nothing, so it stops one too.
pub(crate) fn take_missing(progress: &mut MirrorProgress, now_ms: i64) -> Findings {
    let mut findings = Findings::default();
    if progress.report_seconds(now_ms) > SILENT_SECONDS {
        for kind in KINDS {
            findings.missing(kind, ["not checked, as the link does not report".to_owned()]);
        }
    } else if progress
        .warnings
        .last()
        .is_some_and(|line| line.ends_with(SHORTENED))
    {
        for kind in LATE_KINDS {
            findings.missing(
                kind,
                [
                    "not checked, as the link has too many warnings to report. The broker's log has all"
                        .to_owned(),
                ],
            );
        }
    }
    progress.warnings.retain(|warning| {
        let known = PHRASES.iter().find(|(phrase, _)| warning.contains(phrase));
        known
            .inspect(|(_, kind)| findings.missing(*kind, [warning.clone()]))
            .is_none()
    });
    findings
}

/// What a link with this login at the `primary` would not copy. Only a missing authorizer stops a link, as the user can mend the
/// rest later.
pub(crate) async fn find_uncopied(
    primary: &Admin,
    standby: &Admin,
    is_primary_klamm: bool,
) -> Result<Findings, Error> {
    let is_exposed = ExposureCheck::new(false).is_exposed(primary, standby).await?;
    let acls = read_acls(primary)
        .await
        .err()
        .map(|error| format!("ACLs cannot be copied: {error}"));
    let users = match is_primary_klamm {
        true => Vec::new(),
        false => primary.scram_users().await.unwrap_or_default(),
    };
    let sentence = "Kafka does not tell passwords, so set those of these users with `klamm user`";
    let lines = [
        (MissingKind::Topics, hidden_topics(primary).await),
        (MissingKind::Groups, hidden_groups(primary).await),
        (MissingKind::Acls, acls),
        (
            MissingKind::Users,
            listed(sentence, users.iter().map(|found| found.user.to_string())),
        ),
    ];
    let mut findings = Findings::default();
    for (kind, line) in lines {
        findings.notes(kind, line);
    }
    findings.missing(MissingKind::Acls, is_exposed.then(|| EXPOSED.to_owned()));
    Ok(findings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_or_shortened_report_stops_a_switch() {
        let stops = |warning: &str, now_ms| {
            let mut progress = MirrorProgress {
                warnings: vec![warning.to_owned()],
                ..MirrorProgress::default()
            };
            take_missing(&mut progress, now_ms).check(&[]).is_err()
        };
        assert!(!stops("topic t was deleted in the other cluster", 0));
        assert!(stops("topic t was deleted in the other cluster", 31_000));
        assert!(stops("2 more are not listed", 0));
    }
}
