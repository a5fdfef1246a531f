//! `docs/reference/configuration.md` is generated from the table of settings, and checked in.

use std::fmt::Write;
use std::path::PathBuf;

use klamm_broker::config::setting::{Setting, Support, UpdateMode};
use klamm_broker::config::table;

const HEAD: &str = "# Settings

This page is generated from the broker's table of settings.

Names, types and defaults are Kafka's; where a default differs, [differences.md](differences.md) says so. Settings come
from a file in the format of Kafka's `server.properties` (`klamm FILE`), from `KAFKA_*` environment variables as in
Kafka's container image (`KAFKA_LOG_DIRS` is `log.dirs`) and from `--override NAME=VALUE`; the later of these wins.
`klamm settings` shows this page for the binary at hand.

Each setting is *supported*, *inert* (accepted, and the log says once that it changes nothing) or *refused* (a value other
than the default keeps the broker from starting). Settings for security or durability are never inert. An unknown name
causes a warning, or stops the start if it is about security. *Dynamic* settings can be changed while the broker runs.

Klamm keeps its own state in the *managed* settings. AlterConfigs, which replaces all settings of a topic or of the brokers, keeps a managed
setting unless the request names it.
";

#[test]
fn the_page_of_settings_is_what_the_table_says() {
    let page = page();
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/configuration.md");
    if std::env::var_os("KLAMM_UPDATE").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    let old = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        old == page,
        "docs/reference/configuration.md is out of date: KLAMM_UPDATE=1 cargo test -p klamm --test process configuration"
    );
}

fn page() -> String {
    let mut page = String::from(HEAD);
    for (title, settings) in table::BROKER.iter().chain(&[
        ("Of a topic", table::TOPIC),
        ("Of a group", table::GROUP),
        ("Of client metrics", table::CLIENT_METRICS),
    ]) {
        let visible = || settings.iter().filter(|setting| !setting.internal);
        write!(page, "\n## {title}\n").expect("a String takes it");
        let served = || visible().filter(|setting| setting.support == Support::Served);
        if served().next().is_some() {
            page.push_str("\n| setting | type and values | default | |\n|---|---|---|---|\n");
            for setting in served() {
                let dynamic = if setting.dynamic == UpdateMode::ReadOnly {
                    ""
                } else {
                    " *Dynamic.*"
                };
                let managed = if setting.is_managed { " *Managed.*" } else { "" };
                let (kind, values) = (setting.kind.name(), setting.allowed_words());
                let default = shown_default(setting);
                writeln!(
                    page,
                    "| `{}` | {kind}: {values} | {default} | {}{dynamic}{managed} |",
                    setting.name, setting.doc
                )
                .expect("a String takes it");
            }
        }
        let others = || visible().filter(|setting| setting.support != Support::Served);
        if others().next().is_some() {
            page.push_str("\n| not supported | default | | instead |\n|---|---|---|---|\n");
            for setting in others() {
                let instead = match setting.support {
                    Support::Inert(why) => format!("inert: {why}"),
                    Support::Refused(why) => format!("refused: {why}"),
                    Support::Served => String::new(),
                };
                let default = shown_default(setting);
                writeln!(
                    page,
                    "| `{}` | {default} | {} | {instead} |",
                    setting.name, setting.doc
                )
                .expect("a String takes it");
            }
        }
    }
    page
}

fn shown_default(setting: &Setting) -> String {
    match setting.default {
        None => "not set".to_owned(),
        Some("") => "empty".to_owned(),
        Some(default) => format!("`{default}`"),
    }
}
