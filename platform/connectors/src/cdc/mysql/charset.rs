//! Character sets. The binlog stores text in the character set of its column or its client. Pure.

use std::borrow::Cow;
use std::collections::BTreeMap;

use encoding_rs as encodings;

use super::code_pages;

/// The character set of each collation, by its id.
pub(crate) type Collations = BTreeMap<u16, String>;

pub(crate) const BINARY: &str = "binary";

/// The name that all servers understand alike.
pub(crate) fn canonical(name: &str) -> String {
    match name.to_ascii_lowercase().as_str() {
        "utf8" => "utf8mb3".to_owned(),
        name => name.to_owned(),
    }
}

/// `None` for the collations of MariaDB that fit several character sets.
pub(crate) fn of_collation(name: &str) -> Option<String> {
    let charset = canonical(name.split('_').next()?);
    (!charset.starts_with("uca")).then_some(charset)
}

/// The maximum number of bytes of a character.
pub(crate) fn width(charset: &str) -> u32 {
    match charset {
        "utf8mb4" | "utf16" | "utf16le" | "utf32" | "gb18030" => 4,
        "utf8mb3" | "ujis" | "eucjpms" => 3,
        "ucs2" | "big5" | "gbk" | "gb2312" | "sjis" | "cp932" | "euckr" => 2,
        _ => 1,
    }
}

/// How to decode text.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum CharsetDecoder {
    Utf8,
    Utf32,
    Table(&'static encodings::Encoding),
    /// An encoding that differs from the server's in some characters. Each pair has the encoding's character and the
    /// server's.
    Amended(&'static encodings::Encoding, &'static [(char, char)]),
    /// One byte for each character: ASCII below this byte, and then the characters of a table in [`code_pages`].
    CodePage(u8, &'static str),
    /// Only the characters of ASCII are known.
    Unknown,
}

/// Where Microsoft's tables for Japanese differ from those of the standard.
const JIS: &[(char, char)] = &[
    ('\u{ff3c}', '\\'),
    ('\u{ff5e}', '\u{301c}'),
    ('\u{2225}', '\u{2016}'),
    ('\u{ff0d}', '\u{2212}'),
    ('\u{ffe0}', '\u{a2}'),
    ('\u{ffe1}', '\u{a3}'),
    ('\u{ffe2}', '\u{ac}'),
];

/// The same for Big5.
const BIG5: &[(char, char)] = &[
    ('\u{2027}', '\u{2022}'),
    ('\u{fe51}', '\u{ff64}'),
    ('\u{af}', '\u{203e}'),
    ('\u{ff5e}', '\u{223c}'),
    ('\u{2295}', '\u{2641}'),
    ('\u{2299}', '\u{2609}'),
    ('\u{2215}', '\u{ff0f}'),
    ('\u{fe68}', '\u{ff3c}'),
    ('\u{ffe5}', '\u{a5}'),
    ('\u{ffe0}', '\u{a2}'),
    ('\u{ffe1}', '\u{a3}'),
];

impl CharsetDecoder {
    pub(crate) fn for_charset(charset: &str) -> CharsetDecoder {
        CharsetDecoder::Table(match charset {
            "utf8mb4" | "utf8mb3" | BINARY => return CharsetDecoder::Utf8,
            "utf32" => return CharsetDecoder::Utf32,
            "ascii" => return CharsetDecoder::CodePage(0x80, ""),
            "armscii8" => return CharsetDecoder::CodePage(0x80, code_pages::ARMSCII8),
            "cp850" => return CharsetDecoder::CodePage(0x80, code_pages::CP850),
            "cp852" => return CharsetDecoder::CodePage(0x80, code_pages::CP852),
            "dec8" => return CharsetDecoder::CodePage(0x80, code_pages::DEC8),
            "geostd8" => return CharsetDecoder::CodePage(0x80, code_pages::GEOSTD8),
            "hp8" => return CharsetDecoder::CodePage(0x80, code_pages::HP8),
            "keybcs2" => return CharsetDecoder::CodePage(0x80, code_pages::KEYBCS2),
            "macce" => return CharsetDecoder::CodePage(0x80, code_pages::MACCE),
            "swe7" => return CharsetDecoder::CodePage(0x40, code_pages::SWE7),
            "big5" => return CharsetDecoder::Amended(encodings::BIG5, BIG5),
            "sjis" => return CharsetDecoder::Amended(encodings::SHIFT_JIS, JIS),
            "ujis" => return CharsetDecoder::Amended(encodings::EUC_JP, JIS),
            "gb2312" => {
                return CharsetDecoder::Amended(
                    encodings::GBK,
                    &[('\u{b7}', '\u{30fb}'), ('\u{2014}', '\u{2015}')],
                );
            }
            "greek" => {
                return CharsetDecoder::Amended(
                    encodings::ISO_8859_7,
                    &[('\u{2018}', '\u{2bd}'), ('\u{2019}', '\u{2bc}')],
                );
            }
            "hebrew" => return CharsetDecoder::Amended(encodings::ISO_8859_8, &[('\u{af}', '\u{203e}')]),
            "koi8u" => {
                let own = &[
                    ('\u{2219}', '\u{2022}'),
                    ('\u{45e}', '\u{255d}'),
                    ('\u{40e}', '\u{256c}'),
                ];
                return CharsetDecoder::Amended(encodings::KOI8_U, own);
            }
            "cp866" => {
                return CharsetDecoder::Amended(
                    encodings::IBM866,
                    &[('\u{2116}', '\u{207f}'), ('\u{a4}', '\u{b2}')],
                );
            }
            "ucs2" | "utf16" => encodings::UTF_16BE,
            "utf16le" => encodings::UTF_16LE,
            "latin1" => encodings::WINDOWS_1252,
            "latin2" => encodings::ISO_8859_2,
            "latin5" => encodings::WINDOWS_1254,
            "latin7" => encodings::ISO_8859_13,
            "cp1250" => encodings::WINDOWS_1250,
            "cp1251" => encodings::WINDOWS_1251,
            "cp1256" => encodings::WINDOWS_1256,
            "cp1257" => encodings::WINDOWS_1257,
            "koi8r" => encodings::KOI8_R,
            "macroman" => encodings::MACINTOSH,
            "tis620" => encodings::WINDOWS_874,
            "gbk" | "gb18030" => encodings::GB18030,
            "cp932" => encodings::SHIFT_JIS,
            "eucjpms" => encodings::EUC_JP,
            "euckr" => encodings::EUC_KR,
            _ => return CharsetDecoder::Unknown,
        })
    }

    /// `None` for bytes that are no known text.
    pub(crate) fn decode(self, bytes: &[u8]) -> Option<Cow<'_, str>> {
        match self {
            CharsetDecoder::Utf8 => std::str::from_utf8(bytes).ok().map(Cow::Borrowed),
            CharsetDecoder::CodePage(0x80, _) | CharsetDecoder::Unknown if bytes.is_ascii() => {
                CharsetDecoder::Utf8.decode(bytes)
            }
            CharsetDecoder::Table(encoding) => {
                encoding.decode_without_bom_handling_and_without_replacement(bytes)
            }
            _ => {
                let (text, has_errors) = self.decode_with_replacement(bytes)?;
                (!has_errors).then_some(Cow::Owned(text))
            }
        }
    }

    /// Decodes text with replacement characters for invalid bytes, and says whether there were any. `None` if the
    /// character set is not known.
    pub(crate) fn decode_with_replacement(self, bytes: &[u8]) -> Option<(String, bool)> {
        let mut has_errors = false;
        let mut or_replacement = |letter: Option<char>| {
            has_errors |= letter.is_none();
            letter.unwrap_or(char::REPLACEMENT_CHARACTER)
        };
        let text = match self {
            CharsetDecoder::Utf8 => {
                return CharsetDecoder::Table(encodings::UTF_8).decode_with_replacement(bytes);
            }
            CharsetDecoder::Utf32 => {
                let character = |four: &[u8]| char::from_u32(u32::from_be_bytes(four.try_into().ok()?));
                bytes.chunks(4).map(character).map(&mut or_replacement).collect()
            }
            CharsetDecoder::Amended(encoding, pairs) if encoding == encodings::BIG5 => {
                let character = |code: &[u8]| big5_character(code).map(|letter| amended(pairs, letter));
                codes(encoding, bytes)
                    .map(character)
                    .map(&mut or_replacement)
                    .collect()
            }
            CharsetDecoder::Table(encoding) => {
                let (text, has_errors) = encoding.decode_without_bom_handling(bytes);
                return Some((text.into_owned(), has_errors));
            }
            CharsetDecoder::Amended(encoding, pairs) => {
                let (text, has_errors) = encoding.decode_without_bom_handling(bytes);
                return Some((
                    text.chars().map(|letter| amended(pairs, letter)).collect(),
                    has_errors,
                ));
            }
            CharsetDecoder::CodePage(first, table) => {
                let table: Vec<char> = table.chars().collect();
                let character = |byte: &u8| match byte.checked_sub(first) {
                    None => Some(char::from(*byte)),
                    Some(at) => table
                        .get(usize::from(at))
                        .copied()
                        .filter(|letter| *letter != '\u{fffd}'),
                };
                bytes.iter().map(character).map(&mut or_replacement).collect()
            }
            CharsetDecoder::Unknown => return None,
        };
        Some((text, has_errors))
    }

    /// Whether valid text has the second code of a character that has two. cp932 has some 400 of them, and the server
    /// tells both apart in a key.
    pub(crate) fn has_duplicate_code(self, bytes: &[u8]) -> bool {
        let (encoding, pairs) = match self {
            CharsetDecoder::Table(encoding) => (encoding, &[][..]),
            CharsetDecoder::Amended(encoding, pairs) => (encoding, pairs),
            // armscii8 repeats some signs of ASCII.
            CharsetDecoder::CodePage(..) => {
                let is_ascii = |byte: &u8| self.decode(&[*byte]).is_some_and(|text| text.is_ascii());
                return bytes.iter().any(|byte| !byte.is_ascii() && is_ascii(byte));
            }
            _ => return false,
        };
        if encoding.is_single_byte() || !encoding.is_ascii_compatible() {
            return false;
        }
        let is_duplicate = |code: &[u8]| {
            let Some(text) = self.decode(code).filter(|_| !is_big5_extension(encoding, code)) else {
                return false;
            };
            let original = |letter| {
                pairs
                    .iter()
                    .find(|pair| pair.1 == letter)
                    .map_or(letter, |pair| pair.0)
            };
            let original: String = text.chars().map(original).collect();
            let (usual, _, has_no_code) = encoding.encode(&original);
            text.is_ascii() || (!has_no_code && *usual != *code)
        };
        codes(encoding, bytes)
            .filter(|code| !code[0].is_ascii())
            .any(is_duplicate)
    }
}

fn amended(pairs: &[(char, char)], letter: char) -> char {
    pairs
        .iter()
        .find(|pair| pair.0 == letter)
        .map_or(letter, |pair| pair.1)
}

/// Splits text in an encoding for Chinese, Japanese or Korean into the codes of its characters.
fn codes<'a>(encoding: &'static encodings::Encoding, mut bytes: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
    std::iter::from_fn(move || {
        let length = match bytes {
            [] => return None,
            [0..=0x80, ..] | [_] => 1,
            [0xa1..=0xdf, ..] if encoding == encodings::SHIFT_JIS => 1,
            [0x8f, _, _, ..] if encoding == encodings::EUC_JP => 3,
            [_, b'0'..=b'9', _, _, ..] if encoding == encodings::GB18030 => 4,
            _ => 2,
        };
        bytes.split_off(..length)
    })
}

fn is_big5_extension(encoding: &'static encodings::Encoding, code: &[u8]) -> bool {
    encoding == encodings::BIG5 && matches!(code, [0xc6, 0xa1..=0xff] | [0xc7 | 0xc8, _])
}

fn big5_character(code: &[u8]) -> Option<char> {
    let at = match *code {
        [0xc6, second @ 0xa1..=0xfe] => second - 0xa1,
        [0xc7, second @ 0x40..=0x7e] => second - 0x40 + 94,
        [0xc7, second @ 0xa1..=0xfe] => second - 0xa1 + 94 + 63,
        _ if is_big5_extension(encodings::BIG5, code) => return None,
        _ => {
            let text = encodings::BIG5.decode_without_bom_handling_and_without_replacement(code)?;
            // Four codes of Hong Kong's extension stand for two characters. The server does not know them.
            return text.parse().ok();
        }
    };
    code_pages::BIG5_EXTENSION.chars().nth(at.into())
}
