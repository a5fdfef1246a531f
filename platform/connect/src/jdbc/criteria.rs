//! Finds new rows: builds the queries, and tracks the position. Pure functions.

use serde_json::{Value as Json, json};

use super::horizon::WRITERS;
use crate::postgres::time::instant_text;

/// A table by schema and name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Table {
    /// The schema.
    pub schema: String,
    /// The name.
    pub name: String,
}

/// Quotes a name; any text is valid then.
pub fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

impl Table {
    /// `"public"."users"`.
    pub fn quoted(&self) -> String {
        format!("{}.{}", quoted(&self.schema), quoted(&self.name))
    }

    /// `public.users`, as in positions and patterns.
    pub fn plain(&self) -> String {
        format!("{}.{}", self.schema, self.name)
    }

    /// Parses names from [`Table::quoted`], separated by commas.
    pub fn list(text: &str) -> Vec<Table> {
        let mut names = vec![String::new()];
        let mut chars = text.chars().peekable();
        let mut quoted = false;
        while let Some(c) = chars.next() {
            let name = names.last_mut().expect("there is always one");
            match c {
                '"' if quoted && chars.peek() == Some(&'"') => name.extend(chars.next()),
                '"' => quoted = !quoted,
                '.' | ',' if !quoted => names.push(String::new()),
                _ => name.push(c),
            }
        }
        let pairs = names.chunks_exact(2);
        pairs
            .map(|pair| Table {
                schema: pair[0].clone(),
                name: pair[1].clone(),
            })
            .collect()
    }
}

/// The position in a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The highest number seen.
    pub incrementing: Option<i64>,
    /// The latest time seen, in microseconds since 1970.
    pub timestamp_us: Option<i64>,
}

impl Position {
    /// Parses an offset in the format of the original connector.
    pub fn from_json(offset: &Json) -> Position {
        let timestamp_us = offset["timestamp"].as_i64().map(|ms| {
            // These are the nanoseconds of the whole second, not only those below the milliseconds.
            match offset["timestamp_nanos"].as_i64() {
                Some(nanos) => ms.div_euclid(1000) * 1_000_000 + nanos / 1000,
                None => ms.saturating_mul(1000),
            }
        });
        Position {
            incrementing: offset["incrementing"].as_i64(),
            timestamp_us,
        }
    }

    /// The offset in the format of the original connector.
    pub fn to_json(self) -> Json {
        let mut offset = json!({});
        if let Some(incrementing) = self.incrementing {
            offset["incrementing"] = incrementing.into();
        }
        if let Some(us) = self.timestamp_us {
            offset["timestamp"] = us.div_euclid(1000).into();
            offset["timestamp_nanos"] = (us.rem_euclid(1_000_000) * 1000).into();
        }
        offset
    }
}

/// How new rows are found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Criteria {
    /// The column with an increasing number.
    pub incrementing: Option<String>,
    /// The columns with the time of the last change.
    pub timestamps: Vec<String>,
    /// How long to wait before reading a row, in milliseconds.
    pub delay_ms: u128,
}

impl Criteria {
    /// Whether all rows are read each time.
    pub fn is_bulk(&self) -> bool {
        self.incrementing.is_none() && self.timestamps.is_empty()
    }

    /// The query for the present end of the rows after a position: the highest number if only that counts, the time
    /// before which rows are read, and the transactions that may still add rows below these.
    pub fn end_query(&self, select: &str, at: Position) -> String {
        let highest = match &self.incrementing {
            Some(id) if self.timestamps.is_empty() => {
                let id = quoted(id);
                format!(
                    "SELECT max({id}) FROM ({select}) AS rows WHERE {id} > {}",
                    at.incrementing.unwrap_or(-1)
                )
            }
            // It reads no row, but takes the locks that name the tables.
            _ => format!("SELECT NULL FROM ({select}) AS rows LIMIT 0"),
        };
        let delay_ms = self.delay_ms;
        format!("SELECT ({highest}), CURRENT_TIMESTAMP - INTERVAL '{delay_ms} milliseconds', ({WRITERS})")
    }

    /// The query for the rows between two positions. Their order allows reading to stop anywhere.
    ///
    /// With both columns, a row is new if its time is later, or equal with a higher number. The time finds updated
    /// rows, and the number distinguishes rows with the same time.
    pub fn query(
        &self,
        select: &str,
        table: Option<&Table>,
        at: Position,
        until: Position,
        suffix: &str,
    ) -> String {
        let column = |name: &str| match table {
            Some(table) => format!("{}.{}", table.quoted(), quoted(name)),
            None => quoted(name),
        };
        let timestamps: Vec<String> = self.timestamps.iter().map(|name| column(name)).collect();
        let time = match &timestamps[..] {
            [single] => single.clone(),
            several => format!("COALESCE({})", several.join(",")),
        };
        let after = instant_text(at.timestamp_us.unwrap_or(0));
        let number = at.incrementing.unwrap_or(-1);
        let settled = format!("{time} < '{}'", instant_text(until.timestamp_us.unwrap_or(0)));
        let highest = until.incrementing.unwrap_or(number);
        let criteria = match (&self.incrementing, timestamps.is_empty()) {
            (None, true) => String::new(),
            (Some(id), true) => {
                let id = column(id);
                format!(" WHERE {id} > {number} AND {id} <= {highest} ORDER BY {id} ASC")
            }
            (None, false) => format!(" WHERE {time} > '{after}' AND {settled} ORDER BY {time} ASC"),
            (Some(id), false) => {
                let id = column(id);
                format!(
                    " WHERE {settled} AND (({time} = '{after}' AND {id} > {number}) OR {time} > '{after}') \
                     ORDER BY {time},{id} ASC"
                )
            }
        };
        let suffix = if suffix.is_empty() {
            String::new()
        } else {
            format!(" {suffix}")
        };
        format!("{select}{criteria}{suffix}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn users() -> Table {
        Table {
            schema: "public".into(),
            name: "users".into(),
        }
    }

    #[test]
    fn queries_ask_for_the_rows_behind_a_position() {
        let mut criteria = Criteria {
            incrementing: Some("id".into()),
            ..Default::default()
        };
        let at = Position {
            incrementing: Some(7),
            timestamp_us: Some(1_500_000),
        };
        let until = Position {
            incrementing: Some(9),
            timestamp_us: Some(2_000_000),
        };
        let query =
            |criteria: &Criteria, at| criteria.query("SELECT * FROM t", Some(&users()), at, until, "");
        assert_eq!(
            query(&criteria, at),
            r#"SELECT * FROM t WHERE "public"."users"."id" > 7 AND "public"."users"."id" <= 9 ORDER BY "public"."users"."id" ASC"#
        );
        assert!(query(&criteria, Position::default()).contains("> -1"));
        criteria.timestamps = vec!["a".into(), "b".into()];
        let both = criteria.query("q", None, at, until, "LIMIT 5");
        assert!(
            both.contains(r#"COALESCE("a","b") = '1970-01-01 00:00:01.500000+00' AND "id" > 7"#),
            "{both}"
        );
        assert!(both.ends_with("ASC LIMIT 5"), "{both}");
        assert_eq!(Criteria::default().query("q", None, at, until, ""), "q");
    }

    #[test]
    fn positions_are_those_of_the_original() {
        let at = Position {
            incrementing: Some(3),
            timestamp_us: Some(1_700_000_000_123_456),
        };
        let offset =
            json!({"incrementing": 3, "timestamp": 1_700_000_000_123_i64, "timestamp_nanos": 123_456_000});
        assert_eq!(at.to_json(), offset);
        assert_eq!(Position::from_json(&offset), at);
        assert_eq!(
            Position::from_json(&json!({"timestamp": 5})).timestamp_us,
            Some(5000)
        );
        assert_eq!(Position::default().to_json(), json!({}));
    }

    #[test]
    fn a_list_of_tables_reads_back_whatever_their_names() {
        let odd = Table {
            schema: "a.b".into(),
            name: "c\",\"d".into(),
        };
        let text = format!("{},{}", users().quoted(), odd.quoted());
        assert_eq!(Table::list(&text), [users(), odd]);
        assert_eq!(Table::list(""), []);
    }
}
