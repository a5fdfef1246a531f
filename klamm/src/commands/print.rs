//! Commands that need no cluster: settings, completions for shells, and manual pages.

use std::io::{self, Write};
use std::path::Path;

use klamm_broker::config::setting::{Setting, Support, UpdateMode};
use klamm_broker::config::table;

/// Prints a script that completes command lines.
pub(crate) fn completions(shell: clap_complete::Shell, command: &mut clap::Command) -> Result<(), String> {
    let mut script = Vec::new();
    clap_complete::generate(shell, command, "klamm", &mut script);
    ended(io::stdout().lock().write_all(&script))
}

/// Writes `klamm.1`, and a page for each command.
pub(crate) fn man_pages(command: clap::Command, directory: &Path) -> Result<(), String> {
    let written =
        std::fs::create_dir_all(directory).and_then(|()| clap_mangen::generate_to(command, directory));
    written.map_err(|error| format!("cannot write to {}: {error}", directory.display()))
}

/// Prints the settings whose names contain `part`.
///
/// # Errors
/// If there is none, or standard output fails.
pub(crate) fn settings(part: &str, topic: bool) -> Result<(), String> {
    let mut out = io::stdout().lock();
    let sections = if topic {
        &[("Topics", table::TOPIC)]
    } else {
        table::BROKER
    };
    let is_chosen = |setting: &&Setting| !setting.internal && setting.name.contains(part);
    if !sections
        .iter()
        .any(|(_, settings)| settings.iter().any(|setting| is_chosen(&setting)))
    {
        let (whose, other) = match topic {
            true => ("a topic's", "without --topic, broker settings are searched"),
            false => ("the broker's", "--topic searches topic settings"),
        };
        return Err(format!(
            "{part:?} is in the name of none of {whose} settings; {other}"
        ));
    }
    let mut print = || -> io::Result<()> {
        for (title, settings) in sections {
            let mut chosen = settings.iter().filter(is_chosen).peekable();
            if chosen.peek().is_some() {
                writeln!(out, "{title}\n")?;
            }
            for setting in chosen {
                print_setting(&mut out, setting)?;
            }
        }
        Ok(())
    };
    ended(print())
}

fn print_setting(out: &mut impl Write, setting: &Setting) -> io::Result<()> {
    let default = match setting.default {
        None => "not set".to_owned(),
        Some("") => "empty".to_owned(),
        Some(default) => default.to_owned(),
    };
    writeln!(out, "  {}", setting.name)?;
    writeln!(out, "      {}", setting.doc)?;
    writeln!(
        out,
        "      {}; {}; default: {default}",
        setting.kind.name(),
        setting.allowed_words()
    )?;
    if setting.dynamic != UpdateMode::ReadOnly {
        writeln!(out, "      can be changed while the broker runs")?;
    }
    match setting.support {
        Support::Served => {}
        Support::Inert(why) => writeln!(out, "      changes nothing: {why}")?,
        Support::Refused(why) => writeln!(out, "      refused: {why}")?,
    }
    writeln!(out)
}

/// If the reader closes the pipe (`klamm settings | head`), that is not an error.
fn ended(result: io::Result<()>) -> Result<(), String> {
    match result {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(format!("cannot write: {error}")),
        _ => Ok(()),
    }
}
