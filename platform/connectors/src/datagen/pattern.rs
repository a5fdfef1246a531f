//! [`Pattern`]: makes text that a regular expression matches. Pure.

use std::ops::Range;

use rand::RngExt;
use rand::rngs::StdRng;
use regex_syntax::hir::{Class, Hir, HirKind};

/// The longest pattern. The parser takes some thousand times its length in memory, before any other limit applies.
const BYTES_MAX: usize = 4 << 10;

/// The time for parsing all patterns of a schema, by the estimate of [`parsing_us`].
pub(crate) const PARSING_US_MAX: usize = 1_000_000;

/// Without a length, `*` and `+` repeat at most this much more often than they must.
const FURTHER_MAX: u32 = 8;

/// How often text is made until it has its length. Some patterns have none that does.
const ATTEMPTS: usize = 20;

/// A regular expression, with the number of characters that its text should have.
pub(crate) struct Pattern {
    root: PatternNode,
    shortest: usize,
    length: Option<Range<usize>>,
}

enum PatternNode {
    Literal(String),
    /// Not empty.
    Class(Vec<char>),
    /// `each` is the least number of characters of `part`.
    Repeated {
        part: Box<PatternNode>,
        each: usize,
        min: u32,
        max: Option<u32>,
    },
    All(Vec<PatternNode>),
    Any(Vec<PatternNode>),
}

impl Pattern {
    /// # Errors
    /// Why it is no pattern.
    pub(crate) fn new(regex: &str, length: Option<Range<usize>>) -> Result<Pattern, String> {
        if regex.len() > BYTES_MAX {
            return Err(format!("it has more than {BYTES_MAX} bytes"));
        }
        let root = PatternNode::from_hir(&regex_syntax::parse(regex).map_err(|error| error.to_string())?)?;
        Ok(Pattern {
            shortest: root.shortest(),
            root,
            length,
        })
    }

    /// Generates a matching text. Each step uses one unit of `budget`.
    ///
    /// # Errors
    /// If the budget is used up.
    pub(crate) fn text(&self, rng: &mut StdRng, budget: &mut usize) -> Result<String, String> {
        let mut writer = TextWriter {
            rng,
            budget,
            spare: None,
            text: String::new(),
        };
        for _ in 0..ATTEMPTS {
            let expected = self.length.clone().map(|length| writer.rng.random_range(length));
            writer.spare = expected.map(|expected| expected.saturating_sub(self.shortest));
            writer.text.clear();
            writer
                .write(&self.root)
                .ok_or("the text for a regex of the schema is too long")?;
            if self
                .length
                .as_ref()
                .is_none_or(|length| length.contains(&writer.text.chars().count()))
            {
                break;
            }
        }
        Ok(writer.text)
    }
}

impl PatternNode {
    fn from_hir(hir: &Hir) -> Result<PatternNode, String> {
        let all = |parts: &[Hir]| parts.iter().map(PatternNode::from_hir).collect::<Result<_, _>>();
        Ok(match hir.kind() {
            HirKind::Empty | HirKind::Look(_) => PatternNode::Literal(String::new()),
            HirKind::Literal(literal) => {
                PatternNode::Literal(String::from_utf8_lossy(&literal.0).into_owned())
            }
            HirKind::Class(class) => {
                let ranges: Vec<_> = match class {
                    Class::Unicode(class) => class.iter().map(|range| range.start()..=range.end()).collect(),
                    Class::Bytes(class) => class
                        .iter()
                        .map(|range| char::from(range.start())..=char::from(range.end()))
                        .collect(),
                };
                let first: Vec<char> = ranges.into_iter().flatten().take(256).collect();
                // `.`, `\w`, `\d` and `[^a]` cover much of Unicode, but users mean characters that they can type.
                let typed: Vec<char> = first
                    .iter()
                    .copied()
                    .filter(|letter| (' '..='~').contains(letter))
                    .collect();
                match first.len() {
                    0 => return Err("a class has no characters".to_owned()),
                    256 if !typed.is_empty() => PatternNode::Class(typed),
                    _ => PatternNode::Class(first),
                }
            }
            HirKind::Repetition(repetition) => {
                let part = Box::new(PatternNode::from_hir(&repetition.sub)?);
                PatternNode::Repeated {
                    each: part.shortest(),
                    part,
                    min: repetition.min,
                    max: repetition.max,
                }
            }
            HirKind::Capture(capture) => PatternNode::from_hir(&capture.sub)?,
            HirKind::Concat(parts) => PatternNode::All(all(parts)?),
            HirKind::Alternation(parts) => PatternNode::Any(all(parts)?),
        })
    }

    /// The minimum number of characters.
    fn shortest(&self) -> usize {
        match self {
            PatternNode::Literal(text) => text.chars().count(),
            PatternNode::Class(_) => 1,
            PatternNode::Repeated { each, min, .. } => each.saturating_mul(*min as usize),
            PatternNode::All(parts) => parts
                .iter()
                .map(PatternNode::shortest)
                .fold(0, usize::saturating_add),
            PatternNode::Any(parts) => parts.iter().map(PatternNode::shortest).min().unwrap_or(0),
        }
    }
}

struct TextWriter<'a> {
    rng: &'a mut StdRng,
    budget: &'a mut usize,
    /// If a length is requested: how many characters must be added to the shortest text.
    spare: Option<usize>,
    text: String,
}

impl TextWriter<'_> {
    fn write(&mut self, part: &PatternNode) -> Option<()> {
        let steps = if let PatternNode::Literal(text) = part {
            text.len().max(1)
        } else {
            1
        };
        *self.budget = self.budget.checked_sub(steps)?;
        match part {
            PatternNode::Literal(text) => self.text.push_str(text),
            PatternNode::Class(letters) => self.text.push(letters[self.rng.random_range(0..letters.len())]),
            PatternNode::All(parts) => parts.iter().try_for_each(|part| self.write(part))?,
            PatternNode::Any(parts) => {
                let at = self.rng.random_range(0..parts.len());
                self.write(&parts[at])?;
            }
            PatternNode::Repeated { part, each, min, max } => {
                let further = match &mut self.spare {
                    Some(spare) => {
                        let each = (*each).max(1);
                        let further = (*spare / each).min(max.map_or(usize::MAX, |max| (max - min) as usize));
                        *spare -= further * each;
                        further
                    }
                    None => self
                        .rng
                        .random_range(0..=max.map_or(FURTHER_MAX, |max| max - min))
                        as usize,
                };
                (0..*min as usize + further).try_for_each(|_| self.write(part))?;
            }
        }
        Some(())
    }
}

/// The worst time for parsing a pattern, in microseconds. The parser cannot be stopped, and no size limit applies to it.
///
/// An escape such as `\w` copies a table. To ignore case, the parser visits each character of a class, which may be all
/// of Unicode; only a pattern with an escape, a negation or a character beyond ASCII can have such a class.
pub(crate) fn parsing_us(text: &str) -> usize {
    let is_escape = |pair: &&[u8]| pair[0] == b'\\' && pair[1].is_ascii_alphabetic();
    let escapes = text.as_bytes().windows(2).filter(is_escape).count();
    let mut wide_classes = 0;
    if escapes > 0 || text.contains('^') || !text.is_ascii() {
        let marks = ["[", "\\p", "\\P", "&&", "--", "~~"];
        wide_classes = marks.iter().map(|mark| text.matches(mark).count()).sum();
    }
    100 + text.len() + 50 * escapes + 10_000 * wide_classes
}
