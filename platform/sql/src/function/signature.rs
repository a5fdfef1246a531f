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

use crate::types::{DecimalDigits, Type};

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum TypePattern {
    Exact(Type),
    Decimal,
    Whole,
    Any(char),
    Unit,
    Array(Box<TypePattern>),
    Map(Box<TypePattern>, Box<TypePattern>),
    Struct(Vec<(String, TypePattern)>),
    Lambda(Vec<TypePattern>, Box<TypePattern>),
}

#[derive(Debug)]
pub(crate) struct Signature {
    pub parameters: Vec<TypePattern>,
    /// Whether the last parameter repeats.
    pub variadic: bool,
    pub returns: TypePattern,
}

/// The properties of an argument that overload resolution needs.
#[derive(Clone, Debug)]
pub(crate) enum ArgumentKind {
    Typed(Type),
    /// A text literal, which may be converted to a time.
    Literal,
    Null,
    Unit,
    /// A lambda with this many parameters.
    Lambda(usize),
}

impl Display for ArgumentKind {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self {
            ArgumentKind::Typed(ty) => write!(out, "{ty}"),
            ArgumentKind::Literal => out.write_str("STRING"),
            ArgumentKind::Null => out.write_str("null"),
            ArgumentKind::Unit => out.write_str("INTERVALUNIT"),
            ArgumentKind::Lambda(_) => out.write_str("LAMBDA"),
        }
    }
}

/// The types bound to a signature's type variables in one call.
#[derive(Clone, Debug, Default)]
pub(crate) struct TypeBindings {
    letters: Vec<(char, Type)>,
    digits: Option<DecimalDigits>,
    /// How many arguments must be converted to a wider type.
    pub widened: u32,
    /// How many parameters accept any type.
    pub generic: u32,
}

impl Signature {
    /// # Panics
    /// If the text is not a signature. Signatures are constants in this program.
    pub(crate) fn new(text: &str) -> Signature {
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

    /// Returns the type pattern for the argument at this index.
    pub(crate) fn parameter(&self, index: usize) -> &TypePattern {
        &self.parameters[index.min(self.parameters.len() - 1)]
    }

    /// Returns the bindings of the type variables, if the arguments match the signature.
    pub(crate) fn accept(&self, arguments: &[ArgumentKind]) -> Option<TypeBindings> {
        let fixed = self.parameters.len() - usize::from(self.variadic);
        let fits = if self.variadic {
            arguments.len() >= fixed
        } else {
            arguments.len() == fixed
        };
        if !fits {
            return None;
        }
        let mut bound = TypeBindings::default();
        for (index, argument) in arguments.iter().enumerate() {
            bound.take(self.parameter(index), argument)?;
        }
        Some(bound)
    }
}

impl TypeBindings {
    fn take(&mut self, shape: &TypePattern, argument: &ArgumentKind) -> Option<()> {
        match (shape, argument) {
            (TypePattern::Unit, ArgumentKind::Unit) => Some(()),
            (TypePattern::Lambda(parameters, _), ArgumentKind::Lambda(count)) => {
                (parameters.len() == *count).then_some(())
            }
            (TypePattern::Unit | TypePattern::Lambda(..), _)
            | (_, ArgumentKind::Unit | ArgumentKind::Lambda(_)) => None,
            (_, ArgumentKind::Null) => Some(()),
            (TypePattern::Exact(Type::Date | Type::Time | Type::Timestamp), ArgumentKind::Literal) => {
                self.widened += 1;
                Some(())
            }
            (_, ArgumentKind::Literal) => self.unify(shape, &Type::String),
            (_, ArgumentKind::Typed(ty)) => self.unify(shape, ty),
        }
    }

    /// Matches a type against a pattern, and binds the pattern's type variables.
    pub(crate) fn unify(&mut self, shape: &TypePattern, ty: &Type) -> Option<()> {
        match (shape, ty) {
            (TypePattern::Exact(wanted), ty) if wanted == ty => {}
            (TypePattern::Exact(wanted), ty) => {
                let wider = wanted.common_number(ty).is_some_and(|common| common == *wanted);
                self.widened += 1;
                return wider.then_some(());
            }
            (TypePattern::Decimal, ty) => {
                let digits = ty.digits()?;
                self.widened += u32::from(!matches!(ty, Type::Decimal(_)));
                self.digits = Some(self.digits.map_or(digits, |known| known.common(digits)));
            }
            (TypePattern::Any(letter), ty) => {
                self.generic += 1;
                match self.letters.iter_mut().find(|(known, _)| known == letter) {
                    None => self.letters.push((*letter, ty.clone())),
                    Some((_, known)) if known == ty => {}
                    Some((_, known)) => *known = known.common_number(ty)?,
                }
            }
            (TypePattern::Array(element), Type::Array(ty)) => return self.unify(element, ty),
            (TypePattern::Map(key, value), Type::Map(key_type, value_type)) => {
                self.unify(key, key_type)?;
                return self.unify(value, value_type);
            }
            _ => return None,
        }
        Some(())
    }

    /// Returns the concrete type of a pattern in this call, or `None` while one of its type variables is unbound.
    pub(crate) fn resolve(&self, shape: &TypePattern) -> Option<Type> {
        Some(match shape {
            TypePattern::Exact(ty) => ty.clone(),
            TypePattern::Decimal => Type::Decimal(self.digits?),
            TypePattern::Whole => {
                let DecimalDigits { precision, scale } = self.digits?;
                Type::Decimal(DecimalDigits::new((precision - scale).max(1), 0))
            }
            TypePattern::Any(letter) => self.letters.iter().find(|(known, _)| known == letter)?.1.clone(),
            TypePattern::Array(element) => Type::array(self.resolve(element)?),
            TypePattern::Map(key, value) => Type::map(self.resolve(key)?, self.resolve(value)?),
            TypePattern::Struct(fields) => {
                let fields = fields
                    .iter()
                    .map(|(name, shape)| Some((name.clone(), self.resolve(shape)?)));
                Type::structure(fields.collect::<Option<Vec<_>>>()?)
            }
            TypePattern::Unit | TypePattern::Lambda(..) => return None,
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

    fn shape(&mut self) -> TypePattern {
        if self.accept("(") {
            let mut parameters = Vec::new();
            while !self.accept(")") {
                parameters.push(self.shape());
                self.accept(",");
            }
            assert!(self.accept("=>"), "a lambda has =>");
            return TypePattern::Lambda(parameters, Box::new(self.shape()));
        }
        let word = self.word();
        let exact = |ty| TypePattern::Exact(ty);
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
            "DECIMAL" => TypePattern::Decimal,
            "WHOLE" => TypePattern::Whole,
            "UNIT" => TypePattern::Unit,
            "ARRAY" | "MAP" | "STRUCT" => {
                assert!(self.accept("<"), "{word} has <");
                let shape = match word.as_str() {
                    "ARRAY" => TypePattern::Array(Box::new(self.shape())),
                    "MAP" => {
                        let key = self.shape();
                        self.accept(",");
                        TypePattern::Map(Box::new(key), Box::new(self.shape()))
                    }
                    _ => {
                        let mut fields = Vec::new();
                        while !self.0.trim_start().starts_with('>') {
                            fields.push((self.word(), self.shape()));
                            self.accept(",");
                        }
                        TypePattern::Struct(fields)
                    }
                };
                assert!(self.accept(">"), "{word} has >");
                shape
            }
            _ => {
                assert!(word.len() == 1, "no type: {word:?}");
                TypePattern::Any(word.chars().next().unwrap_or('T'))
            }
        }
    }
}

impl Display for TypePattern {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self {
            TypePattern::Exact(ty) => write!(out, "{ty}"),
            TypePattern::Decimal | TypePattern::Whole => out.write_str("DECIMAL"),
            TypePattern::Any(letter) => write!(out, "{letter}"),
            TypePattern::Unit => out.write_str("INTERVALUNIT"),
            TypePattern::Array(element) => write!(out, "ARRAY<{element}>"),
            TypePattern::Map(key, value) => write!(out, "MAP<{key}, {value}>"),
            TypePattern::Struct(fields) => {
                let fields: Vec<_> = fields
                    .iter()
                    .map(|(name, shape)| format!("{name} {shape}"))
                    .collect();
                write!(out, "STRUCT<{}>", fields.join(", "))
            }
            TypePattern::Lambda(parameters, result) => {
                let parameters: Vec<_> = parameters.iter().map(ToString::to_string).collect();
                write!(out, "LAMBDA ({}) => {result}", parameters.join(", "))
            }
        }
    }
}

/// Prints only the parameters, in brackets.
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
