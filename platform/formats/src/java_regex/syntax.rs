//! Parses a pattern of `java.util.regex` to a tree. Flags take effect here, so the tree has none.

use super::classes::{self, CharSet};

/// Charges a number of steps, each about a nanosecond. An error ends the work.
pub type ChargeFn<'a> = &'a dyn Fn(usize) -> Result<(), String>;

/// How deep groups and classes may be nested.
const DEPTH_MAX: usize = 50;

/// The steps for looking up a named class, and for each range of a set that is built.
const LOOK_UP_STEPS: usize = 20_000;
const RANGE_STEPS: usize = 50;

/// A condition on a position in the text.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Anchor {
    Start,
    End,
    /// `\G`.
    LastMatch,
    /// With `is_unix`, only `\n` ends a line.
    LineStart {
        is_unix: bool,
    },
    LineEnd {
        is_unix: bool,
        is_any_line: bool,
    },
    WordBoundary {
        is_positive: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CaseFolding {
    Exact,
    Ascii,
    Unicode,
}

#[derive(Debug)]
pub(crate) enum RegexNode {
    /// One character of the set with this index.
    Set(usize),
    Anchor(Anchor),
    Sequence(Vec<RegexNode>),
    Choice(Vec<RegexNode>),
    Group(usize, Box<RegexNode>),
    Reference(usize, CaseFolding),
    Atomic(Box<RegexNode>),
    Look {
        is_behind: bool,
        is_positive: bool,
        inner: Box<RegexNode>,
    },
    Repeat {
        least: usize,
        most: Option<usize>,
        is_greedy: bool,
        inner: Box<RegexNode>,
    },
}

impl RegexNode {
    /// The fewest and the most characters that it matches.
    pub(crate) fn lengths(&self) -> (usize, usize) {
        match self {
            RegexNode::Set(_) => (1, 1),
            RegexNode::Anchor(_) | RegexNode::Look { .. } => (0, 0),
            RegexNode::Reference(..) => (0, usize::MAX),
            RegexNode::Group(_, inner) | RegexNode::Atomic(inner) => inner.lengths(),
            RegexNode::Sequence(all) => all.iter().map(RegexNode::lengths).fold((0, 0), |sum, one| {
                (sum.0.saturating_add(one.0), sum.1.saturating_add(one.1))
            }),
            RegexNode::Choice(all) => all
                .iter()
                .map(RegexNode::lengths)
                .fold((usize::MAX, 0), |both, one| {
                    (both.0.min(one.0), both.1.max(one.1))
                }),
            RegexNode::Repeat {
                least, most, inner, ..
            } => {
                let (fewest, longest) = inner.lengths();
                (
                    fewest.saturating_mul(*least),
                    longest.saturating_mul(most.unwrap_or(usize::MAX)),
                )
            }
        }
    }
}

#[derive(Debug)]
pub(crate) struct RegexAst {
    pub root: RegexNode,
    pub sets: Vec<CharSet>,
    /// The name of each group. Group 0 is the whole match.
    pub groups: Vec<Option<String>>,
    pub has_references: bool,
}

/// The flags in `(?idmsuxU)`, one bit each in this order.
#[derive(Clone, Copy)]
struct Flags(u8);

impl Flags {
    fn bit(letter: char) -> Option<u8> {
        "idmsuxU".find(letter).map(|at| 1 << at)
    }

    fn has(self, letter: char) -> bool {
        Flags::bit(letter).is_some_and(|bit| self.0 & bit != 0)
    }

    fn case(self) -> CaseFolding {
        match (self.has('i'), self.has('u')) {
            (false, _) => CaseFolding::Exact,
            (true, false) => CaseFolding::Ascii,
            (true, true) => CaseFolding::Unicode,
        }
    }
}

/// What an escape or a member of a class stands for.
enum ClassMember {
    Letter(char),
    Set(CharSet),
}

struct Parser<'a> {
    letters: Vec<char>,
    at: usize,
    flags: Flags,
    depth: usize,
    tree: RegexAst,
    charge: ChargeFn<'a>,
}

/// # Errors
/// What is wrong with the pattern or not supported, and those of `charge`.
pub(crate) fn parse(pattern: &str, ignores_case: bool, charge: ChargeFn<'_>) -> Result<RegexAst, String> {
    let bits = "iu".chars().filter(|_| ignores_case).filter_map(Flags::bit);
    let mut parser = Parser {
        letters: expand_quotes(pattern),
        at: 0,
        flags: Flags(bits.sum()),
        depth: 0,
        tree: RegexAst {
            root: RegexNode::Sequence(Vec::new()),
            sets: Vec::new(),
            groups: vec![None],
            has_references: false,
        },
        charge,
    };
    parser.tree.root = parser.choice()?;
    match parser.peek() {
        Some(_) => Err("Unmatched closing ')'".to_owned()),
        None => Ok(parser.tree),
    }
}

/// Replaces `\Q...\E` by an escape for each character.
fn expand_quotes(pattern: &str) -> Vec<char> {
    let (mut letters, mut rest) = (Vec::new(), pattern.chars());
    while let Some(letter) = rest.next() {
        match rest.as_str().strip_prefix('Q').filter(|_| letter == '\\') {
            Some(quoted) => {
                let (quoted, after) = quoted.split_once(r"\E").unwrap_or((quoted, ""));
                for letter in quoted.chars() {
                    letters.extend(format!(r"\x{{{:x}}}", u32::from(letter)).chars());
                }
                rest = after.chars();
            }
            None if letter == '\\' => letters.extend([letter].into_iter().chain(rest.next())),
            None => letters.push(letter),
        }
    }
    letters
}

impl Parser<'_> {
    /// Returns the next character, after skipping the white space and comments that the flag `x` allows.
    fn peek(&mut self) -> Option<char> {
        while self.flags.has('x') {
            match self.letters.get(self.at) {
                Some(' ' | '\t'..='\r') => self.at += 1,
                Some('#') => {
                    let comment = self.letters[self.at..].iter();
                    self.at += comment
                        .take_while(|letter| !matches!(letter, '\n' | '\r'))
                        .count();
                }
                _ => break,
            }
        }
        self.letters.get(self.at).copied()
    }

    fn take(&mut self) -> Option<char> {
        let letter = *self.letters.get(self.at)?;
        self.at += 1;
        Some(letter)
    }

    fn skip(&mut self, letter: char) -> bool {
        let is_there = self.peek() == Some(letter);
        self.at += usize::from(is_there);
        is_there
    }

    fn is_at(&self, text: &str) -> bool {
        let rest = self.letters[self.at..].iter().copied();
        rest.take(text.len()).eq(text.chars())
    }

    /// Parses a number of up to `most` digits.
    fn number(&mut self, radix: u32, most: usize) -> Option<u32> {
        let rest = self.letters[self.at..].iter().take(most);
        let digits: String = rest.take_while(|digit| digit.is_digit(radix)).collect();
        self.at += digits.len();
        u32::from_str_radix(&digits, radix).ok()
    }

    fn until(&mut self, end: char) -> Result<String, String> {
        let length = self.letters[self.at..].iter().position(|letter| *letter == end);
        let length = length.ok_or_else(|| format!("a name lacks its closing '{end}'"))?;
        self.at += length + 1;
        Ok(self.letters[self.at - length - 1..self.at - 1].iter().collect())
    }

    fn nested<T>(&mut self, parse: fn(&mut Self) -> Result<T, String>) -> Result<T, String> {
        if self.depth == DEPTH_MAX {
            return Err(format!("it has more than {DEPTH_MAX} brackets within each other"));
        }
        self.depth += 1;
        let parsed = parse(self);
        self.depth -= 1;
        parsed
    }

    fn choice(&mut self) -> Result<RegexNode, String> {
        let mut all = vec![self.sequence()?];
        while self.skip('|') {
            all.push(self.sequence()?);
        }
        Ok(if all.len() == 1 {
            all.remove(0)
        } else {
            RegexNode::Choice(all)
        })
    }

    fn sequence(&mut self) -> Result<RegexNode, String> {
        let mut all = Vec::new();
        while let Some(letter) = self.peek().filter(|letter| !matches!(letter, '|' | ')')) {
            // Java takes a count without an operand, and repeats nothing.
            self.at += usize::from(letter != '{');
            let is_unix = self.flags.has('d');
            let node = match letter {
                '(' => match self.nested(Self::group)? {
                    Some(group) => group,
                    None => continue,
                },
                '[' => {
                    let set = self.nested(Self::class)?;
                    self.one_of(set)?
                }
                '.' => self.any()?,
                '^' if self.flags.has('m') => RegexNode::Anchor(Anchor::LineStart { is_unix }),
                '^' => RegexNode::Anchor(Anchor::Start),
                '$' => RegexNode::Anchor(Anchor::LineEnd {
                    is_unix,
                    is_any_line: self.flags.has('m'),
                }),
                '\\' => self.escape()?,
                '{' => RegexNode::Sequence(Vec::new()),
                '*' | '+' | '?' => return Err(format!("Dangling meta character '{letter}'")),
                letter => self.member(ClassMember::Letter(letter))?,
            };
            all.push(self.repeated(node)?);
        }
        Ok(RegexNode::Sequence(all))
    }

    fn repeated(&mut self, inner: RegexNode) -> Result<RegexNode, String> {
        let Some(mark @ ('?' | '*' | '+' | '{')) = self.peek() else {
            return Ok(inner);
        };
        self.at += 1;
        let (least, most) = match mark {
            '?' => (0, Some(1)),
            '*' => (0, None),
            '+' => (1, None),
            _ => self.counts().ok_or("Illegal repetition")?,
        };
        let is_greedy = !self.skip('?');
        // Every node must cost at least one instruction, because the instruction limit bounds the work of compiling.
        let inner = if most == Some(0) {
            RegexNode::Sequence(Vec::new())
        } else {
            inner
        };
        let repeat = RegexNode::Repeat {
            least,
            most,
            is_greedy,
            inner: Box::new(inner),
        };
        Ok(if is_greedy && self.skip('+') {
            RegexNode::Atomic(Box::new(repeat))
        } else {
            repeat
        })
    }

    fn counts(&mut self) -> Option<(usize, Option<usize>)> {
        let least = self.number(10, 9)? as usize;
        let most = match self.skip(',') {
            true if self.peek() == Some('}') => None,
            true => Some(self.number(10, 9)? as usize),
            false => Some(least),
        };
        (self.skip('}') && most.is_none_or(|most| most >= least)).then_some((least, most))
    }

    /// Parses a group. Returns `None` for inline flags, which apply to the rest of the enclosing group.
    fn group(&mut self) -> Result<Option<RegexNode>, String> {
        let outside = self.flags;
        let mut kind = "(";
        let mut name = None;
        if self.skip('?') {
            // `P<` is not Java's, but stored queries may have it.
            let known = ["=", "!", "<=", "<!", ">", "<", "P<"];
            kind = known
                .into_iter()
                .find(|kind| self.is_at(kind))
                .unwrap_or_default();
            self.at += kind.len();
            if kind.ends_with('<') {
                name = Some(self.group_name()?);
            } else if kind.is_empty() && !self.set_flags()? {
                return Ok(None);
            }
        }
        let number = self.tree.groups.len();
        let captures = kind == "(" || name.is_some();
        self.tree.groups.extend(captures.then_some(name));
        let inner = Box::new(self.choice()?);
        if !self.skip(')') {
            return Err("Unclosed group".to_owned());
        }
        self.flags = outside;
        Ok(Some(match kind {
            _ if captures => RegexNode::Group(number, inner),
            "" => *inner,
            ">" => RegexNode::Atomic(inner),
            _ => RegexNode::Look {
                is_behind: kind.starts_with('<'),
                is_positive: kind.ends_with('='),
                inner,
            },
        }))
    }

    fn group_name(&mut self) -> Result<String, String> {
        let name = self.until('>')?;
        if !name.starts_with(char::is_alphabetic) || !name.chars().all(|c| c.is_alphanumeric() || c == '_') {
            return Err(format!("<{name:.50}> is no name of a group"));
        }
        match self.tree.groups.iter().flatten().any(|known| *known == name) {
            true => Err(format!("Named capturing group <{name:.50}> is already defined")),
            false => Ok(name),
        }
    }

    /// Reads flags up to `:` or `)`; returns whether a group follows.
    fn set_flags(&mut self) -> Result<bool, String> {
        let mut is_on = true;
        loop {
            let bits = match self.take() {
                Some(end @ (':' | ')')) => return Ok(end == ':'),
                Some('-') if is_on => {
                    is_on = false;
                    continue;
                }
                // `U` includes `u`.
                Some('U') => Flags::bit('U').zip(Flags::bit('u')).map(|(a, b)| a | b),
                letter => letter.and_then(Flags::bit),
            };
            let bits = bits.ok_or("Unknown inline modifier")?;
            self.flags.0 = if is_on {
                self.flags.0 | bits
            } else {
                self.flags.0 & !bits
            };
        }
    }

    fn one_of(&mut self, set: CharSet) -> Result<RegexNode, String> {
        (self.charge)(RANGE_STEPS * set.ranges().len())?;
        self.tree.sets.push(set);
        Ok(RegexNode::Set(self.tree.sets.len() - 1))
    }

    fn member(&mut self, member: ClassMember) -> Result<RegexNode, String> {
        let set = match member {
            ClassMember::Letter(letter) => self.range(letter, letter)?,
            ClassMember::Set(set) => set,
        };
        self.one_of(set)
    }

    fn any(&mut self) -> Result<RegexNode, String> {
        let ends = match (self.flags.has('s'), self.flags.has('d')) {
            (true, _) => "",
            (false, true) => "\n",
            (false, false) => "\n\r\u{85}\u{2028}\u{2029}",
        };
        let mut set = CharSet::empty();
        ends.chars().for_each(|end| set.union(&classes::range(end, end)));
        set.negate();
        self.one_of(set)
    }

    /// The characters from one to another, in the cases that the flags allow.
    fn range(&self, first: char, last: char) -> Result<CharSet, String> {
        let mut set = classes::range(first, last);
        match self.flags.case() {
            CaseFolding::Exact => {}
            CaseFolding::Ascii => classes::fold_ascii(&mut set),
            CaseFolding::Unicode => {
                // Folding visits each character.
                (self.charge)(RANGE_STEPS * (1 + last as usize - first as usize))?;
                set.try_case_fold_simple().map_err(|error| error.to_string())?;
            }
        }
        Ok(set)
    }

    /// An escape outside of a class.
    fn escape(&mut self) -> Result<RegexNode, String> {
        let letter = self.take().ok_or("it ends with a backslash")?;
        Ok(RegexNode::Anchor(match letter {
            'A' => Anchor::Start,
            'z' => Anchor::End,
            'G' => Anchor::LastMatch,
            'Z' => Anchor::LineEnd {
                is_unix: self.flags.has('d'),
                is_any_line: false,
            },
            'b' if self.is_at("{g") => return Err(r"\b{g} is not supported".to_owned()),
            'b' | 'B' => Anchor::WordBoundary {
                is_positive: letter == 'b',
            },
            'R' => {
                let pair = vec![
                    self.member(ClassMember::Letter('\r'))?,
                    self.member(ClassMember::Letter('\n'))?,
                ];
                let single = self.escaped('v')?;
                return Ok(RegexNode::Choice(vec![
                    RegexNode::Sequence(pair),
                    self.member(single)?,
                ]));
            }
            '1'..='9' | 'k' => return self.reference(letter),
            letter => {
                let member = self.escaped(letter)?;
                return self.member(member);
            }
        }))
    }

    fn reference(&mut self, first: char) -> Result<RegexNode, String> {
        let digit = |letter: &char| letter.to_digit(10).map(|digit| digit as usize);
        let mut number = digit(&first).unwrap_or_default();
        if first == 'k' {
            let name = if self.skip('<') {
                self.until('>')?
            } else {
                String::new()
            };
            let found = self
                .tree
                .groups
                .iter()
                .position(|known| known.as_ref() == Some(&name));
            number = found.ok_or_else(|| format!("named capturing group <{name:.50}> does not exist"))?;
        } else {
            // Further digits count as long as there is such a group.
            while let Some(longer) = self
                .letters
                .get(self.at)
                .and_then(digit)
                .map(|last| 10 * number + last)
                && longer < self.tree.groups.len()
            {
                (number, self.at) = (longer, self.at + 1);
            }
        }
        self.tree.has_references = true;
        Ok(RegexNode::Reference(number, self.flags.case()))
    }

    /// Parses the rest of an escape for a character or a set. `letter` is its first letter, which is already consumed.
    fn escaped(&mut self, letter: char) -> Result<ClassMember, String> {
        let code = match letter {
            'a' => Some(7),
            'e' => Some(0x1b),
            'f' => Some(0xc),
            'n' => Some(0xa),
            'r' => Some(0xd),
            't' => Some(9),
            'c' => self.take().map(|letter| u32::from(letter) ^ 64),
            '0' => {
                let most = if self.letters.get(self.at).is_some_and(|first| *first <= '3') {
                    3
                } else {
                    2
                };
                self.number(8, most)
            }
            'x' if self.skip('{') => self.number(16, 8).filter(|_| self.take() == Some('}')),
            'x' => self.hexadecimal(2),
            'u' => self.utf_16(),
            letter if letter.is_ascii_alphanumeric() => return self.named(letter).map(ClassMember::Set),
            letter => Some(letter.into()),
        };
        let found = code.and_then(char::from_u32).map(ClassMember::Letter);
        found.ok_or_else(|| format!(r"the escape \{letter} names no character"))
    }

    fn hexadecimal(&mut self, digits: usize) -> Option<u32> {
        let end = self.at + digits;
        self.number(16, digits).filter(|_| self.at == end)
    }

    fn utf_16(&mut self) -> Option<u32> {
        let high = self.hexadecimal(4)?;
        if !(0xd800..0xdc00).contains(&high) || !self.is_at(r"\u") {
            return Some(high);
        }
        self.at += 2;
        let low = self.hexadecimal(4).filter(|low| (0xdc00..0xe000).contains(low))?;
        Some(0x10000 + ((high - 0xd800) << 10) + (low - 0xdc00))
    }

    fn named(&mut self, letter: char) -> Result<CharSet, String> {
        (self.charge)(LOOK_UP_STEPS)?;
        let is_unicode = self.flags.has('U');
        let mut set = if matches!(letter, 'p' | 'P') {
            let name = if self.skip('{') {
                self.until('}')?
            } else {
                self.take().into_iter().collect()
            };
            let found = classes::named_class(&name, is_unicode, self.flags.has('i'));
            found
                .ok_or_else(|| format!("the character property {{{name:.50}}} is unknown or not supported"))?
        } else {
            let found = classes::escape_class(letter.to_ascii_lowercase(), is_unicode);
            found.ok_or_else(|| format!(r"the escape \{letter} is illegal or not supported"))?
        };
        if letter.is_ascii_uppercase() {
            set.negate();
        }
        Ok(set)
    }

    /// Parses a character class whose `[` is already consumed.
    fn class(&mut self) -> Result<CharSet, String> {
        let is_negated = self.is_at("^");
        self.at += usize::from(is_negated);
        // The operands of `&&`. A `]` before the first member is a character.
        let (mut all, mut operand) = (None::<CharSet>, None::<CharSet>);
        loop {
            let letter = self.peek().ok_or("Unclosed character class")?;
            let is_last = letter == ']' && (operand.is_some() || all.is_some());
            if is_last || self.is_at("&&") {
                self.at += if is_last { 1 } else { 2 };
                if let Some(operand) = operand.take() {
                    all.get_or_insert_with(|| operand.clone()).intersect(&operand);
                }
                if is_last {
                    break;
                }
                continue;
            }
            let more = if self.skip('[') {
                self.nested(Self::class)?
            } else {
                self.class_range()?
            };
            let operand = operand.get_or_insert_with(CharSet::empty);
            operand.union(&more);
            (self.charge)(RANGE_STEPS * operand.ranges().len())?;
        }
        let mut set = all.unwrap_or_else(CharSet::empty);
        if is_negated {
            set.negate();
        }
        Ok(set)
    }

    fn class_range(&mut self) -> Result<CharSet, String> {
        let first = match self.class_member()? {
            ClassMember::Set(set) => return Ok(set),
            ClassMember::Letter(letter) => letter,
        };
        if self.peek() != Some('-') || self.is_at("-]") || self.is_at("-[") {
            return self.range(first, first);
        }
        self.at += 1;
        match self.class_member()? {
            ClassMember::Letter(last) if last >= first => self.range(first, last),
            _ => Err("Illegal character range".to_owned()),
        }
    }

    fn class_member(&mut self) -> Result<ClassMember, String> {
        let is_escape = self.skip('\\');
        match self.take().ok_or("Unclosed character class")? {
            letter if is_escape => self.escaped(letter),
            letter => Ok(ClassMember::Letter(letter)),
        }
    }
}
