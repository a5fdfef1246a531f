//! Parses statements by their first keywords.

use std::time::Duration;

use super::super::lexer::Token;
use super::super::{
    ColumnDefinition, ConnectorStatement, Constraint, CreateAsSelect, CreateConnector, CreateSource,
    ExplainTarget, Expression, ListTarget, PrintTopic, Properties, QueryControl, SourceKind, Statement,
    SyntaxError,
};
use super::Parser;

type ParseResult = Result<Statement, SyntaxError>;

impl Parser<'_> {
    pub(super) fn statement(&mut self) -> ParseResult {
        let Some(Token::Word(word)) = self.peek() else {
            return Err(self.unexpected("a statement"));
        };
        match word.to_uppercase().as_str() {
            "SELECT" => return self.query().map(Statement::Select),
            "CREATE" => return self.create(),
            "INSERT" => return self.insert(),
            "DELETE" => return self.delete(),
            "DROP" => return self.drop(),
            "ALTER" => return self.alter(),
            "ASSERT" => return self.assert(),
            "DESCRIBE" => return self.describe(),
            "EXPLAIN" => return self.explain(),
            "PRINT" => return self.print(),
            "LIST" | "SHOW" => return self.show(),
            "TERMINATE" => return self.control(QueryControl::Terminate),
            "PAUSE" => return self.control(QueryControl::Pause),
            "RESUME" => return self.control(QueryControl::Resume),
            "SET" => {
                self.at += 1;
                let (property, value) = self.assignment()?;
                return Ok(Statement::Set { property, value });
            }
            "UNSET" => {
                self.at += 1;
                return self.text().map(Statement::Unset);
            }
            "DEFINE" => {
                self.at += 1;
                let variable = self.identifier()?;
                self.expect_symbol("=")?;
                let value = self.text()?;
                return Ok(Statement::Define { variable, value });
            }
            "UNDEFINE" => {
                self.at += 1;
                return self.identifier().map(Statement::Undefine);
            }
            _ => {}
        }
        Err(self.error(format!("Syntax Error\nUnknown statement '{word}'")))
    }

    fn assignment(&mut self) -> Result<(String, String), SyntaxError> {
        let property = self.text()?;
        self.expect_symbol("=")?;
        Ok((property, self.text()?))
    }

    fn control(&mut self, what: QueryControl) -> ParseResult {
        self.at += 1;
        let query = if self.accept(&["ALL"]) {
            None
        } else {
            Some(self.identifier()?)
        };
        Ok(Statement::Control { what, query })
    }

    fn source_kind(&mut self) -> Result<SourceKind, SyntaxError> {
        match self.accept_any(&["STREAM", "TABLE"]) {
            Some("STREAM") => Ok(SourceKind::Stream),
            Some(_) => Ok(SourceKind::Table),
            None => Err(self.unexpected("STREAM or TABLE")),
        }
    }

    fn create(&mut self) -> ParseResult {
        self.expect(&["CREATE"])?;
        if self.accept(&["TYPE"]) {
            let if_not_exists = self.accept(&["IF", "NOT", "EXISTS"]);
            let name = self.identifier()?;
            self.expect(&["AS"])?;
            let ty = self.type_name()?;
            return Ok(Statement::CreateType {
                name,
                if_not_exists,
                ty,
            });
        }
        if let Some(direction) = self.direction("CONNECTOR") {
            return self.create_connector(direction);
        }
        let or_replace = self.accept(&["OR", "REPLACE"]);
        let read_only = self.accept(&["SOURCE"]);
        let kind = self.source_kind()?;
        let if_not_exists = self.accept(&["IF", "NOT", "EXISTS"]);
        let name = self.identifier()?;
        let columns = if self.peek_symbol("(") {
            self.columns()?
        } else {
            Vec::new()
        };
        let has_columns = !columns.is_empty();
        let properties = if self.accept(&["WITH"]) {
            self.properties()?
        } else {
            Vec::new()
        };
        if !has_columns && !read_only && self.accept(&["AS"]) {
            let query = self.query()?;
            return Ok(Statement::CreateAs(CreateAsSelect {
                kind,
                name,
                or_replace,
                if_not_exists,
                properties,
                query,
            }));
        }
        Ok(Statement::Create(CreateSource {
            kind,
            name,
            or_replace,
            if_not_exists,
            read_only,
            columns,
            properties,
        }))
    }

    /// Consumes SOURCE or SINK, if this keyword follows.
    fn direction(&mut self, keyword: &str) -> Option<&'static str> {
        ["source", "sink"]
            .into_iter()
            .find(|word| self.accept(&[word, keyword]))
    }

    fn create_connector(&mut self, direction: &'static str) -> ParseResult {
        let if_not_exists = self.accept(&["IF", "NOT", "EXISTS"]);
        let name = self.identifier()?;
        self.expect(&["WITH"])?;
        let at = self.position();
        let mut settings: Vec<(String, String)> = Vec::new();
        // The usual error message quotes a token, which here may be a password.
        let written = self.properties_as_written().map_err(|error| {
            SyntaxError::new(
                error.at,
                "Syntax Error\nexpected settings like ('name'='value', 'other'=1)",
            )
        })?;
        for (setting, value) in written {
            let wrong = |what| Err(SyntaxError::new(at, format!("The setting '{setting}' {what}")));
            if settings.iter().any(|(known, _)| *known == setting) {
                return wrong("is given twice");
            }
            let value = match value {
                Expression::Null => return wrong("is NULL: leave it out"),
                Expression::Text(text) => text,
                other => other.to_string(),
            };
            settings.push((setting, value));
        }
        Ok(Statement::Connector(ConnectorStatement::Create(
            CreateConnector {
                direction,
                name,
                if_not_exists,
                settings,
            },
        )))
    }

    fn columns(&mut self) -> Result<Vec<ColumnDefinition>, SyntaxError> {
        self.expect_symbol("(")?;
        let columns = self.list(|parser| {
            let at = parser.position();
            let name = parser.identifier()?;
            let ty = parser.type_name()?;
            let constraint = if parser.accept(&["PRIMARY", "KEY"]) {
                Constraint::PrimaryKey
            } else if parser.accept(&["KEY"]) {
                Constraint::Key
            } else if parser.accept(&["HEADERS"]) {
                Constraint::Headers
            } else if parser.accept(&["HEADER"]) {
                parser.expect_symbol("(")?;
                let key = parser.text()?;
                parser.expect_symbol(")")?;
                Constraint::Header(key)
            } else {
                Constraint::None
            };
            Ok(ColumnDefinition {
                name,
                ty,
                constraint,
                at,
            })
        })?;
        if !self.accept_symbol(")") {
            return Err(self.error("Syntax Error\nExpecting {',', ')'}"));
        }
        Ok(columns)
    }

    /// The properties in the brackets of a WITH clause.
    fn properties(&mut self) -> Result<Properties, SyntaxError> {
        let written = self.properties_as_written()?.into_iter();
        Ok(written
            .map(|(name, value)| (name.to_uppercase(), value))
            .collect())
    }

    /// Parses the properties of a WITH clause, and keeps the letter case of quoted names.
    fn properties_as_written(&mut self) -> Result<Properties, SyntaxError> {
        self.expect_symbol("(")?;
        if self.accept_symbol(")") {
            return Ok(Vec::new());
        }
        let properties = self.list(|parser| {
            let name = match parser.peek() {
                Some(Token::Text(name)) => {
                    parser.at += 1;
                    name.clone()
                }
                _ => parser.identifier()?,
            };
            parser.expect_symbol("=")?;
            let value = parser.value()?;
            let literal = matches!(
                value,
                Expression::Null
                    | Expression::Boolean(_)
                    | Expression::Integer(_)
                    | Expression::BigInt(_)
                    | Expression::Decimal(_)
                    | Expression::Double(_)
                    | Expression::Text(_)
            );
            if !literal {
                return Err(parser.unexpected("text, a number, true or false as the value"));
            }
            Ok((name, value))
        })?;
        self.expect_symbol(")")?;
        Ok(properties)
    }

    fn insert(&mut self) -> ParseResult {
        self.expect(&["INSERT", "INTO"])?;
        let target = self.identifier()?;
        let columns = if self.accept_symbol("(") {
            let columns = self.list(Self::identifier)?;
            self.expect_symbol(")")?;
            columns
        } else {
            Vec::new()
        };
        if !columns.is_empty() || self.peek_keywords(&["VALUES"]) {
            self.expect(&["VALUES"])?;
            self.expect_symbol("(")?;
            let values = if self.peek_symbol(")") {
                Vec::new()
            } else {
                self.list(Self::expression)?
            };
            self.expect_symbol(")")?;
            return Ok(Statement::InsertValues {
                target,
                columns,
                values,
            });
        }
        let properties = if self.accept(&["WITH"]) {
            self.properties()?
        } else {
            Vec::new()
        };
        let query = self.query()?;
        Ok(Statement::Insert {
            target,
            properties,
            query,
        })
    }

    fn delete(&mut self) -> ParseResult {
        self.expect(&["DELETE", "FROM"])?;
        let table = self.identifier()?;
        let filter = self.accept(&["WHERE"]).then(|| self.expression()).transpose()?;
        Ok(Statement::Delete { table, filter })
    }

    fn drop(&mut self) -> ParseResult {
        self.expect(&["DROP"])?;
        if self.accept(&["TYPE"]) {
            let if_exists = self.accept(&["IF", "EXISTS"]);
            let name = self.identifier()?;
            return Ok(Statement::DropType { name, if_exists });
        }
        if self.accept(&["CONNECTOR"]) {
            let if_exists = self.accept(&["IF", "EXISTS"]);
            let name = self.identifier()?;
            return Ok(Statement::Connector(ConnectorStatement::Drop { name, if_exists }));
        }
        let kind = self.source_kind()?;
        let if_exists = self.accept(&["IF", "EXISTS"]);
        let name = self.identifier()?;
        let delete_topic = self.accept(&["DELETE", "TOPIC"]);
        Ok(Statement::Drop {
            kind,
            name,
            if_exists,
            delete_topic,
        })
    }

    fn alter(&mut self) -> ParseResult {
        self.expect(&["ALTER"])?;
        if self.accept(&["SYSTEM"]) {
            let (property, value) = self.assignment()?;
            return Ok(Statement::AlterSystem { property, value });
        }
        let kind = self.source_kind()?;
        let name = self.identifier()?;
        let columns = self.list(|parser| {
            parser.expect(&["ADD"])?;
            parser.accept(&["COLUMN"]);
            Ok((parser.identifier()?, parser.type_name()?))
        })?;
        Ok(Statement::AlterSource { kind, name, columns })
    }

    fn assert(&mut self) -> ParseResult {
        self.expect(&["ASSERT"])?;
        let exists = !self.accept(&["NOT", "EXISTS"]);
        if self.accept(&["TOPIC"]) {
            let name = self.resource()?;
            let properties = if self.accept(&["WITH"]) {
                self.properties()?
            } else {
                Vec::new()
            };
            let timeout = self.timeout()?;
            return Ok(Statement::AssertTopic {
                name,
                exists,
                properties,
                timeout,
            });
        }
        if !self.accept(&["SCHEMA"]) {
            return Err(self.unexpected("TOPIC or SCHEMA"));
        }
        let subject = if self.accept(&["SUBJECT"]) {
            Some(self.resource()?)
        } else {
            None
        };
        let id = if self.accept(&["ID"]) {
            Some(self.whole()?)
        } else {
            None
        };
        let timeout = self.timeout()?;
        Ok(Statement::AssertSchema {
            subject,
            id,
            exists,
            timeout,
        })
    }

    fn timeout(&mut self) -> Result<Option<Duration>, SyntaxError> {
        if !self.accept(&["TIMEOUT"]) {
            return Ok(None);
        }
        let milliseconds = u64::try_from(self.duration_ms()?).unwrap_or(0);
        Ok(Some(Duration::from_millis(milliseconds)))
    }

    fn describe(&mut self) -> ParseResult {
        self.expect(&["DESCRIBE"])?;
        if self.accept(&["FUNCTION"]) {
            return self.identifier().map(Statement::DescribeFunction);
        }
        if self.accept(&["CONNECTOR"]) {
            return Ok(Statement::Connector(ConnectorStatement::Describe(
                self.identifier()?,
            )));
        }
        if self.accept(&["STREAMS"]) {
            let extended = self.accept(&["EXTENDED"]);
            return Ok(Statement::DescribeStreams { extended });
        }
        let name = self.identifier()?;
        let extended = self.accept(&["EXTENDED"]);
        Ok(Statement::Describe { name, extended })
    }

    fn explain(&mut self) -> ParseResult {
        self.expect(&["EXPLAIN"])?;
        let start = self.at;
        let last = |parser: &Self| parser.peek().is_none() || parser.peek_symbol(";");
        if let Ok(query) = self.identifier()
            && last(self)
        {
            return Ok(Statement::Explain(ExplainTarget::Query(query)));
        }
        self.at = start;
        let statement = Box::new(self.nested(Self::statement)?);
        let sample = self.accept(&["SAMPLE"]).then(|| self.whole()).transpose()?;
        Ok(Statement::Explain(ExplainTarget::Statement { statement, sample }))
    }

    fn print(&mut self) -> ParseResult {
        self.expect(&["PRINT"])?;
        let topic = self.resource()?;
        let from_beginning = self.accept(&["FROM", "BEGINNING"]);
        let interval = if self.accept_any(&["INTERVAL", "SAMPLE"]).is_some() {
            self.whole()?
        } else {
            1
        };
        let limit = if self.accept(&["LIMIT"]) {
            Some(self.whole()?)
        } else {
            None
        };
        Ok(Statement::Print(PrintTopic {
            topic,
            from_beginning,
            interval,
            limit,
        }))
    }

    fn show(&mut self) -> ParseResult {
        self.at += 1;
        let all = self.accept(&["ALL"]);
        if all || self.peek_keywords(&["TOPICS"]) {
            self.expect(&["TOPICS"])?;
            let extended = self.accept(&["EXTENDED"]);
            return Ok(Statement::List(ListTarget::Topics { all, extended }));
        }
        let direction = self.direction("CONNECTORS");
        if direction.is_some() || self.accept(&["CONNECTORS"]) {
            return Ok(Statement::Connector(ConnectorStatement::List(direction)));
        }
        if self.accept(&["CONNECTOR", "PLUGINS"]) {
            return Ok(Statement::Connector(ConnectorStatement::Plugins));
        }
        let words = [
            "STREAMS",
            "TABLES",
            "QUERIES",
            "FUNCTIONS",
            "TYPES",
            "VARIABLES",
            "PROPERTIES",
        ];
        let Some(word) = self.accept_any(&words) else {
            return Err(self.unexpected("what to show: STREAMS, TABLES, TOPICS, QUERIES, FUNCTIONS"));
        };
        let listed = match word {
            "FUNCTIONS" => ListTarget::Functions,
            "TYPES" => ListTarget::Types,
            "VARIABLES" => ListTarget::Variables,
            "PROPERTIES" => ListTarget::Properties,
            _ => {
                let extended = self.accept(&["EXTENDED"]);
                match word {
                    "STREAMS" => ListTarget::Streams { extended },
                    "TABLES" => ListTarget::Tables { extended },
                    _ => ListTarget::Queries { extended },
                }
            }
        };
        Ok(Statement::List(listed))
    }
}
