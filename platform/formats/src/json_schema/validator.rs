//! Validates values against a JSON Schema with the library `boon`, at a bounded cost.
//!
//! The library has no limit on time, and a few references can make a schema apply 2^n times to one value. So it gets a flat
//! copy, in which each subschema is an entry of `definitions` and all references are resolved. A walk over the same copy
//! first counts the steps that a value may take. The copy names no other document, so nothing is ever loaded.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use boon::{Compiler, Draft, SchemaIndex, Schemas, SchemeUrlLoader};
use serde_json::{Map, Value, json};

use super::flat_copy::{SchemaFlattener, SubschemaCost, Target, URL, reference};
use super::long_numbers::LongNumbers;
use super::own_checks::{CheckedSchemas, OwnCheck, first_cause, format_of};
use crate::ValueError;
use crate::meter::{charge_bytes, charge_json_tree};

/// The library's memory beside the value: the errors of the branches that it tries.
const SCRATCH_BYTES: usize = 8 << 10;

/// The steps that a value may take: some for any value, more for each of its bytes, and a limit.
const STEPS_BASE: usize = 20_000;
const STEPS_PER_BYTE: usize = 16;
const STEPS_MAX: usize = 4_000_000;

/// How many steps of a search with one of Java's patterns count as one step.
const SEARCH_STEPS_PER_STEP: usize = 100;

/// A costlier value is refused without details, since the library keeps an error for each step that fails.
const EXPLAINED_STEPS_MAX: usize = 50_000;

/// How many subschemas may apply within each other. Each takes stack.
const DEPTH_MAX: usize = 200;

/// The time to compile a schema grows with the square of its subschemas.
const SUBSCHEMAS_MAX: usize = 4_000;

/// A schema that is compiled when the first value is validated: most users of a schema only read.
pub(crate) struct LazyValidator {
    /// Names and texts, the schema itself first.
    texts: Vec<(String, String)>,
    compiled: OnceLock<Result<CompiledSchema, String>>,
    has_warned: AtomicBool,
}

impl fmt::Debug for LazyValidator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LazyValidator").finish_non_exhaustive()
    }
}

impl LazyValidator {
    pub(crate) fn new(text: &str, references: &[(&str, &str)]) -> LazyValidator {
        let all = std::iter::once(("", text)).chain(references.iter().copied());
        LazyValidator {
            texts: all
                .map(|(name, text)| (name.to_owned(), text.to_owned()))
                .collect(),
            compiled: OnceLock::new(),
            has_warned: AtomicBool::new(false),
        }
    }

    fn compiled(&self) -> &Result<CompiledSchema, String> {
        self.compiled.get_or_init(|| CompiledSchema::new(&self.texts))
    }

    pub(crate) fn is_usable(&self) -> bool {
        self.compiled().is_ok()
    }

    /// Why the schema is not usable, or which constraint is left out; only at the first call.
    pub(crate) fn take_warning(&self) -> Option<&str> {
        let warning = match self.compiled() {
            Ok(schema) => schema.skipped.as_deref()?,
            Err(problem) => problem.as_str(),
        };
        (!self.has_warned.swap(true, Ordering::Relaxed)).then_some(warning)
    }

    pub(crate) fn validate(&self, text: &str) -> Result<(), ValueError> {
        match self.compiled() {
            Ok(schema) => schema.validate(text),
            Err(problem) => Err(format!("no value can be validated with this schema: {problem:.500}").into()),
        }
    }
}

struct CompiledSchema {
    checked: Arc<CheckedSchemas>,
    root: SchemaIndex,
    /// The root within a double negation, for which the library stops at the first error.
    quick: SchemaIndex,
    costs: Vec<SubschemaCost>,
    /// The warning about a constraint that is left out.
    skipped: Option<String>,
}

impl CompiledSchema {
    fn new(texts: &[(String, String)]) -> Result<CompiledSchema, String> {
        let mut documents: Vec<(&str, Value)> = Vec::new();
        for (name, text) in texts {
            documents.push((
                name,
                serde_json::from_str(text).map_err(|error| error.to_string())?,
            ));
        }
        // Confluent's default is draft 7.
        let declared = documents[0].1["$schema"].as_str().and_then(Draft::from_url);
        let draft = declared.unwrap_or(Draft::V7);
        let mut flattener = SchemaFlattener::new(&documents, draft);
        for ((_, document), (_, text)) in documents.iter().zip(texts) {
            flattener.long_numbers.add(document, text);
        }
        flattener.index_of(0, &documents[0].1);
        let (mut definitions, mut costs) = (Map::new(), Vec::new());
        while let Some(&(scope, subschema)) = flattener.found.get(costs.len()) {
            if flattener.found.len() > SUBSCHEMAS_MAX {
                return Err(format!("it has more than {SUBSCHEMAS_MAX} subschemas"));
            }
            let (copy, cost) = flattener.copy(scope, subschema)?;
            definitions.insert(costs.len().to_string(), copy);
            costs.push(cost);
        }
        // With these keywords, a subschema that accepts more can make the schema accept less.
        let is_negating = |copy: &Value| {
            ["not", "oneOf", "if", "maxContains"]
                .iter()
                .any(|keyword| copy.get(keyword).is_some())
        };
        let skipped = match flattener.skipped {
            Some(problem) if definitions.values().any(is_negating) => return Err(problem),
            skipped => skipped,
        };
        let checks = flattener.checks;
        let mut applied = Vec::new();
        for check in &checks {
            if let OwnCheck::Members {
                patterns, additional, ..
            } = check
            {
                applied.extend(patterns.iter().map(|(_, index)| *index).chain(*additional));
            }
        }
        // The library does not learn which members such a check has evaluated.
        let has_unevaluated = |copy: &Value| copy.get("unevaluatedProperties").is_some();
        if !applied.is_empty() && definitions.values().any(has_unevaluated) {
            return Err(
                "unevaluatedProperties is not supported beside patternProperties with look-around".to_owned(),
            );
        }
        let (mut compiler, mut schemas) = (Compiler::new(), Schemas::new());
        compiler.enable_format_assertions();
        (0..checks.len()).for_each(|index| compiler.register_format(format_of(index)));
        compiler.use_loader(Box::new(SchemeUrlLoader::new()));
        compiler.set_default_draft(draft);
        let flat = json!({ "not": { "not": reference(0) }, "definitions": definitions });
        compiler
            .add_resource(URL, flat)
            .map_err(|error| error.to_string())?;
        let mut compile = |url: &str| {
            compiler
                .compile(url, &mut schemas)
                .map_err(|error| format!("{error:#}"))
        };
        let definition = |index: usize| format!("{URL}#/definitions/{index}");
        let (quick, root) = (compile(URL)?, compile(&definition(0))?);
        let applied = applied
            .into_iter()
            .map(|index| Ok((index, compile(&definition(index))?)));
        let applied = applied.collect::<Result<_, String>>()?;
        Ok(CompiledSchema {
            checked: Arc::new(CheckedSchemas {
                schemas,
                checks,
                applied,
            }),
            root,
            quick,
            costs,
            skipped,
        })
    }

    fn validate(&self, text: &str) -> Result<(), ValueError> {
        charge_json_tree(text.as_bytes())?;
        charge_bytes(SCRATCH_BYTES)?;
        let value: Value = serde_json::from_str(text).map_err(|error| error.to_string())?;
        let allowed = STEPS_MAX.min(STEPS_BASE + STEPS_PER_BYTE * text.len());
        let mut left = allowed;
        self.count_steps(0, &value, 0, &mut left).ok_or_else(|| {
            format!(
                "validating it takes more than {allowed} steps, or {DEPTH_MAX} subschemas within each other"
            )
        })?;
        let (schemas, search_steps) = (&self.checked.schemas, SEARCH_STEPS_PER_STEP * allowed);
        let mut long_numbers = LongNumbers::default();
        if (self.checked.checks.iter()).any(|check| matches!(check, OwnCheck::Number(_))) {
            long_numbers.add(&value, text);
        }
        let is_valid = self.checked.run(search_steps, &long_numbers, || {
            schemas.validate(&value, self.quick).is_ok()
        });
        if is_valid.ok_or_else(|| format!("matching its patterns takes more than {allowed} steps"))? {
            return Ok(());
        }
        let is_cheap = allowed - left <= EXPLAINED_STEPS_MAX;
        let explain = || Some(first_cause(&schemas.validate(&value, self.root).err()?));
        let cause = is_cheap.then(|| self.checked.run(search_steps, &long_numbers, explain).flatten());
        Err(cause.flatten().unwrap_or_else(|| "it is not valid".into()))
    }

    /// Subtracts the most steps that a subschema can take for a value; `None` if there are not enough.
    fn count_steps(&self, index: usize, value: &Value, depth: usize, left: &mut usize) -> Option<()> {
        let cost = self.costs.get(index).filter(|_| depth < DEPTH_MAX)?;
        let length = match value {
            Value::String(text) => text.len() / 16,
            Value::Array(items) => items.len(),
            Value::Object(members) => members.keys().map(|name| 1 + name.len() / 16).sum(),
            _ => 0,
        };
        *left = left.checked_sub(cost.steps + cost.children.len() + cost.scans * length)?;
        let mut apply =
            |child: usize, value: &Value| self.count_steps(child, value, depth + 1 + cost.extra_depth, left);
        for (name, member) in value
            .as_object()
            .filter(|_| !cost.properties.is_empty())
            .into_iter()
            .flatten()
        {
            cost.properties
                .get(name)
                .map_or(Some(()), |child| apply(*child, member))?;
        }
        for &(target, child) in &cost.children {
            match (target, value) {
                (Target::SameValue, _) => apply(child, value)?,
                (Target::Items, Value::Array(items)) => {
                    items.iter().try_for_each(|item| apply(child, item))?
                }
                (Target::Members, Value::Object(members)) => {
                    members.values().try_for_each(|member| apply(child, member))?;
                }
                (Target::MemberNames, Value::Object(members)) => {
                    members
                        .keys()
                        .try_for_each(|name| apply(child, &name.as_str().into()))?;
                }
                _ => {}
            }
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json_schema::own_checks::OWN_CHECKS_MAX;

    fn check(schema: &Value, value: &str) -> Result<(), String> {
        let references = [(
            "money.json",
            r#"{"definitions":{"cents":{"type":"integer","minimum":0}}}"#,
        )];
        Ok(LazyValidator::new(&schema.to_string(), &references).validate(value)?)
    }

    #[test]
    fn every_keyword_is_checked_in_every_draft_and_an_error_names_the_value() {
        for draft in [
            "draft-04/schema#",
            "draft-07/schema#",
            "draft/2019-09/schema",
            "draft/2020-12/schema",
        ] {
            let schema = json!({
                "$schema": format!("http://json-schema.org/{draft}"), "additionalProperties": false, "required": ["sku"],
                "properties": {
                    "sku": { "pattern": "^\\w{3}$" }, "state": { "enum": ["open"] }, "tag": { "$ref": "#short" },
                    "price": { "$ref": "money.json#/definitions/cents" }, "parts": { "items": { "$ref": "#" } },
                    "note": { "oneOf": [{ "type": "null" }, { "type": "string" }] },
                },
                "definitions": { "short": { "$id": "#short", "maxLength": 2 } },
            });
            assert_eq!(
                check(
                    &schema,
                    r#"{"sku":"TEA","price":1,"note":null,"parts":[{"sku":"CUP"}]}"#
                ),
                Ok(())
            );
            for (member, start) in [
                (r#""state":"lost""#, "state: "),
                (r#""tag":"long""#, "tag: "),
                (r#""price":-1"#, "price: "),
                (r#""note":1"#, "note: "),
                (r#""parts":[{"sku":"no sku"}]"#, "parts[0].sku: "),
                (r#""card":1"#, "additionalProperties 'card'"),
            ] {
                let error = check(&schema, &format!(r#"{{"sku":"TEA",{member}}}"#)).unwrap_err();
                assert!(error.starts_with(start), "{draft}: {error}");
            }
        }
    }

    #[test]
    fn a_reference_is_relative_to_the_nearest_id_and_a_dynamic_one_to_its_scope() {
        let list = json!({
            "$id": "lists/list", "items": { "$dynamicRef": "#item" }, "$defs": { "any": { "$dynamicAnchor": "item" } },
        });
        let list_of = |kind: &str| {
            let item = json!({ "$dynamicAnchor": "item", "type": kind });
            json!({ "$id": format!("lists/of/{kind}"), "$ref": "../list", "$defs": { "item": item } })
        };
        let schema = json!({
            "$schema": "https://json-schema.org/draft/2020-12/schema", "$id": "https://shop.example/v1/order",
            "properties": {
                "names": { "$ref": "lists/of/string" }, "sizes": { "$ref": "./lists/of/integer" },
                "others": { "$ref": "/v1/lists/list" }, "code": { "$ref": "code" },
                "price": { "$ref": "https://shop.example/v1/money.json#/definitions/cents" },
            },
            "$defs": {
                "list": list, "names": list_of("string"), "sizes": list_of("integer"), "text": { "type": "null" },
                "code": { "$id": "code", "$ref": "#/$defs/text", "$defs": { "text": { "type": "string" } } },
            },
        });
        let money = [("money.json", r#"{"definitions":{"cents":{}}}"#)];
        crate::json_schema::parse(&schema.to_string(), &money).unwrap();
        let valid = r#"{"names":["a"],"sizes":[1],"others":["a",1],"code":"a","price":1}"#;
        assert_eq!(check(&schema, valid), Ok(()));
        for invalid in [
            r#"{"names":[1]}"#,
            r#"{"sizes":["a"]}"#,
            r#"{"code":null}"#,
            r#"{"price":-1}"#,
        ] {
            assert!(
                check(&schema, invalid).unwrap_err().starts_with(&invalid[2..6]),
                "{invalid}"
            );
        }
        let tree = json!({ "$id": "tree", "$recursiveAnchor": true, "properties": { "next": { "$recursiveRef": "#" } } });
        let named_tree = json!({
            "$schema": "https://json-schema.org/draft/2019-09/schema", "$recursiveAnchor": true, "$ref": "tree",
            "required": ["name"], "$defs": { "tree": tree },
        });
        assert_eq!(check(&named_tree, r#"{"name":1,"next":{"name":2}}"#), Ok(()));
        assert!(check(&named_tree, r#"{"name":1,"next":{}}"#).is_err());
    }

    #[test]
    fn formats_are_those_of_confluent_s_validator() {
        for (format, valid, invalid) in [
            (
                "email",
                "a.b+c@example.com ü@example.de a@[10.0.0.1]",
                "@example.com a@localhost a@b.c1 a..b@example.com a@example.com.",
            ),
            (
                "hostname",
                "localhost example.com. bücher.de",
                "10.0.0.1 a_b.com -a.com a..com",
            ),
            (
                "date-time",
                "2026-01-31T12:00:00.123456789+18:00",
                "2026-01-31t12:00:00z 2016-12-31T23:59:60Z 2026-01-31T12:00:00+19:00 2026-01-31T12:00:00",
            ),
            (
                "time",
                "12:00:00Z 24:00:00-01:30",
                "12:00:00.1234567890Z 12:00:00+24:00 +1:00:00Z",
            ),
            ("date", "2024-02-29", "2026-02-29 2026-+1-31"),
            (
                "uri",
                "https://example.com/Zürich?a[]=1 mailto:a@b http://[::1]/",
                "/a //example.com http:// a:%zz 1a:b http://a/[b]",
            ),
            ("regex", "(?<=a)b", "(a"),
            ("uri-template", "/a{/b*}{?c,d:3}{#e}", "{} {a,,b} {a=b} /{a"),
            ("ipv6", "::1 fe80::a%eth1 fe80::/64", "::1/129 1::2::3"),
            ("ipv4", "10.0.0.1", "10.0.0.256"),
            ("uuid", "any", ""),
        ] {
            let is_valid = |text: &str| check(&json!({ "format": format }), &json!(text).to_string()).is_ok();
            valid
                .split(' ')
                .for_each(|text| assert!(is_valid(text), "{text}"));
            (invalid.split_terminator(' ')).for_each(|text| assert!(!is_valid(text), "{text}"));
        }
        let old =
            |format: &str| json!({ "$schema": "http://json-schema.org/draft-04/schema#", "format": format });
        assert_eq!(
            [old("uri"), old("date")].map(|schema| check(&schema, r#""/a""#)),
            [Ok(()), Ok(())]
        );
    }

    #[track_caller]
    fn check_all(keywords: Value, valid: &[&str], invalid: &[(&str, &str)]) {
        for draft in ["draft-04/schema#", "draft-07/schema#", "draft/2020-12/schema"] {
            let mut schema = keywords.clone();
            schema["$schema"] = format!("http://json-schema.org/{draft}").into();
            for value in valid {
                assert_eq!(check(&schema, value), Ok(()), "{schema}: {value}");
            }
            for (value, words) in invalid {
                let error = check(&schema, value).expect_err(value);
                assert!(error.contains(words), "{schema}: {error}");
            }
        }
    }

    #[test]
    fn numbers_are_compared_and_divided_exactly() {
        check_all(
            json!({ "properties": { "price": { "multipleOf": 0.01, "minimum": 0 } } }),
            &[
                r#"{"price":19.99}"#,
                r#"{"price":0.07}"#,
                r#"{"price":1e308}"#,
                r#"{"price":"none"}"#,
            ],
            &[
                (
                    r#"{"price":1.005}"#,
                    "price: must be a multiple of 0.01, but got 1.005",
                ),
                (r#"{"price":-0.01}"#, "price: must be >=0"),
            ],
        );
        check_all(
            json!({ "maximum": i64::MAX }),
            &["9223372036854775807"],
            &[("9223372036854775808", "must be <=")],
        );
        check_all(
            json!({ "minimum": 0, "exclusiveMinimum": true }),
            &["0.5"],
            &[("0", "0")],
        );
        check_all(json!({ "exclusiveMaximum": 5 }), &["4"], &[("5", "5")]);
        let many =
            Value::from_iter((1..=OWN_CHECKS_MAX).map(|n| (n.to_string(), json!({ "multipleOf": n }))));
        check_all(
            json!({ "properties": many }),
            &[r#"{"17":34,"99":99}"#],
            &[(r#"{"99":98}"#, "of 99")],
        );
    }

    #[test]
    fn patterns_may_look_around_and_have_the_syntax_of_java() {
        check_all(
            json!({ "items": { "pattern": r"^(?!\s).+(?<!\s)$" } }),
            &[r#"["a b",1]"#],
            &[(r#"["a","b "]"#, "[1]: 'b ' does not match pattern")],
        );
        check_all(
            json!({ "pattern": r"^[\w-\.]+(.)\1$" }),
            &[r#""a-b.cc""#],
            &[(r#""a bcc""#, "pattern")],
        );
        check_all(
            json!({ "not": { "pattern": "^(?!a)" } }),
            &[r#""a""#],
            &[(r#""b""#, "not")],
        );
        check_all(
            json!({
                "properties": { "x-id": {} }, "additionalProperties": false,
                "patternProperties": { "^(?!x-)": { "type": "integer" }, "big$": { "minimum": 9 } },
            }),
            &[r#"{"a":1,"big":9,"x-id":"7"}"#],
            &[
                (r#"{"a":"1"}"#, "a: want integer"),
                (r#"{"big":1}"#, "big: "),
                (r#"{"x-b":1}"#, "x-b: "),
            ],
        );
        let costly = format!(r#""{}""#, "a".repeat(40));
        check_all(
            json!({ "not": { "pattern": r"^(a+)+\1b" } }),
            &[],
            &[(&costly, "steps")],
        );
    }

    #[test]
    fn a_keyword_that_its_metaschema_forbids_does_not_switch_off_the_others() {
        for keywords in [
            json!({ "required": [], "maxLength": 1 }),
            json!({ "required": true, "maxLength": 1 }),
            json!({ "enum": ["a", "a", "bb"], "maxLength": 1 }),
        ] {
            check_all(keywords, &[r#""a""#], &[(r#""bb""#, "length")]);
        }
        assert!(check(&json!({ "format": "date" }), r#""today""#).is_err());
        let annotated =
            json!({ "$schema": "https://json-schema.org/draft/2020-12/schema", "format": "date" });
        assert_eq!(check(&annotated, r#""today""#), Ok(()));
    }

    #[test]
    fn a_schema_loads_nothing_and_takes_bounded_time_and_stack() {
        let doubling = (0..60).map(|n| {
            (
                n.to_string(),
                json!({ "allOf": [reference(n + 1), reference(n + 1)] }),
            )
        });
        let definitions = Value::from_iter(doubling.chain([("60".to_owned(), json!({}))]));
        for (schema, reason) in [
            (json!({ "$ref": "other.json" }), "nor among its references"),
            (
                json!({ "$ref": "#/definitions/0", "definitions": definitions }),
                "steps",
            ),
            (json!({ "$ref": "#" }), "within each other"),
            (json!({ "not": { "pattern": "(" } }), "Invalid regular expression"),
        ] {
            let error = check(&schema, "1").unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
        let partly = LazyValidator::new(r#"{"pattern":"(","maxLength":1}"#, &[]);
        assert!(partly.validate(r#""b""#).is_ok() && partly.validate(r#""bb""#).is_err());
        assert!(partly.take_warning().is_some() && partly.take_warning().is_none());
        let deepest = "[".repeat(DEPTH_MAX / 2 - 1) + "1" + &"]".repeat(DEPTH_MAX / 2 - 1);
        let nested = move || check(&json!({ "type": "array", "items": { "$ref": "#" } }), &deepest);
        // Half the stack of the broker's threads.
        let thread = std::thread::Builder::new().stack_size(1 << 20).spawn(nested);
        assert!(
            thread
                .unwrap()
                .join()
                .unwrap()
                .unwrap_err()
                .contains("want array")
        );
    }
}
