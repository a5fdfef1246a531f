//! The sets of characters that Java's patterns name: `\w`, `\p{Lu}`, and letters in any case.

use regex_syntax::hir::{Class, ClassUnicode, ClassUnicodeRange, HirKind};

/// A set of characters.
pub(crate) type CharSet = ClassUnicode;

/// Each name with its characters in ASCII, and with those under the flag `U`, in the syntax of `regex_syntax`.
const POSIX: [(&str, &str, &str); 14] = [
    ("Lower", "a-z", r"\p{Lowercase}"),
    ("Upper", "A-Z", r"\p{Uppercase}"),
    ("ASCII", r"\x00-\x7f", r"\x00-\x7f"),
    ("Alpha", "a-zA-Z", r"\p{Alphabetic}"),
    ("Digit", "0-9", r"\p{Nd}"),
    ("Alnum", "a-zA-Z0-9", r"\p{Alphabetic}\p{Nd}"),
    ("Punct", "[:punct:]", r"\p{P}"),
    ("Graph", "!-~", r"^\s\p{Cc}\p{Cn}"),
    ("Print", " -~", r"^\p{Zl}\p{Zp}\p{Cc}\p{Cn}"),
    ("Blank", r" \t", r"\p{Zs}\t"),
    ("Cntrl", r"\x00-\x1f\x7f", r"\p{Cc}"),
    ("XDigit", "0-9a-fA-F", r"\p{Nd}\p{Hex_Digit}"),
    ("Space", r" \t-\r", r"\s"),
    ("Word", "a-zA-Z0-9_", r"\w"),
];

const JAVA_CLASSES: [(&str, &str); 7] = [
    ("javaLowerCase", r"\p{Lowercase}"),
    ("javaUpperCase", r"\p{Uppercase}"),
    ("javaAlphabetic", r"\p{Alphabetic}"),
    ("javaLetter", r"\p{L}"),
    ("javaDigit", r"\p{Nd}"),
    ("javaLetterOrDigit", r"\p{L}\p{Nd}"),
    ("javaWhitespace", r"\t-\r\x1c-\x1f\p{Z}--[\xa0\u2007\u202f]"),
];

/// The characters from one to another.
pub(crate) fn range(first: char, last: char) -> CharSet {
    CharSet::new([ClassUnicodeRange::new(first, last)])
}

pub(crate) fn contains(set: &CharSet, letter: char) -> bool {
    let at = set.ranges().partition_point(|range| range.end() < letter);
    set.ranges().get(at).is_some_and(|range| range.start() <= letter)
}

/// Parses the contents of a character class, given without its brackets.
fn parse_class(class: &str) -> Option<CharSet> {
    match regex_syntax::parse(&format!("[{class}]")).ok()?.into_kind() {
        HirKind::Class(Class::Unicode(set)) => Some(set),
        HirKind::Literal(literal) => {
            let only = std::str::from_utf8(&literal.0).ok()?.chars().next()?;
            Some(range(only, only))
        }
        _ => None,
    }
}

/// The set of `\d`, `\s`, `\w`, `\h` or `\v`, by the letter in lower case.
pub(crate) fn escape_class(letter: char, is_unicode: bool) -> Option<CharSet> {
    match letter {
        'd' => named_class("Digit", is_unicode, false),
        's' => named_class("Space", is_unicode, false),
        'w' => named_class("Word", is_unicode, false),
        'h' => parse_class(r" \t\xa0\u1680\u180e\u2000-\u200a\u202f\u205f\u3000"),
        'v' => parse_class(r"\n-\r\x85\u2028\u2029"),
        _ => None,
    }
}

/// The set of `\p{name}`; `None` for an unknown name, and for blocks of Unicode.
pub(crate) fn named_class(name: &str, is_unicode: bool, ignores_case: bool) -> Option<CharSet> {
    let (name, is_unicode) = name
        .strip_prefix("Is")
        .map_or((name, is_unicode), |name| (name, true));
    let name = match name {
        "Lower" | "Upper" if ignores_case && !is_unicode => "Alpha",
        "Lu" | "Ll" | "Lt" if ignores_case => "LC",
        "Lower" | "Upper" | "Lowercase" | "Uppercase" | "javaLowerCase" | "javaUpperCase" if ignores_case => {
            "Cased"
        }
        name => name,
    };
    if let Some((_, ascii, unicode)) = POSIX.iter().find(|(known, ..)| *known == name) {
        return parse_class(if is_unicode { unicode } else { ascii });
    }
    if let Some((_, class)) = JAVA_CLASSES.iter().find(|(known, _)| *known == name) {
        return parse_class(class);
    }
    let is_name = name
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "_=".contains(c));
    is_name.then(|| parse_class(&format!(r"\p{{{name}}}")))?
}

/// Adds the other case of each letter of ASCII.
pub(crate) fn fold_ascii(set: &mut CharSet) {
    for (first, last) in [('a', 'z'), ('A', 'Z')] {
        let mut letters = range(first, last);
        letters.intersect(set);
        let other = |letter: char| char::from(letter as u8 ^ 0x20);
        let others = letters.iter();
        set.union(&CharSet::new(others.map(|range| {
            ClassUnicodeRange::new(other(range.start()), other(range.end()))
        })));
    }
}
