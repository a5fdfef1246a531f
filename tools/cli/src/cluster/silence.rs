//! `klamm cluster silence` and `klamm cluster unsilence`.

use klamm_client::admin::{ConfigChange, ConfigResource};
use klamm_client::{Admin, Error};
use klamm_monitoring::health::{Problem, ProblemScope, SILENCES, Silence};
use klamm_protocol::Str;
use klamm_support::clock::unix_ms;
use klamm_support::time::duration_ms;

use crate::Failure;
use crate::timestamps::iso;

const SETTING: Str = Str::from_static(SILENCES);

/// The findings that a silence is for.
#[derive(Debug, clap::Args)]
pub(super) struct SilenceTarget {
    /// The problem's name, such as KlammRecordsMissed.
    #[arg(value_name = "PROBLEM", value_parser = problem)]
    problem: Problem,
    /// Only for this subject, as `klamm cluster` shows it: a group, a connector, a topic or a directory.
    #[arg(long, value_name = "NAME")]
    subject: Option<String>,
}

impl SilenceTarget {
    fn is_of(&self, silence: &Silence) -> bool {
        silence.problem == self.problem.name() && silence.subject == self.subject
    }

    fn in_words(&self) -> String {
        match &self.subject {
            Some(subject) => format!("{} of {}", self.problem.name(), subject.escape_debug()),
            None => self.problem.name().to_owned(),
        }
    }
}

fn problem(name: &str) -> Result<Problem, &'static str> {
    Problem::named(name).ok_or("no problem has this name; docs/reference/problems.md lists them")
}

/// A time such as `30m`, `2h` or `7d`, in milliseconds. A number without a unit is refused, as it could mean any.
pub(super) fn length_ms(text: &str) -> Result<i64, &'static str> {
    let days = text.strip_suffix('d').and_then(|days| days.parse::<i64>().ok());
    let ms = days
        .map(|days| days.saturating_mul(86_400_000))
        .or_else(|| duration_ms(text));
    ms.filter(|ms| *ms > 0 && text.ends_with(char::is_alphabetic))
        .ok_or("a time such as 30m, 2h or 7d is expected")
}

/// Adds the silence, in place of an earlier one for the same target.
pub(super) async fn add(admin: &Admin, target: &SilenceTarget, length_ms: i64) -> Result<(), Failure> {
    if target.subject.is_some() && matches!(target.problem.definition().scope, ProblemScope::Query(_)) {
        return Err(Failure::Message(format!(
            "only Prometheus finds {}, so it cannot be silenced for one subject\nleave out --subject",
            target.problem.name()
        )));
    }
    let added = Silence {
        problem: target.problem.name().to_owned(),
        subject: target.subject.clone(),
        until_ms: unix_ms().saturating_add(length_ms),
    };
    let mut outdated = stored(admin).await?;
    outdated.retain(|silence| *silence != added && (target.is_of(silence) || silence.until_ms <= unix_ms()));
    // Unlike setting the whole list, this keeps what others add at the same time.
    let change = ConfigChange::Append(SETTING, added.entry().into());
    admin
        .alter_configs(&ConfigResource::AllBrokers, &[change])
        .await
        .map_err(explain_refusal)?;
    subtract(admin, &outdated).await?;
    println!("{} is silenced until {}", target.in_words(), iso(added.until_ms));
    Ok(())
}

/// A controller of Klamm 0.6 does not know that the setting is a list, and has no error code of its own for that.
fn explain_refusal(error: Error) -> Failure {
    if error.to_string().contains("its type is not LIST") {
        return Failure::Message(
            "the active controller runs Klamm 0.6, which cannot store a silence\n\
             if KlammNoReplicaToSpare stops an upgrade, lower the topic's min.insync.replicas, or add a replica"
                .to_owned(),
        );
    }
    Failure::Cluster(error)
}

pub(super) async fn remove(admin: &Admin, target: &SilenceTarget) -> Result<(), Failure> {
    let mut silences = stored(admin).await?;
    // Without a subject, all silences of the problem end.
    silences.retain(|silence| {
        target.is_of(silence) || target.subject.is_none() && silence.problem == target.problem.name()
    });
    if silences.is_empty() {
        return Err(Failure::Message(format!(
            "{} has no silence\n`klamm config get --all-brokers {SILENCES}` lists them",
            target.in_words()
        )));
    }
    subtract(admin, &silences).await?;
    println!("the silence of {} has ended", target.in_words());
    Ok(())
}

async fn stored(admin: &Admin) -> Result<Vec<Silence>, Failure> {
    let entries = admin
        .configs(&ConfigResource::AllBrokers, Some(&[SETTING]), false)
        .await?;
    let values = entries.iter().filter_map(|entry| entry.value.as_deref());
    Ok(values.flat_map(Silence::all_in).collect())
}

async fn subtract(admin: &Admin, silences: &[Silence]) -> Result<(), Failure> {
    if !silences.is_empty() {
        let entries = Vec::from_iter(silences.iter().map(Silence::entry)).join(",");
        let change = ConfigChange::Subtract(SETTING, entries.into());
        admin
            .alter_configs(&ConfigResource::AllBrokers, &[change])
            .await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_length_needs_a_unit_and_lies_ahead() {
        assert_eq!(
            ["90s", "2h", "7d"].map(length_ms),
            [90_000, 7_200_000, 604_800_000].map(Ok)
        );
        assert!(
            ["5", "0s", "-1h", "soon"]
                .map(length_ms)
                .iter()
                .all(Result::is_err)
        );
    }
}
