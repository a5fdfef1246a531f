use super::super::parse;
use super::*;

fn check(original: &str, update: &str, lenient: bool) -> String {
    let [original, update] = [original, update].map(|text| parse(text, &[]).unwrap());
    let found = incompatibilities(&update, &original, lenient).unwrap();
    let kind = |found: &String| {
        let path = found.split('\'').nth(1).unwrap();
        format!("{} {path}", found.split('"').nth(1).unwrap())
    };
    found.iter().map(kind).collect::<Vec<_>>().join("; ")
}

#[test]
fn rules_of_confluent() {
    let open = r#"{"type":"object","properties":{"a":{"type":"string"}}}"#;
    let closed = r#"{"type":"object","properties":{"a":{"type":"string"}},"additionalProperties":false}"#;
    let with_b = |more: &str| {
        format!(
            r#"{{"type":"object","properties":{{"a":{{"type":"string"}},"b":{{"type":"integer"}}}}{more}}}"#
        )
    };
    let cases = [
        (
            open.to_owned(),
            with_b(""),
            "OPTIONAL_PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL #/properties/b",
        ),
        (with_b(""), open.to_owned(), ""),
        (closed.to_owned(), with_b(r#","additionalProperties":false"#), ""),
        (
            with_b(r#","additionalProperties":false"#),
            closed.to_owned(),
            "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL #/properties/b",
        ),
        (
            closed.to_owned(),
            with_b(r#","additionalProperties":false,"required":["b"]"#),
            "REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL #/properties/b",
        ),
        (
            open.to_owned(),
            closed.to_owned(),
            "ADDITIONAL_PROPERTIES_REMOVED #/additionalProperties",
        ),
        (
            r#"{"type":"integer"}"#.to_owned(),
            r#"{"type":"number"}"#.to_owned(),
            "",
        ),
        (
            r#"{"allOf":[{"type":"string"}]}"#.to_owned(),
            r#"{"allOf":[{"type":"string"},{"type":"string"}]}"#.to_owned(),
            "",
        ),
        (
            r#"{"type":"number"}"#.to_owned(),
            r#"{"type":"integer"}"#.to_owned(),
            "TYPE_NARROWED #/",
        ),
        (
            r#"{"type":"string"}"#.to_owned(),
            r#"{"type":"integer"}"#.to_owned(),
            "TYPE_CHANGED #/",
        ),
        (
            r#"{"type":"string"}"#.to_owned(),
            r#"{"type":["null","string"]}"#.to_owned(),
            "",
        ),
        (
            r#"{"type":["null","string"]}"#.to_owned(),
            r#"{"type":"string"}"#.to_owned(),
            "TYPE_CHANGED #/",
        ),
        (
            r#"{"type":"string","maxLength":5}"#.to_owned(),
            r#"{"type":"string","maxLength":3,"minLength":1}"#.to_owned(),
            "MAX_LENGTH_DECREASED #/maxLength; MIN_LENGTH_ADDED #/minLength",
        ),
        (
            r#"{"enum":[1,2]}"#.to_owned(),
            r#"{"enum":[2,1,3]}"#.to_owned(),
            "",
        ),
        (
            r#"{"enum":[1,2]}"#.to_owned(),
            r#"{"enum":[1]}"#.to_owned(),
            "ENUM_ARRAY_NARROWED #/enum",
        ),
        (
            r#"{"oneOf":[{"type":"string"},{"type":"integer"}]}"#.to_owned(),
            r#"{"oneOf":[{"type":"number"},{"type":"null"},{"type":"string"}]}"#.to_owned(),
            "",
        ),
        (
            r#"{"oneOf":[{"type":"string"},{"type":"integer"}]}"#.to_owned(),
            r#"{"oneOf":[{"type":"string"},{"type":"null"}]}"#.to_owned(),
            "COMBINED_TYPE_SUBSCHEMAS_CHANGED #/",
        ),
    ];
    for (original, update, expected) in cases {
        assert_eq!(
            check(&original, &update, false),
            expected,
            "{original} -> {update}"
        );
    }
    assert_eq!(check(open, &with_b(""), true), "");
}

#[test]
fn a_change_deep_in_a_schema_that_holds_itself_is_found_everywhere() {
    let tree = |leaf: &str| {
        format!(
            r##"{{"$ref":"#/definitions/t","definitions":{{"t":{{"type":"object","additionalProperties":false,
                "properties":{{"next":{{"$ref":"#/definitions/t"}},"v":{{"type":"{leaf}"}}}}}}}}}}"##
        )
    };
    assert_eq!(check(&tree("integer"), &tree("number"), false), "");
    assert!(check(&tree("number"), &tree("integer"), false).contains("TYPE_NARROWED #/properties/v"));
}

#[test]
fn small_schemas_that_need_much_comparing_are_refused_at_once() {
    let definitions = |inner: &str, levels: usize, wrap: &dyn Fn(String) -> String| {
        let mut all = vec![format!(r#""a0":{inner}"#)];
        for level in 1..=levels {
            let below = format!(r##"{{"$ref":"#/definitions/a{}"}}"##, level - 1);
            all.push(format!(r#""a{level}":{}"#, wrap(below)));
        }
        format!(
            r##"{{"definitions":{{{}}},"$ref":"#/definitions/a{levels}"}}"##,
            all.join(",")
        )
    };
    // Each level has the one below twice.
    let nots = |most: u8| {
        definitions(
            &format!(r#"{{"type":"string","maxLength":{most}}}"#),
            60,
            &|below| format!(r#"{{"properties":{{"a":{{"not":{below}}},"b":{{"not":{below}}}}}}}"#),
        )
    };
    let parsed = |text: &str| parse(text, &[]).unwrap();
    assert!(incompatibilities(&parsed(&nots(5)), &parsed(&nots(6)), false).is_ok());
    // All parts fit each other.
    let alike = (0..20_000).map(|n| format!(r##"{{"$ref":"#/definitions/a0","title":"{n}"}}"##));
    let alike = alike.collect::<Vec<_>>().join(",");
    let parts = definitions("{}", 1, &|_| format!(r#"{{"oneOf":[{alike}]}}"#));
    let names = |of: char| {
        let names = (0..5000).map(|n| format!(r#""{of}{n}":true"#));
        names.collect::<Vec<_>>().join(",")
    };
    let patterns = |of| {
        format!(
            r#"{{"properties":{{{}}},"patternProperties":{{{}}}}}"#,
            names(of),
            names('^')
        )
    };
    for (original, update) in [(parts.clone(), parts), (patterns('a'), patterns('b'))] {
        let found = incompatibilities(&parsed(&update), &parsed(&original), false);
        assert_eq!(found, Err("there is too much to compare".to_owned()));
    }
}

#[test]
fn long_names_do_not_multiply_with_what_is_below_them() {
    let schema = |most: u8| {
        let names = (0..1000).map(|n| format!(r#""p{n}":{{"type":"string","maxLength":{most}}}"#));
        let mut schema = format!(r#"{{"properties":{{{}}}}}"#, names.collect::<Vec<_>>().join(","));
        for _ in 0..10 {
            schema = format!(r#"{{"properties":{{"{}":{schema}}}}}"#, "n".repeat(50_000));
        }
        parse(&schema, &[]).unwrap()
    };
    let found = incompatibilities(&schema(5), &schema(6), false).unwrap();
    assert!((1..=10).contains(&found.len()), "{}", found.len());
}
