//! Messages about the differences between a backup and the restored data.

use klamm_restore::Backup;

use super::arguments::Restore;

/// The last line of a dry run.
pub(crate) const DRY_RUN: &str = "Nothing was changed. To restore, run the command without --dry-run.";

/// An error message that names each lost object, and the user's options. `None` if nothing is lost, or the user accepts
/// the loss.
pub(crate) fn refusal(backup: &Backup, arguments: &Restore) -> Option<String> {
    let losses = backup.losses();
    (!losses.is_empty() && !arguments.skip_damaged).then(|| {
        let lines: String = losses.iter().map(|loss| format!("  {loss}\n")).collect();
        format!(
            "{lines}Add --skip-damaged to restore all other records. Or put the objects back, or choose another backup with \
             --backup or --at."
        )
    })
}

/// Names the partitions that the backup has only as an earlier one had them.
pub(crate) fn print_left_out(backup: &Backup) {
    for (topic, left) in backup.left_out() {
        let (partition, reason, transactions) =
            (left.partition, &left.reason, left.name_transactions(usize::MAX));
        println!(
            "Warning: {topic}-{partition} lacks its newest records. The backup left it out: {reason}{transactions}."
        );
    }
}

/// Names the records that are left out, and the connectors that are paused.
pub(crate) fn print_changes(backup: &Backup) {
    let losses = backup.losses();
    if !losses.is_empty() {
        println!(
            "These records are left out, and transactions that were open before them are aborted in that partition:"
        );
        losses.iter().for_each(|loss| println!("  {loss}"));
    }
    let mut paused = backup.paused_connectors().peekable();
    if paused.peek().is_some() {
        println!(
            "The connectors are paused, as they would write to the same systems as the old cluster's. If that cluster is gone, \
             resume them once this one runs:"
        );
        paused.for_each(|name| println!("  klamm connector resume {}", shell_quote(name)));
    }
}

/// Quotes a connector's name, which can be any text, so that the line can be pasted into a shell.
fn shell_quote(name: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    let end_of_options = if name.starts_with('-') { "-- " } else { "" };
    match name.chars().all(is_plain) {
        true => format!("{end_of_options}{name}"),
        false => format!("{end_of_options}'{}'", name.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_one_word_for_a_shell() {
        assert_eq!(shell_quote("to-postgres.1"), "to-postgres.1");
        assert_eq!(shell_quote("ann's $HOME"), r"'ann'\''s $HOME'");
        assert_eq!(shell_quote("-x"), "-- -x");
    }
}
