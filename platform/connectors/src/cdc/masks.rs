//! Hides the values of columns: `column.mask.*` and `column.truncate.*`. Pure.

use std::sync::Arc;

use aws_lc_rs::digest;
use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::data::{Kind, Schema, Value};
use md5::{Digest, Md5};

use crate::postgres::text_parser::Encoding;

/// The longest mask of asterisks. Every record carries it.
const STARS_MAX: usize = 1 << 16;

/// Replaces the reason why a value of a masked column cannot be converted, which may quote the value.
pub(crate) const UNQUOTED_FAILURE: &str = "its value has no place in the type of its column's schema";

/// How a column's values are masked.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Mask {
    /// This text, also in place of null.
    Fixed(klamm_protocol::Str),
    /// The hash of salt and value, in hexadecimal digits.
    Hash {
        /// `None` for MD5.
        algorithm: Option<&'static digest::Algorithm>,
        salt: String,
        /// Debezium's first version hashes the value as Java serializes it.
        is_serialized: bool,
    },
    /// The first characters or bytes.
    Truncate(usize),
    /// Null, for a column that its own mask cannot apply to.
    Null,
}

/// A column that a mask is meant for.
pub(crate) struct MaskedColumn<'a> {
    pub name: &'a str,
    /// The maximum number of characters of its values, if its type says so.
    pub length: Option<usize>,
    pub is_key: bool,
    /// Whether it has text or bytes.
    pub is_truncatable: bool,
}

impl Mask {
    /// The mask that a setting's name describes; `None` for other settings.
    pub(crate) fn parse(name: &str) -> Option<Result<Mask, String>> {
        let rest = name.strip_prefix("column.")?;
        if !rest.starts_with("mask.") && !rest.starts_with("truncate.") {
            return None;
        }
        let count = |prefix| {
            rest.strip_prefix(prefix)?
                .strip_suffix(".chars")?
                .parse::<usize>()
                .ok()
        };
        let stars = count("mask.with.").filter(|&count| count <= STARS_MAX);
        let mask = stars.map(|count| Mask::Fixed("*".repeat(count).into()));
        let mask = mask.or_else(|| count("truncate.to.").map(Mask::Truncate));
        Some(
            mask.or_else(|| Mask::hash(rest.strip_prefix("mask.hash.")?))
                .ok_or_else(|| {
                    "there are column.mask.with.N.chars, column.truncate.to.N.chars and \
             column.mask.hash[.v2].ALGORITHM.with.salt.SALT, with MD5, SHA-1, SHA-2 or SHA-3"
                        .to_owned()
                }),
        )
    }

    fn hash(name: &str) -> Option<Mask> {
        let second = name.strip_prefix("v2.");
        let (algorithm, salt) = second.unwrap_or(name).split_once(".with.salt.")?;
        let algorithm = match algorithm.to_ascii_uppercase().replace('-', "").as_str() {
            "MD5" => None,
            "SHA" | "SHA1" => Some(&digest::SHA1_FOR_LEGACY_USE_ONLY),
            "SHA224" => Some(&digest::SHA224),
            "SHA256" => Some(&digest::SHA256),
            "SHA384" => Some(&digest::SHA384),
            "SHA512" => Some(&digest::SHA512),
            "SHA512/256" => Some(&digest::SHA512_256),
            "SHA3256" => Some(&digest::SHA3_256),
            "SHA3384" => Some(&digest::SHA3_384),
            "SHA3512" => Some(&digest::SHA3_512),
            _ => return None,
        };
        Some(Mask::Hash {
            algorithm,
            salt: salt.to_owned(),
            is_serialized: second.is_none(),
        })
    }

    /// The schema of a column under this mask, and the mask to apply; `None` if no value is long enough to be cut. As in
    /// Debezium, a mask applies to text, and a truncation also to bytes. Other columns become null.
    ///
    /// # Errors
    /// [`ConnectError::Config`] if that would make a key null.
    pub(crate) fn for_column(
        &self,
        schema: &Schema,
        table: &str,
        column: &MaskedColumn<'_>,
    ) -> Result<Option<(Arc<Schema>, Mask)>, ConnectError> {
        let mask = match self {
            Mask::Truncate(most) if column.length.is_some_and(|length| length <= *most) => return Ok(None),
            Mask::Truncate(_) if column.is_truncatable => self.clone(),
            Mask::Fixed(_) | Mask::Hash { .. } if schema.kind == Kind::String => self.clone(),
            _ if column.is_key => {
                return Err(ConnectError::Config(format!(
                    "table {table}: the key column {} is no text, so it cannot be hashed. Name other columns in \
                     message.key.columns",
                    column.name
                )));
            }
            _ => Mask::Null,
        };
        let mut masked = match &mask {
            Mask::Truncate(most) => schema.clone().with("truncateLength", most.to_string()),
            _ => schema.clone().with("masked", "true"),
        };
        // The default is the value of many rows, and converters write it in place of null.
        masked.optional |= masked.default.take().is_some() || mask == Mask::Null;
        Ok(Some((Arc::new(masked), mask)))
    }

    /// The value for the topic, if that is the same for all rows.
    pub(crate) fn constant(&self) -> Option<Value> {
        match self {
            Mask::Fixed(text) => Some(Value::String(text.clone())),
            Mask::Null => Some(Value::Null),
            Mask::Hash { .. } | Mask::Truncate(_) => None,
        }
    }

    /// The value for the topic. A hash is cut to the `length` of its column.
    pub(crate) fn apply(&self, value: Value, length: Option<usize>) -> Value {
        match (self, value) {
            (Mask::Truncate(most), Value::String(text)) => {
                // Java counts UTF-16 units.
                let mut units = 0;
                let fits = |c: &char| {
                    units += c.len_utf16();
                    units <= *most
                };
                Value::String(text.chars().take_while(fits).collect::<String>().into())
            }
            (Mask::Truncate(most), Value::Bytes(bytes)) => {
                Value::Bytes(bytes.slice(..bytes.len().min(*most)))
            }
            (
                Mask::Hash {
                    algorithm,
                    salt,
                    is_serialized,
                },
                Value::String(text),
            ) => {
                let own = if *is_serialized {
                    serialized(&text)
                } else {
                    text.as_bytes().to_vec()
                };
                let input = [salt.as_bytes(), &own].concat();
                let mut digits = match algorithm {
                    Some(algorithm) => hex(digest::digest(algorithm, &input).as_ref()),
                    None => hex(&Md5::digest(&input)),
                };
                digits.truncate(length.unwrap_or(usize::MAX));
                Value::String(digits.into())
            }
            _ => self.constant().unwrap_or(Value::Null),
        }
    }
}

fn hex(bytes: &[u8]) -> String {
    Encoding::Hex.encode(bytes)
}

/// A string as Java's `ObjectOutputStream` writes it: a header, the length, and each UTF-16 unit in modified UTF-8.
fn serialized(text: &str) -> Vec<u8> {
    let mut encoded = Vec::with_capacity(text.len());
    for unit in text.encode_utf16() {
        let [high, low] = unit.to_be_bytes();
        let (middle, last) = ((high << 2 | low >> 6) & 0x3f, 0x80 | low & 0x3f);
        match unit {
            1..0x80 => encoded.push(low),
            0 | 0x80..0x800 => encoded.extend([0xc0 | middle, last]),
            _ => encoded.extend([0xe0 | high >> 4, 0x80 | middle, last]),
        }
    }
    let (tag, length) = match u16::try_from(encoded.len()) {
        Ok(length) => (0x74, length.to_be_bytes().to_vec()),
        Err(_) => (0x7c, (encoded.len() as u64).to_be_bytes().to_vec()),
    };
    [&[0xac, 0xed, 0, 5, tag], &length[..], &encoded[..]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_hidden_as_by_debezium() {
        for (name, value, length, expected) in [
            ("mask.with.3.chars", Value::Null, None, Value::text("***")),
            (
                "truncate.to.2.chars",
                Value::text("éa😀"),
                None,
                Value::text("éa"),
            ),
            (
                "truncate.to.3.chars",
                Value::text("éa😀"),
                None,
                Value::text("éa"),
            ),
            (
                "truncate.to.1.chars",
                Value::Bytes(vec![1, 2].into()),
                None,
                Value::Bytes(vec![1].into()),
            ),
            ("mask.hash.MD5.with.salt.a", Value::Null, None, Value::Null),
            (
                "mask.hash.v2.MD5.with.salt.a",
                Value::text("bc"),
                None,
                Value::text("900150983cd24fb0d6963f7d28e17f72"),
            ),
            (
                "mask.hash.v2.SHA-256.with.salt.a",
                Value::text("bc"),
                Some(8),
                Value::text("ba7816bf"),
            ),
        ] {
            let mask = Mask::parse(&format!("column.{name}")).unwrap().unwrap();
            assert_eq!(mask.apply(value, length), expected, "{name}");
        }
        assert_eq!(hex(&serialized("a\0é😀")), "aced000574000b61c080c3a9eda0bdedb880");
        for name in [
            "mask.with.x.chars",
            "mask.hash.MD2.with.salt.a",
            "truncate.to.-1.chars",
        ] {
            assert!(Mask::parse(&format!("column.{name}")).unwrap().is_err(), "{name}");
        }
    }
}
