//! `packaging/kubernetes/crds.yaml` has the schemas that the operator's table gives. `KLAMM_UPDATE=1` writes them.

use std::fmt::Write;

use klamm_operator::fields;
use klamm_operator::object::Kind;
use serde_json::Value;

const FILE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../packaging/kubernetes/crds.yaml"
);
const INDENT: usize = 12;

/// Writes a field as YAML: on one line, unless it has fields of its own.
fn write_field(text: &mut String, indent: usize, name: &str, value: &Value) {
    write!(text, "{:indent$}{name}:", "").unwrap();
    let (Some(fields), true) = (
        value.as_object(),
        name == "properties" || value.to_string().contains("\"properties\""),
    ) else {
        let line = value
            .to_string()
            .replace('"', "")
            .replace(':', ": ")
            .replace(',', ", ");
        return writeln!(text, " {line}").unwrap();
    };
    text.push('\n');
    let mut fields = Vec::from_iter(fields);
    fields.sort_by_key(|(name, _)| (*name == "properties" || *name == "items", *name));
    for (name, value) in fields {
        write_field(text, indent + 2, name, value);
    }
}

#[test]
fn the_crds_list_the_fields_that_the_operator_knows() {
    let file = std::fs::read_to_string(FILE).unwrap();
    let mut definitions = Vec::new();
    for text in file.split("---\n") {
        let definition: Value = serde_saphyr::from_str(text).unwrap();
        let is_named = |kind: &Kind| {
            definition["metadata"]["name"] == format!("{}.{}", kind.api().plural, kind.api().group)
        };
        let schema = fields::schema(Kind::WATCHED.into_iter().find(is_named).unwrap()).unwrap();
        let [start, end] =
            ["spec", "status"].map(|name| text.find(&format!("\n{:INDENT$}{name}:", "")).unwrap() + 1);
        let mut written = text[..start].to_owned();
        write_field(&mut written, INDENT, "spec", &schema);
        written.push_str(&text[end..]);
        let definition: Value = serde_saphyr::from_str(&written).unwrap();
        for version in definition["spec"]["versions"].as_array().unwrap() {
            assert_eq!(version["schema"]["openAPIV3Schema"]["properties"]["spec"], schema);
        }
        definitions.push(written);
    }
    assert_eq!(
        definitions.len(),
        Kind::WATCHED.iter().filter(|kind| kind.is_declared()).count()
    );
    match std::env::var_os("KLAMM_UPDATE") {
        Some(_) => std::fs::write(FILE, definitions.join("---\n")).unwrap(),
        None => assert!(
            file == definitions.join("---\n"),
            "crds.yaml is outdated: run this test with KLAMM_UPDATE=1"
        ),
    }
}
