//! [`Findings`]: what a switch or a restore would not bring, and the option `--accept-missing` that lets it go on.

use std::collections::BTreeSet;
use std::fmt;

use clap::ValueEnum;

/// A value of `--accept-missing`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
#[expect(
    missing_docs,
    reason = "clap would print a comment for each value, and the names say all"
)]
pub enum MissingKind {
    Topics,
    Replicas,
    Groups,
    Schemas,
    Acls,
    Quotas,
    Users,
    Settings,
    Tables,
}

impl MissingKind {
    /// The `value_parser` of a command that can accept only these kinds. Its option also needs `ignore_case`.
    pub fn parser(
        kinds: &[MissingKind],
    ) -> impl clap::builder::TypedValueParser<Value = MissingKind> + use<> {
        use clap::builder::{PossibleValuesParser, TypedValueParser};
        PossibleValuesParser::new(kinds.iter().filter_map(ValueEnum::to_possible_value))
            .try_map(|name| MissingKind::from_str(&name, true))
    }
}

impl fmt::Display for MissingKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_possible_value()
            .map_or(Ok(()), |value| f.write_str(value.get_name()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    Error,
    Missing,
    Note,
}

/// The results of a command's checks. It collects all of them before its first change.
#[derive(Debug, Default)]
pub struct Findings(BTreeSet<(Severity, MissingKind, String)>);

impl Findings {
    /// Adds what no option accepts. Each text says what to do.
    pub fn errors(&mut self, kind: MissingKind, texts: impl IntoIterator<Item = String>) {
        self.add(Severity::Error, kind, texts);
    }

    /// Adds what is missing or unseen, and stops the command unless the user accepts its kind.
    pub fn missing(&mut self, kind: MissingKind, texts: impl IntoIterator<Item = String>) {
        self.add(Severity::Missing, kind, texts);
    }

    /// Adds what the user only has to know.
    pub fn notes(&mut self, kind: MissingKind, texts: impl IntoIterator<Item = String>) {
        self.add(Severity::Note, kind, texts);
    }

    fn add(&mut self, severity: Severity, kind: MissingKind, texts: impl IntoIterator<Item = String>) {
        self.0
            .extend(texts.into_iter().map(|text| (severity, kind, text)));
    }

    /// Whether there is a finding that no option accepts.
    pub fn has_errors(&self) -> bool {
        self.0.iter().any(|(severity, ..)| *severity == Severity::Error)
    }

    /// A line for each finding.
    pub fn lines(&self, accepted: &[MissingKind]) -> impl Iterator<Item = String> {
        self.0.iter().map(move |(severity, kind, text)| match severity {
            Severity::Note => format!("note: {text}"),
            Severity::Missing if accepted.contains(kind) => format!("{kind} (accepted): {text}"),
            _ => format!("{kind}: {text}"),
        })
    }

    /// What the user has to do first; `None` if nothing stops the command.
    pub fn refusal(&self, accepted: &[MissingKind]) -> Option<String> {
        let kinds_of = |wanted: Severity| {
            let found = self.0.iter().filter(|(severity, ..)| *severity == wanted);
            BTreeSet::from_iter(found.map(|(_, kind, _)| *kind))
        };
        let names = |kinds: &BTreeSet<MissingKind>, separator: &str| {
            Vec::from_iter(kinds.iter().map(MissingKind::to_string)).join(separator)
        };
        let errors = kinds_of(Severity::Error);
        let missing = kinds_of(Severity::Missing);
        if !errors.is_empty() {
            return Some(format!(
                "first correct what is listed above about {}",
                names(&errors, " and ")
            ));
        }
        missing.iter().any(|kind| !accepted.contains(kind)).then(|| {
            format!(
                "correct what is listed above, or go on without it: --accept-missing {}",
                names(&missing, ",")
            )
        })
    }

    /// Prints all findings.
    ///
    /// # Errors
    /// If one of them stops the command.
    pub fn check(&self, accepted: &[MissingKind]) -> Result<(), String> {
        self.lines(accepted).for_each(|line| eprintln!("klamm: {line}"));
        match self.refusal(accepted) {
            Some(advice) => Err(format!("nothing was changed: {advice}")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::MissingKind::{Acls, Groups, Settings};
    use super::*;

    #[test]
    fn each_kind_is_accepted_by_its_own_name_and_an_error_by_none() {
        let mut findings = Findings::default();
        findings.notes(Settings, ["a".to_owned()]);
        assert_eq!(findings.refusal(&[]), None);
        findings.missing(Acls, ["b".to_owned()]);
        findings.missing(Groups, ["c".to_owned()]);
        let refusal = findings.check(&[Acls]).unwrap_err();
        assert!(refusal.ends_with("--accept-missing groups,acls"), "{refusal}");
        assert_eq!(
            Vec::from_iter(findings.lines(&[Acls])),
            ["groups: c", "acls (accepted): b", "note: a"]
        );
        assert_eq!(findings.refusal(&[Acls, Groups]), None);
        findings.errors(Groups, ["d".to_owned()]);
        assert!(
            findings
                .refusal(&[Acls, Groups])
                .is_some_and(|text| !text.contains("--accept"))
        );
    }
}
