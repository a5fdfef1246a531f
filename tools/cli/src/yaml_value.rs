//! [`YamlValue`]: a value of YAML that keeps its numbers as they were typed. A parser makes 1.1 of the version `1.10`, and 7
//! of the customer `007`.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use klamm_protocol::CollectMap;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use serde_saphyr::Spanned;

/// How users' files are parsed.
pub(crate) fn parser_options() -> serde_saphyr::Options {
    // As in YAML 1.2, the country `NO` is no boolean.
    let mut options = serde_saphyr::options! { strict_booleans: true, leading_zero_numbers_as_strings: true };
    // Templates often write `partitions: "3"`.
    options.coerce_quoted_scalars = true;
    // The file is the user's own, so only its depth is limited, for the stack.
    if let Some(budget) = &mut options.budget {
        (budget.max_events, budget.max_nodes, budget.max_total_scalar_bytes) =
            (usize::MAX, usize::MAX, usize::MAX);
        (budget.max_aliases, budget.max_merge_keys) = (usize::MAX, usize::MAX);
        budget.enforce_alias_anchor_ratio = false;
    }
    options
}

/// Any value. It needs the text of its file to become JSON.
#[derive(Debug, Default)]
pub(crate) struct YamlValue {
    content: Content,
    /// Its bytes in the file.
    span: Option<Range<usize>>,
}

#[derive(Debug)]
enum Content {
    /// In JSON.
    Plain(String),
    /// In JSON, as the parser has read it.
    Number(String),
    List(Vec<YamlValue>),
    Members(BTreeMap<String, YamlValue>),
}

impl Default for Content {
    fn default() -> Content {
        Content::Plain("null".to_owned())
    }
}

impl YamlValue {
    /// The value in JSON. A number that JSON would spell in another way, such as `+41` or `0x1F`, is a text.
    pub(crate) fn json(&self, file: &str) -> String {
        self.json_with(file, &|typed, read| {
            // With a tag, as in `!!int "7"`, and a fraction such as `.5`.
            if typed.trim_start_matches('-').starts_with(['"', '\'', '.']) {
                return read.to_owned();
            }
            Value::from(typed).to_string()
        })
    }

    /// Like [`YamlValue::json`], but such a number is what the parser has read, so `0x1F` is 31.
    #[cfg(feature = "registry")]
    pub(crate) fn json_with_numbers(&self, file: &str) -> String {
        self.json_with(file, &|_, read| read.to_owned())
    }

    /// `respell` gets a number that is no JSON, as it was typed and as the parser has read it.
    fn json_with(&self, file: &str, respell: &dyn Fn(&str, &str) -> String) -> String {
        match &self.content {
            Content::Plain(json) => json.clone(),
            Content::Number(read) => {
                let typed = self.span.clone().and_then(|span| file.get(span)).unwrap_or(read);
                match typed.parse::<serde_json::Number>() {
                    Ok(_) => typed.to_owned(),
                    Err(_) => respell(typed, read),
                }
            }
            Content::List(all) => {
                let all: Vec<_> = all.iter().map(|one| one.json_with(file, respell)).collect();
                format!("[{}]", all.join(","))
            }
            Content::Members(all) => {
                let member = |(name, one): (&String, &YamlValue)| {
                    format!("{}:{}", Value::from(name.as_str()), one.json_with(file, respell))
                };
                format!("{{{}}}", all.iter().map(member).collect::<Vec<_>>().join(","))
            }
        }
    }

    /// `None` unless the value is a mapping.
    pub(crate) fn members(&self) -> Option<&BTreeMap<String, YamlValue>> {
        match &self.content {
            Content::Members(members) => Some(members),
            _ => None,
        }
    }

    /// Text as it is, and any other value as JSON.
    pub(crate) fn text(&self, file: &str) -> String {
        let json = self.json(file);
        serde_json::from_str(&json).unwrap_or(json)
    }

    /// The same for a setting, which may be null.
    pub(crate) fn setting(&self, file: &str) -> Value {
        match &self.content {
            Content::Number(_) => self.text(file).into(),
            _ => serde_json::from_str(&self.json(file)).unwrap_or_default(),
        }
    }
}

impl<'de> Deserialize<'de> for YamlValue {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<YamlValue, D::Error> {
        let Spanned { value, defined, .. } = Spanned::deserialize(input)?;
        let span = || {
            let start = usize::try_from(defined.span().byte_offset()?).ok()?;
            Some(start..start + usize::try_from(defined.span().byte_len()?).ok()?)
        };
        Ok(YamlValue {
            content: value,
            span: span(),
        })
    }
}

impl<'de> Deserialize<'de> for Content {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Content, D::Error> {
        input.deserialize_any(ContentVisitor)
    }
}

struct ContentVisitor;

impl<'de> Visitor<'de> for ContentVisitor {
    type Value = Content;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a value")
    }

    fn visit_unit<E: Error>(self) -> Result<Content, E> {
        Ok(Content::default())
    }

    fn visit_none<E: Error>(self) -> Result<Content, E> {
        Ok(Content::default())
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Content, E> {
        Ok(Content::Plain(value.to_string()))
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Content, E> {
        Ok(Content::Number(value.to_string()))
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Content, E> {
        Ok(Content::Number(value.to_string()))
    }

    fn visit_i128<E: Error>(self, value: i128) -> Result<Content, E> {
        Ok(Content::Number(value.to_string()))
    }

    fn visit_u128<E: Error>(self, value: u128) -> Result<Content, E> {
        Ok(Content::Number(value.to_string()))
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Content, E> {
        Ok(Content::Number(Value::from(value).to_string()))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Content, E> {
        Ok(Content::Plain(Value::from(value).to_string()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut all: A) -> Result<Content, A::Error> {
        let all = std::iter::from_fn(|| all.next_element().transpose());
        all.collect::<Result<_, _>>().map(Content::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut all: A) -> Result<Content, A::Error> {
        let all = std::iter::from_fn(|| all.next_entry::<String, YamlValue>().transpose());
        all.try_collect_map().map(Content::Members)
    }
}
