//! One row of the table of settings: the name of a property, its allowed values, and its effect.

use std::collections::BTreeMap;
use std::fmt;

use klamm_support::java::java_double;

/// Most bytes of a number, a boolean or a list of known words. Zeros and spaces could make them 32 KiB long, and a
/// broker reads its settings again for each topic that inherits them.
const SHORT_BYTES_MAX: usize = 128;

/// The type of a value. The numbers are those that DescribeConfigs uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum SettingType {
    /// `true` or `false`, in any case.
    Boolean = 1,
    /// Any text.
    String = 2,
    /// A whole number of 32 bits.
    Int = 3,
    /// A whole number of 16 bits.
    Short = 4,
    /// A whole number of 64 bits.
    Long = 5,
    /// A decimal number.
    Double = 6,
    /// Words, separated by commas.
    List = 7,
    /// The name of a Java class. This broker cannot load any.
    Class = 8,
    /// Text that is never shown.
    Password = 9,
}

impl SettingType {
    /// The name in the documentation.
    pub fn name(self) -> &'static str {
        match self {
            SettingType::Boolean => "boolean",
            SettingType::String => "string",
            SettingType::Int => "int",
            SettingType::Short => "short",
            SettingType::Long => "long",
            SettingType::Double => "double",
            SettingType::List => "list",
            SettingType::Class => "class",
            SettingType::Password => "password",
        }
    }

    /// The range of the type, for whole numbers.
    pub(crate) fn whole_range(self) -> Option<(i64, i64)> {
        match self {
            SettingType::Short => Some((i64::from(i16::MIN), i64::from(i16::MAX))),
            SettingType::Int => Some((i64::from(i32::MIN), i64::from(i32::MAX))),
            SettingType::Long => Some((i64::MIN, i64::MAX)),
            _ => None,
        }
    }
}

/// The values that are allowed within the type.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum AllowedValues {
    /// Any value.
    Anything,
    /// A whole number in `[low, high]`.
    Between(i64, i64),
    /// A whole number in `[low, high]`, or the extra value that comes first.
    Either(i64, i64, i64),
    /// Any whole number but 0.
    NotZero,
    /// A decimal number in `[low, high]`.
    Fraction(f64, f64),
    /// One of these words, or a list of them.
    Words(&'static [&'static str]),
    /// One of these words in upper or lower case, or a list of them.
    WordsAnyCase(&'static [&'static str]),
    /// `*`, or a list of `partition:broker`.
    Replicas,
    /// A list of node ids.
    NodeIds,
}

/// How a setting can change while the broker runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpdateMode {
    /// Not at all: a change needs a restart.
    ReadOnly,
    /// With AlterConfigs for one broker.
    PerBroker,
    /// With AlterConfigs for one broker or for all.
    ClusterWide,
}

/// Whether a setting has an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    /// It has the effect that Kafka gives it.
    Served,
    /// It is accepted without effect. The reason is logged once if it is set.
    Inert(&'static str),
    /// Any value but the default stops the broker from starting, with this message.
    Refused(&'static str),
}

/// One row of the table of settings. The `const` functions below are its builder.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// Kafka's name.
    pub name: &'static str,
    /// Type of the value.
    pub kind: SettingType,
    /// The default; `None` is Kafka's null.
    pub default: Option<&'static str>,
    /// Bounds of the value.
    pub allowed: AllowedValues,
    /// Whether it can change while the broker runs.
    pub dynamic: UpdateMode,
    /// Whether it has an effect.
    pub support: Support,
    /// What it is for, in one or two sentences.
    pub doc: &'static str,
    /// For a topic's setting: the broker settings that its default comes from. The first that is set wins.
    pub broker_names: &'static [&'static str],
    /// Only Kafka's tests use it: accepted, never described.
    pub internal: bool,
    /// Kafka's table does not list it: described only if it is set.
    pub unlisted: bool,
    /// A topic's setting that Apache Kafka does not have: described only if it is set, so that tools which compare
    /// topics find Kafka's settings.
    pub foreign: bool,
    /// Klamm keeps its own state in it. Only a request that names such a setting changes it: a request or a tool that
    /// replaces all settings keeps it.
    pub is_managed: bool,
}

const fn row(name: &'static str, kind: SettingType, default: Option<&'static str>) -> Setting {
    Setting {
        name,
        kind,
        default,
        allowed: AllowedValues::Anything,
        dynamic: UpdateMode::ReadOnly,
        support: Support::Served,
        doc: "",
        broker_names: &[],
        internal: false,
        unlisted: false,
        foreign: false,
        is_managed: false,
    }
}

macro_rules! row_constructors {
    ($($function:ident, $optional:ident => $kind:ident;)*) => {$(
        /// A row of this type with a default.
        pub(super) const fn $function(name: &'static str, default: &'static str) -> Setting {
            row(name, SettingType::$kind, Some(default))
        }
        /// A row of this type that is null unless set.
        #[allow(dead_code)]
        pub(super) const fn $optional(name: &'static str) -> Setting {
            row(name, SettingType::$kind, None)
        }
    )*};
}

row_constructors! {
    boolean, boolean_or_null => Boolean;
    string, string_or_null => String;
    int, int_or_null => Int;
    short, short_or_null => Short;
    long, long_or_null => Long;
    double, double_or_null => Double;
    list, list_or_null => List;
    class, class_or_null => Class;
}

/// A row whose value is never shown; null unless set.
pub(super) const fn password(name: &'static str) -> Setting {
    row(name, SettingType::Password, None)
}

impl Setting {
    pub(super) const fn at_least(mut self, low: i64) -> Setting {
        self.allowed = AllowedValues::Between(low, i64::MAX);
        self
    }

    pub(super) const fn between(mut self, low: i64, high: i64) -> Setting {
        self.allowed = AllowedValues::Between(low, high);
        self
    }

    pub(super) const fn either(mut self, extra: i64, low: i64, high: i64) -> Setting {
        self.allowed = AllowedValues::Either(extra, low, high);
        self
    }

    pub(super) const fn managed(mut self) -> Setting {
        self.is_managed = true;
        self
    }

    pub(super) const fn not_zero(mut self) -> Setting {
        self.allowed = AllowedValues::NotZero;
        self
    }

    pub(super) const fn fraction(mut self, low: f64, high: f64) -> Setting {
        self.allowed = AllowedValues::Fraction(low, high);
        self
    }

    pub(super) const fn words(mut self, words: &'static [&'static str]) -> Setting {
        self.allowed = AllowedValues::Words(words);
        self
    }

    pub(super) const fn words_any_case(mut self, words: &'static [&'static str]) -> Setting {
        self.allowed = AllowedValues::WordsAnyCase(words);
        self
    }

    pub(super) const fn replicas(mut self) -> Setting {
        self.allowed = AllowedValues::Replicas;
        self
    }

    pub(super) const fn node_ids(mut self) -> Setting {
        self.allowed = AllowedValues::NodeIds;
        self
    }

    pub(super) const fn per_broker(mut self) -> Setting {
        self.dynamic = UpdateMode::PerBroker;
        self
    }

    pub(super) const fn cluster_wide(mut self) -> Setting {
        self.dynamic = UpdateMode::ClusterWide;
        self
    }

    pub(super) const fn inert(mut self, reason: &'static str) -> Setting {
        self.support = Support::Inert(reason);
        self
    }

    pub(super) const fn refused(mut self, reason: &'static str) -> Setting {
        self.support = Support::Refused(reason);
        self
    }

    pub(super) const fn broker_names(mut self, names: &'static [&'static str]) -> Setting {
        self.broker_names = names;
        self
    }

    pub(super) const fn internal(mut self) -> Setting {
        self.internal = true;
        self
    }

    pub(super) const fn unlisted(mut self) -> Setting {
        self.unlisted = true;
        self
    }

    pub(super) const fn foreign(mut self) -> Setting {
        self.foreign = true;
        self
    }

    pub(super) const fn doc(mut self, doc: &'static str) -> Setting {
        self.doc = doc;
        self
    }

    /// Whether it can be set for a single listener.
    pub(crate) fn is_scoped(&self) -> bool {
        let of_security = ["ssl.", "sasl.", "klamm.oauthbearer."];
        of_security.iter().any(|prefix| self.name.starts_with(prefix))
            || ["connections.max.reauth.ms", "max.connection.creation.rate"].contains(&self.name)
    }

    /// Whether a value may be shown.
    pub(crate) fn is_sensitive(&self) -> bool {
        // Kafka hides what its table does not list, except for the throttles of a reassignment.
        let is_throttle =
            self.name.ends_with(".throttled.rate") || self.name.starts_with("replica.alter.log.dirs.");
        self.kind == SettingType::Password || (self.unlisted && !is_throttle)
    }

    /// Checks a value as it was entered.
    ///
    /// # Errors
    /// What is wrong with the value, and what is allowed: the rest of a sentence that begins with the value.
    pub fn check(&self, value: &str) -> Result<(), InvalidValue> {
        let is_text = matches!(
            self.kind,
            SettingType::List | SettingType::String | SettingType::Class | SettingType::Password
        );
        let is_short = !is_text
            || matches!(
                self.allowed,
                AllowedValues::Words(_) | AllowedValues::WordsAnyCase(_)
            );
        if is_short && value.len() > SHORT_BYTES_MAX {
            let allowed = format!("{}, in at most {SHORT_BYTES_MAX} bytes", self.allowed_words());
            return Err(InvalidValue { allowed });
        }
        let value = value.trim();
        let fits = match self.kind {
            SettingType::Boolean => parse_boolean(value).is_some(),
            SettingType::Int | SettingType::Short | SettingType::Long => self.whole_fits(value),
            SettingType::Double => value
                .parse::<f64>()
                .is_ok_and(|number| self.fraction_fits(number)),
            SettingType::List => self.list_fits(value),
            SettingType::String | SettingType::Class | SettingType::Password => self.text_fits(value),
        };
        if fits {
            Ok(())
        } else {
            Err(InvalidValue {
                allowed: self.allowed_words(),
            })
        }
    }

    /// Checks a value, and returns it in the one form that is stored, read and described: `-1` for ` -01`, `true` for `TRUE`,
    /// `0.0` for the decimal number `0`, and `a,b` for `a, b` (Kafka: `ConfigDef.parseType` and `convertToString`).
    ///
    /// # Errors
    /// Those of [`Setting::check`].
    pub fn normalize(&self, value: &str) -> Result<String, InvalidValue> {
        self.check(value)?;
        let value = value.trim();
        Ok(match self.kind {
            SettingType::Boolean => value.to_ascii_lowercase(),
            SettingType::Int | SettingType::Short | SettingType::Long => {
                value.parse::<i64>().expect("it was checked").to_string()
            }
            SettingType::Double => java_double(value.parse().expect("it was checked")),
            SettingType::List => Vec::from_iter(split_list(value)).join(","),
            SettingType::String | SettingType::Class | SettingType::Password => value.to_owned(),
        })
    }

    /// The value among the stored settings of a topic, a group or client metrics; `None` if it is missing or invalid. Kafka and
    /// earlier releases have stored values as they were typed.
    pub(super) fn value_in(&self, stored: &BTreeMap<String, String>) -> Option<String> {
        self.normalize(stored.get(self.name)?).ok()
    }

    fn whole_fits(&self, value: &str) -> bool {
        let Ok(number) = value.parse::<i64>() else {
            return false;
        };
        let Some((low, high)) = self.kind.whole_range() else {
            return false;
        };
        let in_type = (low..=high).contains(&number);
        in_type
            && match self.allowed {
                AllowedValues::Between(low, high) => (low..=high).contains(&number),
                AllowedValues::Either(extra, low, high) => number == extra || (low..=high).contains(&number),
                AllowedValues::NotZero => number != 0,
                _ => true,
            }
    }

    fn fraction_fits(&self, number: f64) -> bool {
        match self.allowed {
            AllowedValues::Fraction(low, high) => number >= low && number <= high,
            _ => !number.is_nan(),
        }
    }

    fn list_fits(&self, value: &str) -> bool {
        match self.allowed {
            AllowedValues::Words(words) => split_list(value).all(|item| words.contains(&item)),
            AllowedValues::NodeIds => split_list(value).all(|id| id.parse::<i32>().is_ok_and(|id| id >= 0)),
            AllowedValues::Replicas => {
                value == "*"
                    || split_list(value).all(|item| {
                        item.split_once(':').is_some_and(|(partition, broker)| {
                            partition.parse::<u32>().is_ok() && broker.parse::<u32>().is_ok()
                        })
                    })
            }
            _ => true,
        }
    }

    fn text_fits(&self, value: &str) -> bool {
        match self.allowed {
            AllowedValues::Words(words) => words.contains(&value),
            AllowedValues::WordsAnyCase(words) => words.iter().any(|word| word.eq_ignore_ascii_case(value)),
            _ => true,
        }
    }

    /// The allowed values, as the end of a sentence: `a whole number of at least 1`.
    pub fn allowed_words(&self) -> String {
        let (low, high) = match self.allowed {
            AllowedValues::Between(low, high) | AllowedValues::Either(_, low, high) => (low, high),
            _ => (i64::MIN, i64::MAX),
        };
        match (self.kind, self.allowed) {
            (SettingType::Boolean, _) => "true or false".into(),
            (SettingType::Int | SettingType::Short | SettingType::Long, allowed) => {
                let (least, most) = self.kind.whole_range().unwrap_or((i64::MIN, i64::MAX));
                let range = match (low > least, high < most) {
                    (true, true) => format!("a whole number from {low} to {high}"),
                    (true, false) => format!("a whole number of at least {low}"),
                    (false, true) => format!("a whole number of at most {high}"),
                    (false, false) => format!("a whole number of {} bits", 64 - least.leading_ones() + 1),
                };
                match allowed {
                    AllowedValues::Either(extra, ..) => format!("{range}, or {extra}"),
                    AllowedValues::NotZero => format!("{range}, but not 0"),
                    _ => range,
                }
            }
            (SettingType::Double, AllowedValues::Fraction(low, high)) => {
                format!("a number from {low} to {high}")
            }
            (SettingType::Double, _) => "a number".into(),
            (SettingType::List, AllowedValues::Words(words)) => {
                format!("a comma-separated list of: {}", words.join(", "))
            }
            (_, AllowedValues::Words(words) | AllowedValues::WordsAnyCase(words)) => {
                format!("one of: {}", words.join(", "))
            }
            (_, AllowedValues::Replicas) => "*, or a list like 0:1,1:2 (partition:broker)".into(),
            (_, AllowedValues::NodeIds) => "comma-separated node ids".into(),
            (SettingType::List, _) => "comma-separated values".into(),
            _ => "any text".into(),
        }
    }
}

/// A value that is not allowed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidValue {
    /// What is allowed, from [`Setting::allowed_words`] or as a text of its own.
    pub allowed: String,
}

impl fmt::Display for InvalidValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "allowed: {}", self.allowed)
    }
}

pub(super) fn parse_boolean(value: &str) -> Option<bool> {
    if value.eq_ignore_ascii_case("true") {
        Some(true)
    } else if value.eq_ignore_ascii_case("false") {
        Some(false)
    } else {
        None
    }
}

/// The words of a list, trimmed and without empty ones.
pub(crate) fn split_list(value: &str) -> impl Iterator<Item = &str> {
    value.split(',').map(str::trim).filter(|item| !item.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_known_words_are_not_padded_without_end() {
        let padded = |filler: &str, value: &str| format!("{}{value}", filler.repeat(200));
        assert!(long("n", "1").check(&padded("0", "1")).is_err());
        assert!(boolean("b", "true").check(&padded(" ", "true")).is_err());
        assert!(list("l", "a").words(&["a"]).check(&padded("a,", "a")).is_err());
        assert_eq!(list("l", "a").check(&padded("a,", "a")), Ok(()));
    }

    #[test]
    fn a_value_is_normalized_as_kafka_describes_it() {
        for (setting, typed, normal) in [
            (long("a", "1"), "-1 ", "-1"),
            (int("a", "1"), "+007", "7"),
            (boolean("a", "true"), " FALSE", "false"),
            (double("a", "0.5"), "0", "0.0"),
            (double("a", "0.5"), ".50", "0.5"),
            (double("a", "0.5"), "0.0001", "1.0E-4"),
            (double("a", "0.5"), "1e999", "Infinity"),
            (list("a", ""), " compact , delete", "compact,delete"),
            (string("a", ""), " 01, TRUE\n", "01, TRUE"),
        ] {
            assert_eq!(setting.normalize(typed).as_deref(), Ok(normal));
            assert_eq!(setting.normalize(normal).as_deref(), Ok(normal));
        }
        assert!(long("a", "1").normalize("1 0").is_err());
    }

    #[test]
    fn the_error_for_a_value_out_of_bounds_names_the_bounds() {
        let cases = [
            (
                int("a", "1").at_least(1),
                "0",
                Some("a whole number of at least 1"),
            ),
            (int("a", "1").at_least(1), "1", None),
            (list("a", "").node_ids(), "1, 2", None),
            (list("a", "").node_ids(), "1,x", Some("comma-separated node ids")),
            (int("a", "1"), "4294967296", Some("a whole number of 32 bits")),
            (short("a", "1"), "40000", Some("a whole number of 16 bits")),
            (long("a", "1"), "4294967296", None),
            (
                int("a", "-1").either(-1, 1, 9),
                "0",
                Some("a whole number from 1 to 9, or -1"),
            ),
            (int("a", "-1").either(-1, 1, 9), "-1", None),
            (boolean("a", "true"), "yes", Some("true or false")),
            (boolean("a", "true"), " TRUE ", None),
            (
                double("a", "0.5").fraction(0.0, 1.0),
                "1.5",
                Some("a number from 0 to 1"),
            ),
            (
                double("a", "0.5").fraction(0.0, 1.0),
                "NaN",
                Some("a number from 0 to 1"),
            ),
            (
                list("a", "").words(&["x", "y"]),
                "x, z",
                Some("a comma-separated list of: x, y"),
            ),
            (list("a", "").words(&["x", "y"]), "y,x", None),
            (list("a", "").replicas(), "*", None),
            (
                list("a", "").replicas(),
                "0:1,2",
                Some("*, or a list like 0:1,1:2 (partition:broker)"),
            ),
            (string("a", "x").words(&["x", "y"]), "X", Some("one of: x, y")),
            (string("a", "x").words_any_case(&["x", "y"]), "X", None),
        ];
        for (setting, value, want) in cases {
            let got = setting.check(value).err().map(|invalid| invalid.allowed);
            assert_eq!(got.as_deref(), want, "{:?} = {value}", setting.kind);
        }
    }
}
