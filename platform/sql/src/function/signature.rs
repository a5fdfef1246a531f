//! [`Signature`]: the parameter and result types of a function, in this notation:
//!
//! ```text
//! ARRAY<T>, T -> BOOLEAN            T, K, V, R, S are any type, each the same everywhere
//! STRING, STRING... -> STRING       the last parameter may repeat, or be left out
//! DECIMAL -> DECIMAL                any precision and scale; those of the result fit all arguments
//! DECIMAL -> WHOLE                  a decimal without the digits behind the point
//! UNIT, INTEGER, DATE -> DATE       DAYS, HOURS and so on
//! ARRAY<T>, (T) => R -> ARRAY<R>    a lambda
//! ```

use std::fmt::{self, Display, Formatter};

use crate::types::{Digits, Type};

#[derive(Clone, Debug, PartialEq)]
pub enum Shape {
    Exact(Type),
    Decimal,
    Whole,
    Any(char),
    Unit,
    Array(Box<Shape>),
    Map(Box<Shape>, Box<Shape>),
    Struct(Vec<(String, Shape)>),
    Lambda(Vec<Shape>, Box<Shape>),
}

#[derive(Debug)]
pub struct Signature {
    pub parameters: Vec<Shape>,
    /// Whether the last parameter repeats.
    pub variadic: bool,
    pub returns: Shape,
}

/// The facts about an argument that are needed to choose a form.
#[derive(Clone, Debug)]
pub enum Argument {
    Typed(Type),
    /// A text literal, which may be converted to a time.
    Literal,
    Null,
    Unit,
    /// A lambda with this many parameters.
    Lambda(usize),
}

impl Display for Argument {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Argument::Typed(ty) => write!(out, "{ty}"),
            Argument::Literal => out.write_str("STRING"),
            Argument::Null => out.write_str("null"),
            Argument::Unit => out.write_str("INTERVALUNIT"),
            Argument::Lambda(_) => out.write_str("LAMBDA"),
        }
    }
}

/// The types for the letters of a signature in one call.
#[derive(Clone, Debug, Default)]
pub struct Bound {
    letters: Vec<(char, Type)>,
    digits: Option<Digits>,
    /// How many arguments must be converted to a wider type.
    pub widened: u32,
    /// How many parameters accept any type.
    pub generic: u32,
}

impl Signature {
    /// # Panics
    /// If the text is not a signature. Signatures are constants in this program.
    pub fn new(text: &str) -> Signature {
        let mut parser = Parser(text);
        let mut parameters = Vec::new();
        let mut variadic = false;
        while !parser.accept("->") {
            parameters.push(parser.shape());
            variadic = parser.accept("...");
            parser.accept(",");
        }
        let returns = parser.shape();
        assert!(parser.0.trim().is_empty(), "a signature that goes on: {text}");
        Signature {
            parameters,
            variadic,
            returns,
        }
    }

    /// The expected shape of the argument at this index.
    pub fn parameter(&self, at: usize) -> &Shape {
        &self.parameters[at.min(self.parameters.len() - 1)]
    }

    /// The types for the letters, if the arguments fit.
    pub fn accept(&self, arguments: &[Argument]) -> Option<Bound> {
        let fixed = self.parameters.len() - usize::from(self.variadic);
        let fits = if self.variadic {
            arguments.len() >= fixed
        } else {
            arguments.len() == fixed
        };
        if !fits {
            return None;
        }
        let mut bound = Bound::default();
        for (at, argument) in arguments.iter().enumerate() {
            bound.take(self.parameter(at), argument)?;
        }
        Some(bound)
    }
}

impl Bound {
    fn take(&mut self, shape: &Shape, argument: &Argument) -> Option<()> {
        match (shape, argument) {
            (Shape::Unit, Argument::Unit) => Some(()),
            (Shape::Lambda(parameters, _), Argument::Lambda(count)) => {
                (parameters.len() == *count).then_some(())
            }
            (Shape::Unit | Shape::Lambda(..), _) | (_, Argument::Unit | Argument::Lambda(_)) => None,
            (_, Argument::Null) => Some(()),
            (Shape::Exact(Type::Date | Type::Time | Type::Timestamp), Argument::Literal) => {
                self.widened += 1;
                Some(())
            }
            (_, Argument::Literal) => self.unify(shape, &Type::String),
            (_, Argument::Typed(ty)) => self.unify(shape, ty),
        }
    }

    /// Matches a type against a shape, and records the types of letters.
    pub fn unify(&mut self, shape: &Shape, ty: &Type) -> Option<()> {
        match (shape, ty) {
            (Shape::Exact(wanted), ty) if wanted == ty => {}
            (Shape::Exact(wanted), ty) => {
                let wider = wanted.common_number(ty).is_some_and(|common| common == *wanted);
                self.widened += 1;
                return wider.then_some(());
            }
            (Shape::Decimal, ty) => {
                let digits = ty.digits()?;
                self.widened += u32::from(!matches!(ty, Type::Decimal(_)));
                self.digits = Some(self.digits.map_or(digits, |known| known.common(digits)));
            }
            (Shape::Any(letter), ty) => {
                self.generic += 1;
                match self.letters.iter_mut().find(|(known, _)| known == letter) {
                    None => self.letters.push((*letter, ty.clone())),
                    Some((_, known)) if known == ty => {}
                    Some((_, known)) => *known = known.common_number(ty)?,
                }
            }
            (Shape::Array(element), Type::Array(ty)) => return self.unify(element, ty),
            (Shape::Map(key, value), Type::Map(key_type, value_type)) => {
                self.unify(key, key_type)?;
                return self.unify(value, value_type);
            }
            _ => return None,
        }
        Some(())
    }

    /// The type of a shape in this call; `None` while a letter in it has no type yet.
    pub fn resolve(&self, shape: &Shape) -> Option<Type> {
        Some(match shape {
            Shape::Exact(ty) => ty.clone(),
            Shape::Decimal => Type::Decimal(self.digits?),
            Shape::Whole => {
                let Digits { precision, scale } = self.digits?;
                Type::Decimal(Digits::new((precision - scale).max(1), 0))
            }
            Shape::Any(letter) => self.letters.iter().find(|(known, _)| known == letter)?.1.clone(),
            Shape::Array(element) => Type::array(self.resolve(element)?),
            Shape::Map(key, value) => Type::map(self.resolve(key)?, self.resolve(value)?),
            Shape::Struct(fields) => {
                let fields = fields
                    .iter()
                    .map(|(name, shape)| Some((name.clone(), self.resolve(shape)?)));
                Type::structure(fields.collect::<Option<Vec<_>>>()?)
            }
            Shape::Unit | Shape::Lambda(..) => return None,
        })
    }
}

struct Parser<'a>(&'a str);

impl Parser<'_> {
    fn accept(&mut self, symbol: &str) -> bool {
        let rest = self.0.trim_start().strip_prefix(symbol);
        self.0 = rest.unwrap_or(self.0);
        rest.is_some()
    }

    fn word(&mut self) -> String {
        let text = self.0.trim_start();
        let end = text
            .find(|c: char| !c.is_alphanumeric() && c != '_')
            .unwrap_or(text.len());
        self.0 = &text[end..];
        text[..end].to_owned()
    }

    fn shape(&mut self) -> Shape {
        if self.accept("(") {
            let mut parameters = Vec::new();
            while !self.accept(")") {
                parameters.push(self.shape());
                self.accept(",");
            }
            assert!(self.accept("=>"), "a lambda has =>");
            return Shape::Lambda(parameters, Box::new(self.shape()));
        }
        let word = self.word();
        let exact = |ty| Shape::Exact(ty);
        match word.as_str() {
            "BOOLEAN" => exact(Type::Boolean),
            "INTEGER" => exact(Type::Integer),
            "BIGINT" => exact(Type::BigInt),
            "DOUBLE" => exact(Type::Double),
            "STRING" => exact(Type::String),
            "BYTES" => exact(Type::Bytes),
            "DATE" => exact(Type::Date),
            "TIME" => exact(Type::Time),
            "TIMESTAMP" => exact(Type::Timestamp),
            "DECIMAL" => Shape::Decimal,
            "WHOLE" => Shape::Whole,
            "UNIT" => Shape::Unit,
            "ARRAY" | "MAP" | "STRUCT" => {
                assert!(self.accept("<"), "{word} has <");
                let shape = match word.as_str() {
                    "ARRAY" => Shape::Array(Box::new(self.shape())),
                    "MAP" => {
                        let key = self.shape();
                        self.accept(",");
                        Shape::Map(Box::new(key), Box::new(self.shape()))
                    }
                    _ => {
                        let mut fields = Vec::new();
                        while !self.0.trim_start().starts_with('>') {
                            fields.push((self.word(), self.shape()));
                            self.accept(",");
                        }
                        Shape::Struct(fields)
                    }
                };
                assert!(self.accept(">"), "{word} has >");
                shape
            }
            _ => {
                assert!(word.len() == 1, "no type: {word:?}");
                Shape::Any(word.chars().next().unwrap_or('T'))
            }
        }
    }
}

impl Display for Shape {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Shape::Exact(ty) => write!(out, "{ty}"),
            Shape::Decimal | Shape::Whole => out.write_str("DECIMAL"),
            Shape::Any(letter) => write!(out, "{letter}"),
            Shape::Unit => out.write_str("INTERVALUNIT"),
            Shape::Array(element) => write!(out, "ARRAY<{element}>"),
            Shape::Map(key, value) => write!(out, "MAP<{key}, {value}>"),
            Shape::Struct(fields) => {
                let fields: Vec<_> = fields
                    .iter()
                    .map(|(name, shape)| format!("{name} {shape}"))
                    .collect();
                write!(out, "STRUCT<{}>", fields.join(", "))
            }
            Shape::Lambda(parameters, result) => {
                let parameters: Vec<_> = parameters.iter().map(ToString::to_string).collect();
                write!(out, "LAMBDA ({}) => {result}", parameters.join(", "))
            }
        }
    }
}

/// Only the parameters, in brackets.
impl Display for Signature {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        let parameters: Vec<_> = self.parameters.iter().map(ToString::to_string).collect();
        write!(
            out,
            "({}{})",
            parameters.join(", "),
            if self.variadic { "..." } else { "" }
        )
    }
}
