//! Text that is not valid Unicode, such as half an emoji. It gets replacement characters, and is counted. Pure.
//!
//! U+FFFD alone would make different keys equal. So in a key, each invalid byte becomes U+FFFD, `%` and the byte in
//! hexadecimal.

use std::fmt::Write;

use tokio::time::Instant;

use crate::counted_warning::CountedWarning;
use crate::settings::RawConfig;

/// What precedes the two digits of an escaped byte.
pub const ESCAPE: &str = "\u{fffd}%";

/// The text for these bytes in a value or in a key.
pub fn replaced(bytes: &[u8], is_key: bool) -> String {
    match is_key {
        true => escaped(bytes),
        false => String::from_utf8_lossy(bytes).into_owned(),
    }
}

/// Text that no other bytes get. Valid text stays as it is, unless it spells an escape.
pub fn escaped(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for (at, letter) in chunk.valid().char_indices() {
            match escaped_byte(&chunk.valid().as_bytes()[at..]) {
                Some(_) => escape("\u{fffd}".as_bytes(), &mut text),
                None => text.push(letter),
            }
        }
        escape(chunk.invalid(), &mut text);
    }
    text
}

/// Text for bytes that are invalid in a character set other than UTF-8. No other bytes get it, and no valid text does,
/// since [`escaped`] keeps the `%` of an escape that such a text spells.
pub fn escaped_non_ascii(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for byte in bytes {
        match byte {
            b' '..=b'~' if *byte != b'%' => text.push(char::from(*byte)),
            _ => escape(&[*byte], &mut text),
        }
    }
    text
}

/// The inverse of [`escaped`].
pub fn unescaped(text: &str) -> Vec<u8> {
    let (mut rest, mut bytes) = (text.as_bytes(), Vec::new());
    while let Some(first) = rest.first() {
        let (byte, length) = escaped_byte(rest).map_or((*first, 1), |byte| (byte, ESCAPE.len() + 2));
        bytes.push(byte);
        rest = &rest[length..];
    }
    bytes
}

fn escape(bytes: &[u8], text: &mut String) {
    for byte in bytes {
        // Writing to a string cannot fail.
        let _ = write!(text, "{ESCAPE}{byte:02X}");
    }
}

/// The byte of the escape that a text begins with.
fn escaped_byte(text: &[u8]) -> Option<u8> {
    let digits = text.strip_prefix(ESCAPE.as_bytes())?.get(..2)?;
    let is_upper = !digits.iter().any(u8::is_ascii_lowercase);
    hex::decode(digits).ok().filter(|_| is_upper)?.pop()
}

/// Replaces the escapes of unpaired surrogates in JSON, which its grammar allows. `None` if there are none.
pub(crate) fn without_lone_surrogates(json: &[u8], is_key: bool) -> Option<Vec<u8>> {
    let code_unit = |bytes: &[u8]| {
        let digits = hex::decode(bytes.strip_prefix(b"\\u")?.get(..4)?).ok()?;
        Some(u16::from_be_bytes(digits.try_into().ok()?))
    };
    let (mut rest, mut out) = (json, Vec::with_capacity(json.len()));
    while let Some(first) = rest.first() {
        let length = match code_unit(rest) {
            Some(0xd800..0xdc00) if matches!(code_unit(&rest[6..]), Some(0xdc00..0xe000)) => 12,
            Some(unit @ 0xd800..0xe000) => {
                // The bytes that UTF-8 would have for it.
                let bytes = [0xed, 0x80 | (unit >> 6 & 0x3f) as u8, 0x80 | (unit & 0x3f) as u8];
                let text = if is_key {
                    escaped(&bytes)
                } else {
                    "\u{fffd}".to_owned()
                };
                out.extend(text.as_bytes());
                rest = &rest[6..];
                continue;
            }
            _ if *first == b'\\' => rest.len().min(2),
            _ => 1,
        };
        out.extend(&rest[..length]);
        rest = &rest[length..];
    }
    (out != json).then_some(out)
}

/// Whether a connector makes keys from the fields of values, so that their text has to be treated like that of keys.
pub fn has_keys_in_values(raw_config: &RawConfig) -> bool {
    let takes_keys = |value: &str| {
        value.eq_ignore_ascii_case("record_value")
            || value.ends_with("ValueToKey")
            || value.ends_with("EventRouter")
    };
    raw_config.values().any(|value| takes_keys(value.trim()))
}

/// Counts the values of a task that got replacement characters.
#[derive(Debug, Default)]
pub struct ReplacementCounter(CountedWarning);

impl ReplacementCounter {
    /// Counts a value. `location` names its record or its column.
    pub fn add(&self, location: String) {
        self.0.add(location);
    }

    /// The warning for the task's status.
    pub fn warning(&self, now: Instant) -> Option<String> {
        self.0.warning(now, |values, last| {
            format!(
                "invalid text got replacement characters. Values since the task started: {values}; the last was in {last}"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::counted_warning::WARNING_INTERVAL;

    #[test]
    fn different_keys_stay_different() {
        let parts: [&[u8]; 8] = [
            b"",
            b"\xed\xa0\xbd",
            b"\xef\xbf\xbd",
            b"\xef",
            b"%",
            b"ED",
            b"E",
            b"\xc3\xa9",
        ];
        for number in 0..8_usize.pow(4) {
            let bytes = [0, 3, 6, 9].map(|shift| parts[number >> shift & 7]).concat();
            assert_eq!(unescaped(&escaped(&bytes)), bytes);
            assert_eq!(unescaped(&escaped_non_ascii(&bytes)), bytes);
        }
        assert_eq!(replaced(b"a\xff", true), "a\u{fffd}%FF");
        assert_eq!(replaced(b"a\xff", false), "a\u{fffd}");
        assert_eq!(escaped("50\u{fffd}% é".as_bytes()), "50\u{fffd}% é");
    }

    #[test]
    fn only_unpaired_surrogates_are_replaced_in_json() {
        for (json, is_key, expected) in [
            (r#""a\ud83d""#, false, Some("\"a\u{fffd}\"")),
            (
                r"\uDE00\ud83d\ud83d\ude00",
                false,
                Some("\u{fffd}\u{fffd}\\ud83d\\ude00"),
            ),
            (r"\ud83d", true, Some("\u{fffd}%ED\u{fffd}%A0\u{fffd}%BD")),
            (r"\\ud83d \u00e9 \ud83 \", false, None),
        ] {
            let repaired = without_lone_surrogates(json.as_bytes(), is_key);
            assert_eq!(repaired.as_deref(), expected.map(str::as_bytes), "{json}");
        }
    }

    #[test]
    fn the_warning_comes_at_once_and_its_count_follows_at_intervals() {
        let (counter, now) = (ReplacementCounter::default(), Instant::now());
        assert_eq!(counter.warning(now), None);
        for (location, now, end) in [
            ("a", now, "1; the last was in a"),
            ("b", now, "1; the last was in a"),
            ("c", now + WARNING_INTERVAL, "3; the last was in c"),
        ] {
            counter.add(location.to_owned());
            assert!(counter.warning(now).unwrap().ends_with(end));
        }
    }
}
