//! The abstract syntax tree (AST) of statements and expressions.

use std::time::Duration;

use bigdecimal::BigDecimal;

use super::Position;
use crate::types::Type;

/// A statement with its text, without the semicolon.
#[derive(Clone, Debug)]
pub(crate) struct ParsedStatement {
    pub statement: Statement,
    pub text: String,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Statement {
    Create(CreateSource),
    CreateAs(CreateAsSelect),
    Insert {
        target: String,
        properties: Properties,
        query: Query,
    },
    InsertValues {
        target: String,
        columns: Vec<String>,
        values: Vec<Expression>,
    },
    Delete {
        table: String,
        filter: Option<Expression>,
    },
    Select(Query),
    Drop {
        kind: SourceKind,
        name: String,
        if_exists: bool,
        delete_topic: bool,
    },
    AlterSource {
        kind: SourceKind,
        name: String,
        columns: Vec<(String, TypeName)>,
    },
    CreateType {
        name: String,
        if_not_exists: bool,
        ty: TypeName,
    },
    DropType {
        name: String,
        if_exists: bool,
    },
    /// TERMINATE, PAUSE or RESUME, for one query or all.
    Control {
        what: QueryControl,
        query: Option<String>,
    },
    Explain(ExplainTarget),
    Describe {
        name: String,
        extended: bool,
    },
    DescribeStreams {
        extended: bool,
    },
    DescribeFunction(String),
    List(ListTarget),
    Print(PrintTopic),
    Set {
        property: String,
        value: String,
    },
    Unset(String),
    AlterSystem {
        property: String,
        value: String,
    },
    Define {
        variable: String,
        value: String,
    },
    Undefine(String),
    AssertTopic {
        name: String,
        exists: bool,
        properties: Properties,
        timeout: Option<Duration>,
    },
    AssertSchema {
        subject: Option<String>,
        id: Option<i32>,
        exists: bool,
        timeout: Option<Duration>,
    },
    Connector(ConnectorStatement),
}

/// A statement for Connect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ConnectorStatement {
    Create(CreateConnector),
    Drop {
        name: String,
        if_exists: bool,
    },
    Describe(String),
    /// All connectors, or those of one direction.
    List(Option<&'static str>),
    Plugins,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CreateConnector {
    /// `source` or `sink`. As in ksqlDB, the class alone decides what the connector is.
    pub direction: &'static str,
    pub name: String,
    pub if_not_exists: bool,
    pub settings: Vec<(String, String)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SourceKind {
    Stream,
    Table,
}

impl SourceKind {
    /// Returns `stream` or `table`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            SourceKind::Stream => "stream",
            SourceKind::Table => "table",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueryControl {
    Terminate,
    Pause,
    Resume,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ExplainTarget {
    Query(String),
    Statement {
        statement: Box<Statement>,
        /// For a dry run: how many of the last offsets of each partition it reads.
        sample: Option<u32>,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ListTarget {
    Topics { all: bool, extended: bool },
    Streams { extended: bool },
    Tables { extended: bool },
    Queries { extended: bool },
    Functions,
    Types,
    Variables,
    Properties,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct PrintTopic {
    pub topic: String,
    pub from_beginning: bool,
    /// Prints every n-th record.
    pub interval: u64,
    pub limit: Option<u64>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CreateSource {
    pub kind: SourceKind,
    pub name: String,
    pub or_replace: bool,
    pub if_not_exists: bool,
    /// CREATE SOURCE STREAM or TABLE: statements cannot write to it.
    pub read_only: bool,
    pub columns: Vec<ColumnDefinition>,
    pub properties: Properties,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct CreateAsSelect {
    pub kind: SourceKind,
    pub name: String,
    pub or_replace: bool,
    pub if_not_exists: bool,
    pub properties: Properties,
    pub query: Query,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ColumnDefinition {
    pub name: String,
    pub ty: TypeName,
    pub constraint: Constraint,
    pub at: Position,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Constraint {
    None,
    Key,
    PrimaryKey,
    Headers,
    Header(String),
}

/// A type as written; names of custom types are resolved later.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum TypeName {
    Known(Type),
    Custom(String, Position),
    Array(Box<TypeName>),
    Map(Box<TypeName>, Box<TypeName>),
    Struct(Vec<(String, TypeName)>),
}

/// The properties of a WITH clause, with names in upper case.
pub(crate) type Properties = Vec<(String, Expression)>;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Query {
    pub select: Vec<SelectItem>,
    pub from: AliasedSource,
    pub joins: Vec<Join>,
    pub window: Option<WindowClause>,
    pub filter: Option<Expression>,
    pub group_by: Option<Vec<Expression>>,
    pub partition_by: Option<Vec<Expression>>,
    pub having: Option<Expression>,
    /// `None` without an EMIT clause: then a SELECT statement is a pull query.
    pub emit: Option<EmitMode>,
    pub limit: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EmitMode {
    Changes,
    Final,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum SelectItem {
    /// `*` or `source.*`.
    All { source: Option<String> },
    /// `expression->*`.
    Fields(Expression),
    Single {
        expression: Expression,
        alias: Option<String>,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct AliasedSource {
    pub source: String,
    /// The alias; by default the name of the source.
    pub alias: String,
    pub at: Position,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Join {
    pub kind: JoinKind,
    pub right: AliasedSource,
    pub within: Option<WithinClause>,
    pub on: Expression,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JoinKind {
    Inner,
    Left,
    Right,
    Full,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WithinClause {
    pub before_ms: i64,
    pub after_ms: i64,
    pub grace_ms: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WindowClause {
    pub shape: WindowShape,
    pub retention_ms: Option<i64>,
    pub grace_ms: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WindowShape {
    Tumbling { size_ms: i64 },
    Hopping { size_ms: i64, advance_ms: i64 },
    Session { gap_ms: i64 },
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Expression {
    Null,
    Boolean(bool),
    Integer(i32),
    BigInt(i64),
    Double(f64),
    Decimal(BigDecimal),
    Text(String),
    Column(ColumnName),
    /// `base->field`.
    Field(Box<Expression>, String),
    Subscript(Box<Expression>, Box<Expression>),
    Negate(Box<Expression>),
    Plus(Box<Expression>),
    Arithmetic(ArithmeticOperator, Box<Expression>, Box<Expression>),
    Compare(Comparison, Box<Expression>, Box<Expression>),
    And(Box<Expression>, Box<Expression>),
    Or(Box<Expression>, Box<Expression>),
    Not(Box<Expression>),
    IsNull(Box<Expression>),
    IsNotNull(Box<Expression>),
    Between(Box<Expression>, Box<Expression>, Box<Expression>),
    In(Box<Expression>, Vec<Expression>),
    Like {
        value: Box<Expression>,
        pattern: Box<Expression>,
        escape: Option<char>,
    },
    /// The parser converts `CASE value WHEN other` to a comparison in each WHEN.
    Case {
        whens: Vec<(Expression, Expression)>,
        otherwise: Option<Box<Expression>>,
    },
    Cast(Box<Expression>, TypeName),
    Call(FunctionCall),
    Array(Vec<Expression>),
    Map(Vec<(Expression, Expression)>),
    Struct(Vec<(String, Expression)>),
    Lambda {
        parameters: Vec<String>,
        body: Box<Expression>,
    },
    /// A unit of time as an argument: `DAYS`.
    Unit(TimeUnit),
    /// `DATE '…'`, `TIME '…'` and `TIMESTAMP '…'`.
    TemporalLiteral(Type, String),
}

/// A column, optionally with its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ColumnName {
    pub source: Option<String>,
    pub name: String,
    pub at: Position,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct FunctionCall {
    /// The function's name in upper case.
    pub function: String,
    pub written: OriginalName,
    pub arguments: Vec<Expression>,
    pub at: Position,
}

/// A name as the user wrote it. All such names compare as equal, so that ASTs compare by content.
#[derive(Clone, Debug, Default)]
pub(crate) struct OriginalName(pub String);

impl PartialEq for OriginalName {
    fn eq(&self, _: &OriginalName) -> bool {
        true
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ArithmeticOperator {
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulus,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Distinct,
    NotDistinct,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeUnit {
    Milliseconds,
    Seconds,
    Minutes,
    Hours,
    Days,
}

impl TimeUnit {
    pub(crate) const fn milliseconds(self) -> i64 {
        match self {
            TimeUnit::Milliseconds => 1,
            TimeUnit::Seconds => 1_000,
            TimeUnit::Minutes => 60_000,
            TimeUnit::Hours => 3_600_000,
            TimeUnit::Days => 86_400_000,
        }
    }

    /// Parses a unit in singular or plural, in any letter case.
    pub(crate) fn parse(word: &str) -> Option<TimeUnit> {
        let upper = word.to_uppercase();
        match upper.strip_suffix('S').unwrap_or(&upper) {
            "MILLISECOND" => Some(TimeUnit::Milliseconds),
            "SECOND" => Some(TimeUnit::Seconds),
            "MINUTE" => Some(TimeUnit::Minutes),
            "HOUR" => Some(TimeUnit::Hours),
            "DAY" => Some(TimeUnit::Days),
            _ => None,
        }
    }
}

/// Returns the direct subexpressions of an expression, by shared or mutable reference.
macro_rules! parts {
    ($expression:expr, $iter:ident, $as_ref:ident, $as_deref:ident) => {{
        use Expression::*;
        match $expression {
            Null | Boolean(_) | Integer(_) | BigInt(_) | Double(_) | Decimal(_) | Text(_) | Column(_)
            | Unit(_) | TemporalLiteral(..) => Vec::new(),
            Field(one, _)
            | Negate(one)
            | Plus(one)
            | Not(one)
            | IsNull(one)
            | IsNotNull(one)
            | Cast(one, _)
            | Lambda { body: one, .. } => vec![one],
            Subscript(a, b) | Arithmetic(_, a, b) | Compare(_, a, b) | And(a, b) | Or(a, b) => vec![a, b],
            Between(a, b, c) => vec![a, b, c],
            In(value, list) => std::iter::once(value.$as_ref()).chain(list).collect(),
            Like { value, pattern, .. } => vec![value, pattern],
            Case { whens, otherwise } => {
                let whens = whens.$iter().flat_map(|(when, then)| [when, then]);
                whens.chain(otherwise.$as_deref()).collect()
            }
            Call(call) => call.arguments.$iter().collect(),
            Array(elements) => elements.$iter().collect(),
            Map(entries) => entries.$iter().flat_map(|(key, value)| [key, value]).collect(),
            Struct(fields) => fields.$iter().map(|(_, value)| value).collect(),
        }
    }};
}

impl Expression {
    pub(crate) fn call(function: &str, arguments: Vec<Expression>) -> Expression {
        Expression::Call(FunctionCall {
            function: function.to_owned(),
            written: OriginalName(function.to_owned()),
            arguments,
            at: Position::default(),
        })
    }

    /// Whether it is a text, a number, true or false.
    pub(crate) fn is_literal(&self) -> bool {
        use Expression::*;
        matches!(
            self,
            Boolean(_) | Integer(_) | BigInt(_) | Double(_) | Decimal(_) | Text(_)
        )
    }

    /// Returns the direct subexpressions.
    pub(crate) fn parts(&self) -> Vec<&Expression> {
        parts!(self, iter, as_ref, as_deref)
    }

    /// Returns the direct subexpressions as mutable references.
    pub(crate) fn parts_mut(&mut self) -> Vec<&mut Expression> {
        parts!(self, iter_mut, as_mut, as_deref_mut)
    }

    /// Visits this expression and all its subexpressions in pre-order.
    pub(crate) fn visit<'a>(&'a self, visitor: &mut dyn FnMut(&'a Expression)) {
        visitor(self);
        for part in self.parts() {
            part.visit(visitor);
        }
    }
}
