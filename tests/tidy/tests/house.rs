//! The source tree follows the rules, and each rule finds an example of a violation.

use klamm_tidy::{
    ORDER, Source, broken_tables, circles, imports, leftovers, links, long_files, names, order, page_paths,
    retired_names, root, sources,
};

fn tree() -> Vec<Source> {
    sources(&root()).expect("the tree can be read")
}

fn one(path: &str, text: &str) -> Vec<Source> {
    vec![Source {
        path: path.into(),
        text: text.into(),
    }]
}

#[track_caller]
fn none(complaints: Vec<String>) {
    assert!(complaints.is_empty(), "\n{}\n", complaints.join("\n"));
}

#[test]
fn the_tree_was_found() {
    let paths: Vec<String> = tree().into_iter().map(|source| source.path).collect();
    for path in ["Cargo.toml", "broker/src/lib.rs", "tests/tidy/src/lib.rs"] {
        assert!(
            paths.iter().any(|found| found == path),
            "{path} is missing from the walk"
        );
    }
}

#[test]
fn what_the_readme_s_tour_makes_is_no_source() {
    let root = tempfile::tempdir().expect("a temporary directory");
    for folder in ["try", "src"] {
        std::fs::create_dir(root.path().join(folder)).expect("a folder can be made");
        std::fs::write(root.path().join(folder).join("a.txt"), "a").expect("a file can be written");
    }
    std::fs::write(root.path().join(".gitignore"), "/try/\n*.pyc\n").expect("a file can be written");
    let found = sources(root.path()).expect("the tree can be read");
    let paths: Vec<String> = found.into_iter().map(|source| source.path).collect();
    assert_eq!(paths, [".gitignore", "src/a.txt"]);
}

#[test]
fn crates_import_only_what_they_may() {
    none(imports(&tree()));
    let caught = |path, text| imports(&one(path, text)).len();
    assert_eq!(
        caught(
            "storage/Cargo.toml",
            "[dependencies]\nklamm-broker.workspace = true\n"
        ),
        1
    );
    assert_eq!(
        caught(
            "storage/Cargo.toml",
            "[dev-dependencies]\nklamm-broker.workspace = true\n"
        ),
        0
    );
    assert_eq!(
        caught("protocol/Cargo.toml", "[dependencies]\ntokio = \"1\"\n"),
        1
    );
    assert_eq!(
        caught("storage/src/log.rs", "use klamm_protocol::messages::fetch;\n"),
        1
    );
    let on_the_broker = "[dependencies]\nklamm-broker.workspace = true\n";
    assert_eq!(caught("platform/sql/Cargo.toml", on_the_broker), 1);
    assert_eq!(caught("tools/cli/Cargo.toml", on_the_broker), 1);
    assert_eq!(
        caught("platform/unknown/Cargo.toml", ""),
        1,
        "a crate without a rule"
    );
    assert_eq!(
        caught("broker/src/control_plane.rs", "use tokio::sync::Notify;\n"),
        1
    );
    assert_eq!(
        caught("broker/src/server/mod.rs", "use tokio::net::TcpStream;\n"),
        0
    );
    assert_eq!(
        caught(
            "broker/src/control_plane.rs",
            "// tokio::spawn is for the shell\n"
        ),
        0
    );
}

#[test]
fn the_brokers_modules_use_only_those_below_them() {
    none(order(&tree()));
    let caught = |path, text| order(&one(path, text)).len();
    assert_eq!(
        caught("broker/src/api/fetch/mod.rs", "use crate::replica::Replicas;\n"),
        0
    );
    assert_eq!(
        caught("broker/src/replica/append.rs", "use crate::api::next::Next;\n"),
        1
    );
    assert_eq!(
        caught(
            "broker/src/replica/append.rs",
            "use crate::{IoQueueId, control_plane::ControlPlane};\n"
        ),
        1
    );
    assert_eq!(
        caught("broker/src/cellar.rs", ""),
        1,
        "a module that the order lacks"
    );
    let mut reexported = one(
        "broker/src/lib.rs",
        "pub use control_plane::startup::StartError;\n",
    );
    reexported.extend(one("broker/src/job/mod.rs", "use crate::StartError;\n"));
    assert_eq!(order(&reexported).len(), 1, "also by another name");
}

#[test]
fn files_use_each_other_in_no_circle() {
    none(circles(&tree()));
    let file = |path: &str, text: &str| Source {
        path: path.into(),
        text: text.into(),
    };
    let pair = [
        file("a/src/lib.rs", "mod b;\nuse b::B;\n"),
        file("a/src/b.rs", "use crate::A;\n"),
    ];
    assert_eq!(circles(&pair).len(), 0, "a module and its child know each other");
    let three = [
        file("a/src/lib.rs", ""),
        file("a/src/b/mod.rs", "use super::{\n    c::C,\n    d,\n};\n"),
        file("a/src/c.rs", "pub use crate::d::D;\n"),
        file("a/src/d.rs", "pub(crate) use super::b;\n"),
    ];
    assert_eq!(circles(&three).len(), 3);
    let passed_on = [
        file("a/src/lib.rs", "pub use b::B;\nuse c::C;\n"),
        file("a/src/b.rs", ""),
        file("a/src/c.rs", "use crate::B;\nuse crate::d::D;\n"),
        file("a/src/d.rs", "use crate::B;\n"),
    ];
    assert_eq!(
        circles(&passed_on).len(),
        0,
        "a name belongs to the file that it is from"
    );
    let without_imports = [
        file("a/src/lib.rs", "mod b;\nfn a() {\n    b::b();\n}\n"),
        file("a/src/b.rs", "pub(in crate::b) fn b() {\n    super::c::c();\n}\n"),
        file("a/src/c.rs", "fn c() {\n    crate::a();\n}\n"),
    ];
    assert_eq!(circles(&without_imports).len(), 3, "also without an import");
    let modules = [
        file("a/src/lib.rs", ""),
        file("a/src/b.rs", "use crate::c::{self, C};\n"),
        file("a/src/c.rs", "use crate::d::{self, D};\n"),
        file("a/src/d.rs", "use crate::b as other;\n"),
    ];
    assert_eq!(circles(&modules).len(), 3, "also by a module's name");
}

/// ARCHITECTURE.md lists all modules in the right order.
#[test]
fn the_architecture_page_lists_every_module_of_the_broker() {
    let told = std::fs::read_to_string(root().join("ARCHITECTURE.md")).expect("it is there");
    let modules = told
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    let modules: Vec<&str> = modules.map(|module| module.trim_end_matches('/')).collect();
    let missing: Vec<_> = ORDER.iter().filter(|module| !modules.contains(module)).collect();
    assert!(missing.is_empty(), "{missing:?} have no line");
}

/// Cargo builds only `main.rs` there, so the tests of a file that it does not name would never run.
#[test]
fn every_test_of_the_binary_is_in_its_executable() {
    let tree = tree();
    let main = std::fs::read_to_string(root().join("klamm/tests/main.rs")).expect("it is there");
    let modules = tree
        .iter()
        .filter_map(|source| source.path.strip_prefix("klamm/tests/")?.strip_suffix(".rs"));
    for module in modules.filter(|module| *module != "main" && !module.contains('/')) {
        assert!(
            main.contains(&format!("mod {module};")),
            "klamm/tests/main.rs lacks {module}"
        );
    }
}

#[test]
fn nothing_is_left_behind() {
    none(leftovers(&tree()));
    let put_off = concat!("fn later() { to", "do!() }");
    let machine = concat!("see /wo", "rk/somewhere");
    assert_eq!(leftovers(&one("a/b.rs", put_off)).len(), 1);
    let waits = concat!("thread::", "sleep(interval);");
    assert_eq!(leftovers(&one("tests/b.rs", waits)).len(), 1);
    assert_eq!(leftovers(&one("benches/b.rs", waits)).len(), 0);
    assert_eq!(
        leftovers(&one("a.md", machine)),
        [concat!("a.md:1: has \"/wo", "rk/\"")]
    );
}

#[test]
fn names_say_something() {
    none(names(&tree()));
    assert_eq!(names(&one("broker/src/utils.rs", "")).len(), 1);
    assert_eq!(names(&one("broker/src/common/mod.rs", "")).len(), 1);
}

#[test]
fn links_of_documents_lead_somewhere() {
    none(links(&root(), &tree()));
    let text = "[here](Cargo.toml) [gone](gone.md#part) [out](https://example.org/x)";
    assert_eq!(
        links(&root(), &one("README.md", text)),
        ["README.md:1: gone.md is not there"]
    );
}

/// A tree with one page, and the page's path. It is written in pieces, so that the rule does not find this file.
fn manual() -> (tempfile::TempDir, &'static str) {
    let (root, page) = (
        tempfile::tempdir().expect("a temporary directory"),
        concat!("do", "cs/a.md"),
    );
    let text = "# 1. The `log`, again\r\n## Twice\n## Twice\n```sh\n# comment\n```\n";
    std::fs::create_dir(root.path().join("docs")).expect("a folder can be made");
    std::fs::write(root.path().join(page), text).expect("a file can be written");
    (root, page)
}

#[test]
fn anchors_lead_to_headings() {
    let (root, page) = manual();
    let caught = |text: &str| links(root.path(), &one("README.md", text));
    for anchor in ["1-the-log-again", "twice", "twice-1"] {
        none(caught(&format!("[a]({page}#{anchor})")));
    }
    for anchor in ["comment", "twice-2", "Twice"] {
        assert_eq!(
            caught(&format!("[a]({page}#{anchor})")),
            [format!("README.md:1: {page} has no heading #{anchor}")]
        );
    }
    assert_eq!(
        caught("# Here\n[a](#here) [b](#there)\n```\nf[0](x)\n```"),
        ["README.md:2: README.md has no heading #there"]
    );
}

#[test]
fn pages_that_code_and_messages_name_exist() {
    none(page_paths(&root(), &tree()));
    let (root, page) = manual();
    let gone = page.replace("a.md", "gone.md");
    let caught = |text: String| page_paths(root.path(), &one("a.js", &text));
    none(caught(format!(
        "See {page}. Or ({page}#twice), https://example.org/{gone}"
    )));
    for text in [format!("t`See {gone}.`"), format!("(../../{gone})")] {
        assert_eq!(caught(text), [format!("a.js:1: {gone} is not there")]);
    }
    assert_eq!(caught(format!("advice: {page}#gone")).len(), 1);
}

/// Only a list, for deciding whether each file still has a single purpose.
#[test]
fn long_files_are_told() {
    let tree = tree();
    for (lines, path) in long_files(&tree, 800) {
        println!("{lines} lines: {path}");
    }
    let long = "\n".repeat(801);
    assert_eq!(long_files(&one("a.rs", &long), 800), [(801, "a.rs")]);
}

#[test]
fn no_type_has_a_retired_name() {
    none(retired_names(&tree()));
    let caught = |text| retired_names(&one("broker/src/a.rs", text)).len();
    assert_eq!(caught("pub(in crate::a) struct Errand<T>(T);\n"), 1);
    assert_eq!(caught("type Place = (Str, i32);\n    enum Said {}\n"), 2);
    assert_eq!(caught("pub struct PlacementPolicy;\n"), 0);
}

#[test]
fn tables_render() {
    none(broken_tables(&tree()));
    let caught = |text| broken_tables(&one("a.md", text)).len();
    assert_eq!(
        caught("| a | b |\r\n|---|:-:|\r\n| `x \\| y` | |\r\n\r\n```\n| a\n```\n"),
        0
    );
    for text in [
        "| a | b |\n|---|---|---|\n",
        "| a |\n|---|\n| `x | y` |\n",
        "| a |\n|---|\n\n| b |\n",
        "| a |\n|---|\ntext\n",
    ] {
        assert_eq!(caught(text), 1, "{text}");
    }
}
