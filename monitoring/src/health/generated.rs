//! Generates the alerts' file and the manual's list from the table, and tests that both are fresh.

use std::path::Path;

use super::problem::{Problem, ProblemArea, ProblemDefinition, ProblemScope, Threshold};

const UPDATE: &str = "KLAMM_UPDATE=1 cargo test -p klamm -p klamm-monitoring --lib generated";

fn meaning(definition: &ProblemDefinition) -> String {
    let threshold = match definition.threshold {
        Threshold::None => String::new(),
        Threshold::Percent(percent) => format!("{percent} %"),
        Threshold::Millis(millis) => format!("{millis} ms"),
        Threshold::Seconds(seconds @ ..120) => format!("{seconds} seconds"),
        Threshold::Seconds(seconds @ ..86_400) => format!("{} minutes", seconds / 60),
        Threshold::Seconds(seconds) => format!("{} days", seconds / 86_400),
    };
    assert_eq!(
        definition.meaning.contains("{}"),
        !threshold.is_empty(),
        "{}",
        definition.name
    );
    definition.meaning.replace("{}", &threshold)
}

fn alert(problem: Problem) -> String {
    let definition = problem.definition();
    let ProblemDefinition { name, advice, .. } = definition;
    let series = format!(r#"klamm_problem{{problem="{name}"}}"#);
    let query = match definition.scope {
        // A query that fails again after each restart runs for moments in between.
        _ if problem == Problem::QueryFailed => format!("last_over_time({series}[1m])"),
        ProblemScope::Node => series,
        ProblemScope::Cluster => format!("max by (job, subject) ({series})"),
        ProblemScope::Query(query) => {
            format!(
                r#"({query}) unless on (job) klamm_silence_end_timestamp_seconds{{problem="{name}",subject=""}}"#
            )
        }
    };
    let wait = match definition.alert_after_minutes {
        0 => String::new(),
        minutes => format!("        for: {minutes}m\n"),
    };
    let summary = format!(
        "{{{{ with $labels.instance }}}}{{{{ . }}}}: {{{{ end }}}}{{{{ with $labels.subject }}}}{{{{ . }}}}: {{{{ end }}}}{}",
        meaning(&definition)
    );
    let severity = definition.severity.name();
    format!(
        "\n      - alert: {name}\n        expr: {query}\n{wait}        labels: {{ severity: {severity} }}\n        annotations:\n          \
         summary: {summary:?}\n          advice: {advice:?}\n"
    )
}

fn row(problem: Problem) -> String {
    let definition = problem.definition();
    let remark = match (definition.scope, definition.area) {
        (ProblemScope::Query(_), _) => " Only its alert reports it.",
        (_, ProblemArea::Cluster) => " It fails `klamm cluster`.",
        (_, ProblemArea::Storage) => " It fails `klamm storage`.",
        (_, ProblemArea::Other) => "",
    };
    let wait = match definition.alert_after_minutes {
        0 => "at once".to_owned(),
        minutes => format!("after {minutes} min"),
    };
    format!(
        "| `{}` | {} | {wait} | {}{remark} | {} |\n",
        definition.name,
        definition.severity.name(),
        meaning(&definition),
        definition.advice
    )
}

/// Compares what follows the line that names [`UPDATE`].
fn check(path: &str, generated: &str) {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
    let old = std::fs::read_to_string(&file).unwrap();
    let mark = old.find(UPDATE).unwrap();
    let head = &old[..=mark + old[mark..].find('\n').unwrap()];
    let text = format!("{head}{generated}");
    if std::env::var_os("KLAMM_UPDATE").is_some() {
        std::fs::write(file, text).unwrap();
    } else {
        assert!(old == text, "{path} is out of date: {UPDATE}");
    }
}

#[test]
fn the_alerts_are_those_of_the_table() {
    let rules = String::from_iter(Problem::ALL.iter().copied().map(alert));
    check(
        "packaging/prometheus/alerts.yml",
        &format!("groups:\n  - name: klamm\n    rules:{rules}"),
    );
}

#[test]
fn the_page_of_problems_is_the_table() {
    let rows = String::from_iter(Problem::ALL.iter().copied().map(row));
    let table = format!("\n| problem | severity | alert | meaning | advice |\n|---|---|---|---|---|\n{rows}");
    check("docs/reference/problems.md", &table);
}
