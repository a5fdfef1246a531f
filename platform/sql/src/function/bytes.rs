//! Bytes, and their text encodings.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest, Md5};

use super::{Definition, Outcome, Run, octets, some_text, string};
use crate::expression::{Context, Fault};
use crate::value::Value;

pub(super) const ALL: &[Definition] = &[
    Definition {
        name: "TO_BYTES",
        about: "The bytes of a text in hex, utf8, ascii or base64",
        forms: &[("STRING, STRING -> BYTES", Run::Strict(to_bytes))],
    },
    Definition {
        name: "FROM_BYTES",
        about: "Bytes as text in hex, utf8, ascii or base64",
        forms: &[("BYTES, STRING -> STRING", Run::Strict(from_bytes))],
    },
    Definition {
        name: "ENCODE",
        about: "A text in one of hex, utf8, ascii and base64, in another of them",
        forms: &[("STRING, STRING, STRING -> STRING", Run::Strict(encode))],
    },
    Definition {
        name: "INT_FROM_BYTES",
        about: "The INTEGER of 4 bytes, BIG_ENDIAN unless told",
        forms: &[
            (
                "BYTES -> INTEGER",
                Run::Strict(|a, _| Ok(ordered(a)?.map_or(Value::Null, integer))),
            ),
            (
                "BYTES, STRING -> INTEGER",
                Run::Strict(|a, _| Ok(ordered(a)?.map_or(Value::Null, integer))),
            ),
        ],
    },
    Definition {
        name: "BIGINT_FROM_BYTES",
        about: "The BIGINT of 8 bytes, BIG_ENDIAN unless told",
        forms: &[
            (
                "BYTES -> BIGINT",
                Run::Strict(|a, _| Ok(ordered(a)?.map_or(Value::Null, big_integer))),
            ),
            (
                "BYTES, STRING -> BIGINT",
                Run::Strict(|a, _| Ok(ordered(a)?.map_or(Value::Null, big_integer))),
            ),
        ],
    },
    Definition {
        name: "DOUBLE_FROM_BYTES",
        about: "The DOUBLE of 8 bytes, BIG_ENDIAN unless told",
        forms: &[
            (
                "BYTES -> DOUBLE",
                Run::Strict(|a, _| Ok(ordered(a)?.map_or(Value::Null, real))),
            ),
            (
                "BYTES, STRING -> DOUBLE",
                Run::Strict(|a, _| Ok(ordered(a)?.map_or(Value::Null, real))),
            ),
        ],
    },
    Definition {
        name: "MD5",
        about: "The MD5 checksum of a text, in hex",
        forms: &[(
            "STRING -> STRING",
            Run::Strict(|a, _| Ok(Value::text(hex::encode(Md5::digest(string(a, 0).as_bytes()))))),
        )],
    },
];

fn decoded(text: &str, encoding: &str) -> Result<Vec<u8>, Fault> {
    match encoding.to_lowercase().as_str() {
        "utf8" => Ok(text.as_bytes().to_vec()),
        "ascii" => Ok(text
            .chars()
            .map(|c| if c.is_ascii() { c as u8 } else { b'?' })
            .collect()),
        "base64" => STANDARD
            .decode(text)
            .map_err(|error| format!("no base64: {error}")),
        "hex" => hex(text).ok_or_else(|| format!("no hex: {text}")),
        _ => Err(format!(
            "Supported input and output encodings are: hex, utf8, ascii, and base64, and not {encoding}"
        )),
    }
}

fn hex(text: &str) -> Option<Vec<u8>> {
    let digits = match text.strip_prefix("0x") {
        Some(digits) => digits.to_owned(),
        None => match text.strip_prefix("X'").or_else(|| text.strip_prefix("x'")) {
            // Only this encoding refuses an odd number of digits.
            Some(quoted) => quoted
                .strip_suffix('\'')
                .filter(|digits| digits.len() % 2 == 0)?
                .to_owned(),
            None => return pairs(text),
        },
    };
    let padded = if digits.len() % 2 == 1 {
        format!("0{digits}")
    } else {
        digits
    };
    pairs(&padded)
}

fn pairs(digits: &str) -> Option<Vec<u8>> {
    let bytes = digits.as_bytes();
    if bytes.len() % 2 == 1 || !bytes.iter().all(u8::is_ascii_hexdigit) {
        return None;
    }
    let pair = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    bytes.chunks(2).map(pair).collect()
}

fn encoded(bytes: &[u8], encoding: &str) -> Result<String, Fault> {
    match encoding.to_lowercase().as_str() {
        "utf8" => Ok(String::from_utf8_lossy(bytes).into_owned()),
        "ascii" => {
            let char = |&byte: &u8| {
                if byte.is_ascii() {
                    char::from(byte)
                } else {
                    char::REPLACEMENT_CHARACTER
                }
            };
            Ok(bytes.iter().map(char).collect())
        }
        "base64" => Ok(STANDARD.encode(bytes)),
        "hex" => Ok(hex::encode(bytes)),
        _ => Err(format!(
            "Supported input and output encodings are: hex, utf8, ascii, and base64, and not {encoding}"
        )),
    }
}

fn to_bytes(a: &[Value], _: &Context) -> Outcome {
    Ok(Value::Bytes(decoded(string(a, 0), string(a, 1))?.into()))
}

fn from_bytes(a: &[Value], _: &Context) -> Outcome {
    let text = encoded(octets(a, 0), string(a, 1))?;
    Ok(Value::text(if string(a, 1).eq_ignore_ascii_case("hex") {
        text.to_uppercase()
    } else {
        text
    }))
}

fn encode(a: &[Value], _: &Context) -> Outcome {
    some_text(Some(encoded(
        &decoded(string(a, 0), string(a, 1))?,
        string(a, 2),
    )?))
}

/// The bytes in big-endian order.
fn ordered(a: &[Value]) -> Result<Option<Vec<u8>>, Fault> {
    let mut bytes = octets(a, 0).to_vec();
    match a.get(1).and_then(Value::as_text).unwrap_or("BIG_ENDIAN") {
        "BIG_ENDIAN" => {}
        "LITTLE_ENDIAN" => bytes.reverse(),
        other => {
            return Err(format!(
                "Byte order must be BIG_ENDIAN or LITTLE_ENDIAN, and not {other}"
            ));
        }
    }
    Ok(Some(bytes))
}

fn integer(bytes: Vec<u8>) -> Value {
    bytes
        .try_into()
        .map_or(Value::Null, |bytes| Value::Integer(i32::from_be_bytes(bytes)))
}

fn big_integer(bytes: Vec<u8>) -> Value {
    bytes
        .try_into()
        .map_or(Value::Null, |bytes| Value::BigInt(i64::from_be_bytes(bytes)))
}

fn real(bytes: Vec<u8>) -> Value {
    bytes
        .try_into()
        .map_or(Value::Null, |bytes| Value::Double(f64::from_be_bytes(bytes)))
}
