//! [`ValueRule`]: what the `arg.properties` of a type in Avro ask for. Pure.
//!
//! The names and their meanings are those of Confluent's Avro Random Generator. No range includes its end.

use std::ops::Range;

use klamm_formats::avro::datum::Datum;
use klamm_formats::avro::{Kind, Node, NodeId, Primitive, Schema};
use klamm_formats::json::Json;

use super::pattern::Pattern;

/// The property of a type that has its arguments.
pub(crate) const ARGUMENTS: &str = "arg.properties";

/// The length of text, bytes, arrays and maps, unless it is given.
pub(crate) const LENGTH: Range<usize> = 8..16;

/// How many values and bytes one record may have.
pub(crate) const SIZE_MAX: usize = 1 << 20;

/// How the values of a type are made.
pub(crate) enum ValueRule {
    /// From the type alone: null, enums, unions, records, `fixed`.
    Any,
    OneOf(Vec<Datum>),
    /// The chance of true.
    Odds(f64),
    Whole(Range<i64>),
    Real(Range<f64>),
    /// The unscaled values of a decimal.
    Unscaled(Range<i128>),
    /// Whole numbers, and true and false as 1 and 0.
    Counting(Iteration<i128>, Affixes),
    Stepping(Iteration<f64>),
    Text(Pattern, Affixes),
    /// Of bytes and arrays.
    Length(Range<usize>),
    /// The length of a map, and the rule for its keys.
    Entries(Range<usize>, Box<ValueRule>),
}

/// Prefix and suffix.
pub(crate) type Affixes = [String; 2];

/// An iteration: value `n` is `start + (initial - start + n * step) % (restart - start)`.
pub(crate) struct Iteration<T> {
    pub start: T,
    pub initial: T,
    pub step: T,
    pub restart: T,
}

/// The members of an object, which remember whether they were read.
struct Arguments<'a> {
    unread: Vec<&'a (String, Json)>,
    path: String,
    ignored: &'a std::cell::RefCell<Vec<String>>,
}

impl<'a> Arguments<'a> {
    fn take(&mut self, name: &str) -> Option<&'a Json> {
        let at = self.unread.iter().position(|(known, _)| known == name)?;
        Some(&self.unread.remove(at).1)
    }

    fn read<T>(
        &mut self,
        name: &str,
        expected: &str,
        parse: impl Fn(&'a Json) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let value = self
            .take(name)
            .map(|json| parse(json).ok_or_else(|| self.fault(name, expected)));
        value.transpose()
    }

    fn object(&mut self, name: &str) -> Result<Option<Arguments<'a>>, String> {
        let members = self.read(name, "an object", Json::members)?;
        Ok(members.map(|members| Arguments {
            unread: members.iter().collect(),
            path: format!("{}{name}.", self.path),
            ignored: self.ignored,
        }))
    }

    fn whole(&mut self, name: &str, within: &Range<i64>) -> Result<Option<i64>, String> {
        let fits = |number: &i64| (within.start..=within.end).contains(number);
        let expected = format!("a whole number from {} to {}", within.start, within.end);
        self.read(name, &expected, |json| json.whole().filter(fits))
    }

    fn real(&mut self, name: &str) -> Result<Option<f64>, String> {
        self.read(name, "a number", real)
    }

    fn fault(&self, name: &str, expected: &str) -> String {
        format!("{}{name}: {expected} is wanted", self.path)
    }

    /// The range of the members `min` and `max`.
    fn bounds<T: PartialOrd + Copy>(
        mut self,
        widest: Range<T>,
        read: impl Fn(&mut Self, &str) -> Result<Option<T>, String>,
    ) -> Result<Range<T>, String> {
        let min = read(&mut self, "min")?.unwrap_or(widest.start);
        let max = read(&mut self, "max")?.unwrap_or(widest.end);
        if min < max {
            Ok(min..max)
        } else {
            Err(self.fault("min", "less than max"))
        }
    }

    fn length(&mut self) -> Result<Option<Range<usize>>, String> {
        let all = 0..SIZE_MAX as i64;
        let is_object = |(name, json): &&(String, Json)| name == "length" && json.members().is_some();
        let range = if self.unread.iter().any(is_object) {
            let bounds = |length: Self| length.bounds(all.clone(), |length, name| length.whole(name, &all));
            self.object("length")?.map(bounds).transpose()?
        } else {
            self.whole("length", &all)?.map(|length| length..length + 1)
        };
        Ok(range.map(|range| range.start as usize..range.end as usize))
    }

    fn affixes(&mut self) -> Result<Affixes, String> {
        let mut text = |name| {
            self.read(name, "text", Json::text)
                .map(|text| text.unwrap_or("").to_owned())
        };
        Ok([text("prefix")?, text("suffix")?])
    }

    fn options(&mut self, datum: impl Fn(&Json) -> Option<Datum>) -> Result<Option<ValueRule>, String> {
        self.read("options", "a list with values of the type", |json| {
            let all = json.elements().filter(|all| !all.is_empty())?;
            all.iter()
                .map(&datum)
                .collect::<Option<_>>()
                .map(ValueRule::OneOf)
        })
    }

    fn text(&mut self, usual: Range<usize>) -> Result<ValueRule, String> {
        let length = self.length()?;
        let pattern = match self.read("regex", "text", Json::text)? {
            Some(regex) => Pattern::new(regex, length),
            None => Pattern::new("[0-9A-Za-z]*", length.or(Some(usual))),
        };
        let pattern = pattern.map_err(|reason| format!("{}regex: {reason}", self.path))?;
        Ok(ValueRule::Text(pattern, self.affixes()?))
    }

    /// Reads an `iteration`. `widest` has the values of the type.
    fn steps<T: PartialOrd + Copy + From<i8>>(
        mut self,
        widest: Range<T>,
        read: impl Fn(&mut Self, &str) -> Result<Option<T>, String>,
    ) -> Result<Iteration<T>, String> {
        let start = read(&mut self, "start")?.ok_or_else(|| self.fault("start", "a number"))?;
        let (restart, zero) = (read(&mut self, "restart")?, T::from(0));
        let falls = restart.is_some_and(|restart| restart < start);
        let step = read(&mut self, "step")?.unwrap_or(T::from(if falls { -1 } else { 1 }));
        let restart = restart.unwrap_or(if step < zero { widest.start } else { widest.end });
        if !(step > zero && restart > start || step < zero && restart < start) {
            return Err(self.fault("step", "one that leads from start to restart"));
        }
        let initial = read(&mut self, "initial")?.unwrap_or(start);
        let is_before = if step > zero {
            initial < start
        } else {
            initial > start
        };
        if is_before {
            return Err(self.fault("initial", "a number between start and restart"));
        }
        Ok(Iteration {
            start,
            initial,
            step,
            restart,
        })
    }
}

impl Drop for Arguments<'_> {
    fn drop(&mut self) {
        let names = self.unread.iter().map(|(name, _)| format!("{}{name}", self.path));
        self.ignored.borrow_mut().extend(names);
    }
}

impl ValueRule {
    /// The rule for a type, and the names of the arguments that it does not use.
    ///
    /// # Errors
    /// Names the argument that is invalid.
    pub(crate) fn for_type(schema: &Schema, id: NodeId) -> Result<(ValueRule, Vec<String>), String> {
        let (node, ignored) = (schema.node(id), std::cell::RefCell::default());
        let members = match property(node, ARGUMENTS) {
            Some(json) => json
                .members()
                .ok_or_else(|| format!("{ARGUMENTS}: an object is wanted"))?,
            None => &[],
        };
        let arguments = Arguments {
            unread: members.iter().collect(),
            path: format!("{ARGUMENTS}."),
            ignored: &ignored,
        };
        let rule = ValueRule::read(schema, id, arguments)?;
        Ok((rule, ignored.into_inner()))
    }

    fn read(schema: &Schema, id: NodeId, mut arguments: Arguments<'_>) -> Result<ValueRule, String> {
        use Primitive::{Boolean, Bytes, Double, Float, Int, Long};
        if let Some(rule) = arguments.options(|json| datum(schema, id, json))? {
            return Ok(rule);
        }
        let node = schema.node(id);
        let wholes = if node.kind == Kind::Primitive(Long) {
            i64::MIN..i64::MAX
        } else {
            i32::MIN.into()..i32::MAX.into()
        };
        // The width of a range has to be finite too.
        let most = if node.kind == Kind::Primitive(Float) {
            f32::MAX.into()
        } else {
            f64::MAX / 4.0
        };
        let real = |arguments: &mut Arguments<'_>, name: &str| {
            Ok(arguments.real(name)?.map(|number| number.clamp(-most, most)))
        };
        if let Some(mut iteration) = arguments.object("iteration")? {
            let wide = |arguments: &mut Arguments<'_>, name: &str| {
                Ok(arguments.whole(name, &wholes)?.map(i128::from))
            };
            let widest = wholes.start.into()..wholes.end.into();
            return Ok(match node.kind {
                Kind::Primitive(Int | Long) => {
                    ValueRule::Counting(iteration.steps(widest, wide)?, Affixes::default())
                }
                Kind::Primitive(Primitive::String) => {
                    ValueRule::Counting(iteration.steps(widest, wide)?, arguments.affixes()?)
                }
                Kind::Primitive(Float | Double) => ValueRule::Stepping(iteration.steps(-most..most, real)?),
                Kind::Primitive(Boolean) => {
                    let Some(&Json::Bool(start)) = iteration.take("start") else {
                        return Err(iteration.fault("start", "true or false"));
                    };
                    ValueRule::Counting(
                        Iteration {
                            start: 0,
                            initial: start.into(),
                            step: 1,
                            restart: 2,
                        },
                        Affixes::default(),
                    )
                }
                _ => return Err(arguments.fault("iteration", "a number, a boolean or a string as the type")),
            });
        }
        if let Some((limit, scale)) = decimal(node) {
            let unscaled = |arguments: &mut Arguments<'_>, name: &str| {
                let number = arguments
                    .real(name)?
                    .map(|number| (number * 10f64.powi(scale)).round() as i128);
                Ok(number.map(|number| number.clamp(1 - limit, limit)))
            };
            let range = arguments
                .object("range")?
                .map(|range| range.bounds(1 - limit..limit, unscaled));
            return Ok(ValueRule::Unscaled(range.unwrap_or(Ok(1 - limit..limit))?));
        }
        Ok(match node.kind {
            Kind::Primitive(Boolean) => {
                let rng = |json| self::real(json).filter(|odds| (0.0..=1.0).contains(odds));
                ValueRule::Odds(
                    arguments
                        .read("odds", "a number from 0 to 1", rng)?
                        .unwrap_or(0.5),
                )
            }
            Kind::Primitive(Int | Long) => match arguments.object("range")? {
                Some(range) => {
                    ValueRule::Whole(range.bounds(wholes.clone(), |range, name| range.whole(name, &wholes))?)
                }
                None => ValueRule::Whole(wholes),
            },
            Kind::Primitive(Float | Double) => match arguments.object("range")? {
                Some(range) => ValueRule::Real(range.bounds(-most..most, real)?),
                None => ValueRule::Real(0.0..1.0),
            },
            Kind::Primitive(Primitive::String) => arguments.text(LENGTH)?,
            Kind::Primitive(Bytes) | Kind::Array(_) => {
                ValueRule::Length(arguments.length()?.unwrap_or(LENGTH))
            }
            Kind::Map(_) => {
                let keys = match arguments.object("keys")? {
                    None => ValueRule::Text(Pattern::new("[0-9A-Za-z]", None)?, Affixes::default()),
                    Some(mut keys) => match keys.options(|json| Some(Datum::Text(json.text()?.into())))? {
                        Some(rule) => rule,
                        None => keys.text(LENGTH)?,
                    },
                };
                ValueRule::Entries(arguments.length()?.unwrap_or(LENGTH), Box::new(keys))
            }
            _ => ValueRule::Any,
        })
    }
}

/// The regular expressions in the arguments of a type.
pub(crate) fn patterns(node: &Node) -> impl Iterator<Item = &str> {
    let own = property(node, ARGUMENTS);
    let keys = own.and_then(|own| own.get("keys"));
    own.into_iter()
        .chain(keys)
        .filter_map(|arguments| arguments.text_of("regex"))
}

fn property<'a>(node: &'a Node, name: &str) -> Option<&'a Json> {
    Some(&node.properties.iter().find(|(known, _)| known == name)?.1)
}

fn real(json: &Json) -> Option<f64> {
    match json {
        Json::Number(number) => number.as_f64(),
        _ => None,
    }
}

/// If the type is a decimal: the first unscaled value that it cannot hold, and its scale. At most 38 digits are used.
fn decimal(node: &Node) -> Option<(i128, i32)> {
    let bytes = match node.kind {
        Kind::Fixed(size @ 1..) => size.min(16),
        Kind::Primitive(Primitive::Bytes) => 16,
        _ => return None,
    };
    property(node, "logicalType")?
        .text()
        .filter(|name| *name == "decimal")?;
    let precision = property(node, "precision")?.whole::<u32>()?.clamp(1, 38);
    let scale = property(node, "scale").and_then(Json::whole).unwrap_or(0);
    Some((10i128.pow(precision).min(i128::MAX >> (128 - 8 * bytes)), scale))
}

/// An option as a value of its type; `None` if it is none.
fn datum(schema: &Schema, id: NodeId, json: &Json) -> Option<Datum> {
    use Primitive::{Boolean, Bytes, Double, Float, Int, Long, Null};
    Some(match (&schema.node(id).kind, json) {
        (Kind::Primitive(Null), Json::Null) => Datum::Null,
        (Kind::Primitive(Boolean), Json::Bool(value)) => Datum::Boolean(*value),
        (Kind::Primitive(Int), _) => Datum::Whole(json.whole::<i32>()?.into()),
        (Kind::Primitive(Long), _) => Datum::Whole(json.whole()?),
        (Kind::Primitive(Float | Double), _) => Datum::Real(real(json)?),
        (Kind::Primitive(Primitive::String), Json::String(text)) => Datum::Text(text.as_str().into()),
        (Kind::Primitive(Bytes), Json::String(text)) => Datum::Bytes(text.clone().into()),
        (Kind::Fixed(size), Json::String(text)) if usize::try_from(*size) == Ok(text.len()) => {
            Datum::Bytes(text.clone().into())
        }
        (Kind::Enum { symbols, .. }, Json::String(text)) => {
            Datum::Whole(symbols.iter().position(|symbol| symbol == text)? as i64)
        }
        (Kind::Array(items), Json::Array(all)) => Datum::Array(
            all.iter()
                .map(|item| datum(schema, *items, item))
                .collect::<Option<_>>()?,
        ),
        (Kind::Map(values), Json::Object(all)) => {
            let entry =
                |(key, value): &(String, Json)| Some((key.as_str().into(), datum(schema, *values, value)?));
            Datum::Map(all.iter().map(entry).collect::<Option<_>>()?)
        }
        (Kind::Record { fields, .. }, Json::Object(_)) => {
            let values = fields.iter().map(|field| {
                datum(
                    schema,
                    field.schema,
                    json.get(&field.name).or(field.default.as_ref())?,
                )
            });
            Datum::Record(values.collect::<Option<_>>()?)
        }
        (Kind::Union(branches), _) => {
            let fitting = |(at, branch): (usize, &NodeId)| {
                Some(Datum::Union(at, Box::new(datum(schema, *branch, json)?)))
            };
            branches.iter().enumerate().find_map(fitting)?
        }
        _ => return None,
    })
}
