//! Decodes messages of the plugin `pgoutput`, protocol version 1. Pure functions.
//!
//! ```text
//! B begin     final LSN 8 · commit time 8 · transaction id 4
//! C commit    flags 1 · LSN 8 · end LSN 8 · commit time 8
//! R relation  id 4 · schema\0 · table\0 · replica identity 1 · columns 2 · each: flags 1 · name\0 · type 4 · modifier 4
//! Y type      id 4 · schema\0 · name\0
//! O origin    LSN 8 · name\0
//! I insert    relation 4 · 'N' · row
//! U update    relation 4 · ('K' key | 'O' row)? · 'N' · row
//! D delete    relation 4 · 'K' key | 'O' row
//! T truncate  relations 4 · options 1 · each: relation 4
//! row         columns 2 · each: 'n' null | 'u' unchanged and not sent | 't' length 4 · text
//! ```
//!
//! Times are microseconds since 2000.

use bytes::{Buf, Bytes};

/// From 1970 to 2000, in microseconds.
const EPOCH_US: i64 = 946_684_800_000_000;

/// A value in a row.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Cell {
    Null,
    /// A large value that is stored separately and has not changed: PostgreSQL does not send it.
    Unchanged,
    /// As text.
    Text(Bytes),
}

/// Values in the order of the relation's columns.
pub(crate) type Row = Vec<Cell>;

/// The row that a query has returned.
pub(crate) fn cells(values: Vec<Option<Bytes>>) -> Row {
    let cell = |value: Option<Bytes>| value.map_or(Cell::Null, Cell::Text);
    values.into_iter().map(cell).collect()
}

/// The old row in an update or delete.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum OldRow {
    /// Not sent: the key is unchanged.
    Same,
    /// Only its key; the other values are NULL.
    Key(Row),
    /// The whole row (REPLICA IDENTITY FULL).
    Whole(Row),
}

/// A column of a relation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RelationColumn {
    /// Whether it is part of the replica identity.
    pub identifies: bool,
    pub name: String,
    /// The type's object id.
    pub type_oid: u32,
    /// Length or precision, in the type's packed form.
    pub modifier: i32,
}

/// A table, as the following messages refer to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Relation {
    /// Its object id.
    pub id: u32,
    pub schema: String,
    pub table: String,
    /// Its replica identity: `d` for the primary key, `i` for an index, `f` for all columns, `n` for nothing.
    pub identity: u8,
    pub columns: Vec<RelationColumn>,
}

/// A message from the server.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Message {
    /// The beginning of a transaction, sent after its commit.
    Begin {
        /// The position of the commit.
        final_lsn: u64,
        /// In microseconds since 1970.
        committed_us: i64,
        xid: u32,
    },
    /// The end of the transaction.
    Commit {
        /// The position after the commit.
        end_lsn: u64,
    },
    /// A table's structure, sent before its first change and after each change of the structure.
    Relation(Relation),
    /// A type that is not built in, sent before a relation that uses it. A domain has the name of its base type.
    Type {
        /// Its object id.
        id: u32,
        /// Empty for `pg_catalog`.
        schema: String,
        name: String,
    },
    /// A new row.
    Insert { relation: u32, row: Row },
    /// A changed row.
    Update { relation: u32, before: OldRow, row: Row },
    /// A deleted row.
    Delete { relation: u32, before: OldRow },
    /// Emptied tables.
    Truncate {
        /// Their object ids.
        relations: Vec<u32>,
    },
    /// The transaction was replicated to this server from another one.
    Origin {
        /// The position of the commit there.
        lsn: u64,
        /// The name of the origin.
        name: String,
    },
    /// A message without a change of rows.
    Other,
}

/// Decodes a message.
///
/// # Errors
/// If it is incomplete or unknown.
pub(crate) fn decode(bytes: Bytes) -> Result<Message, String> {
    let kind = bytes.first().copied().unwrap_or(0);
    decode_body(bytes).ok_or_else(|| format!("a message of the kind {:?} is malformed", char::from(kind)))
}

fn decode_body(mut input: Bytes) -> Option<Message> {
    let kind = input.try_get_u8().ok()?;
    Some(match kind {
        b'B' => Message::Begin {
            final_lsn: input.try_get_u64().ok()?,
            committed_us: input.try_get_i64().ok()?.checked_add(EPOCH_US)?,
            xid: input.try_get_u32().ok()?,
        },
        b'C' => {
            input.try_get_u8().ok()?;
            input.try_get_u64().ok()?;
            Message::Commit {
                end_lsn: input.try_get_u64().ok()?,
            }
        }
        b'R' => Message::Relation(relation(&mut input)?),
        b'I' => {
            let relation = input.try_get_u32().ok()?;
            (input.try_get_u8().ok()? == b'N').then_some(())?;
            Message::Insert {
                relation,
                row: row(&mut input)?,
            }
        }
        b'U' => {
            let relation = input.try_get_u32().ok()?;
            let (before, next) = match input.try_get_u8().ok()? {
                b'K' => (OldRow::Key(row(&mut input)?), input.try_get_u8().ok()?),
                b'O' => (OldRow::Whole(row(&mut input)?), input.try_get_u8().ok()?),
                next => (OldRow::Same, next),
            };
            (next == b'N').then_some(())?;
            Message::Update {
                relation,
                before,
                row: row(&mut input)?,
            }
        }
        b'D' => {
            let relation = input.try_get_u32().ok()?;
            let before = match input.try_get_u8().ok()? {
                b'K' => OldRow::Key(row(&mut input)?),
                b'O' => OldRow::Whole(row(&mut input)?),
                _ => return None,
            };
            Message::Delete { relation, before }
        }
        b'T' => {
            let count = input.try_get_u32().ok()?;
            input.try_get_u8().ok()?;
            let relations = (0..count).map_while(|_| input.try_get_u32().ok());
            Message::Truncate {
                relations: relations.collect(),
            }
        }
        b'O' => Message::Origin {
            lsn: input.try_get_u64().ok()?,
            name: text(&mut input)?,
        },
        b'Y' => Message::Type {
            id: input.try_get_u32().ok()?,
            schema: text(&mut input)?,
            name: text(&mut input)?,
        },
        // A logical message.
        b'M' => Message::Other,
        _ => return None,
    })
}

fn relation(input: &mut Bytes) -> Option<Relation> {
    let id = input.try_get_u32().ok()?;
    let (schema, table) = (text(input)?, text(input)?);
    let identity = input.try_get_u8().ok()?;
    let count = input.try_get_u16().ok()?;
    let mut columns = Vec::new();
    for _ in 0..count {
        columns.push(RelationColumn {
            identifies: input.try_get_u8().ok()? & 1 == 1,
            name: text(input)?,
            type_oid: input.try_get_u32().ok()?,
            modifier: input.try_get_i32().ok()?,
        });
    }
    Some(Relation {
        id,
        schema,
        table,
        identity,
        columns,
    })
}

fn text(input: &mut Bytes) -> Option<String> {
    let end = input.iter().position(|&byte| byte == 0)?;
    let text = String::from_utf8_lossy(&input.split_to(end)).into_owned();
    input.advance(1);
    Some(text)
}

fn row(input: &mut Bytes) -> Option<Row> {
    let count = input.try_get_u16().ok()?;
    let mut row = Vec::with_capacity(count.into());
    for _ in 0..count {
        row.push(match input.try_get_u8().ok()? {
            b'n' => Cell::Null,
            b'u' => Cell::Unchanged,
            b't' => {
                let length = usize::try_from(input.try_get_u32().ok()?).ok()?;
                (length <= input.len()).then_some(())?;
                Cell::Text(input.split_to(length))
            }
            _ => return None,
        });
    }
    Some(row)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(parts: &[&[u8]]) -> Bytes {
        parts.concat().into()
    }

    #[test]
    fn messages_are_read() {
        let begin = bytes(&[
            b"B",
            &5u64.to_be_bytes(),
            &1i64.to_be_bytes(),
            &7u32.to_be_bytes(),
        ]);
        let expected = Message::Begin {
            final_lsn: 5,
            committed_us: EPOCH_US + 1,
            xid: 7,
        };
        assert_eq!(decode(begin).unwrap(), expected);
        let update = bytes(&[
            b"U",
            &9u32.to_be_bytes(),
            b"K",
            b"\0\x02t\0\0\0\x011n",
            b"N",
            b"\0\x02t\0\0\0\x012u",
        ]);
        let expected = Message::Update {
            relation: 9,
            before: OldRow::Key(vec![Cell::Text("1".into()), Cell::Null]),
            row: vec![Cell::Text("2".into()), Cell::Unchanged],
        };
        assert_eq!(decode(update).unwrap(), expected);
        let relation = bytes(&[
            b"R",
            &9u32.to_be_bytes(),
            b"public\0t\0d\0\x01\x01id\0",
            &23u32.to_be_bytes(),
            &(-1i32).to_be_bytes(),
        ]);
        let Message::Relation(relation) = decode(relation).unwrap() else {
            panic!("a relation")
        };
        assert_eq!(
            (relation.table.as_str(), relation.columns[0].name.as_str()),
            ("t", "id")
        );
        assert!(relation.columns[0].identifies);
    }

    #[test]
    fn no_cut_or_made_up_message_is_read_or_costs_memory() {
        let insert = bytes(&[b"I", &9u32.to_be_bytes(), b"N", b"\0\x01t\0\0\0\x03abc"]);
        assert!(decode(insert.clone()).is_ok());
        for end in 0..insert.len() {
            assert!(decode(insert.slice(..end)).is_err(), "{end}");
        }
        assert!(
            decode(bytes(&[
                b"I",
                &9u32.to_be_bytes(),
                b"N",
                b"\0\x01t\xff\xff\xff\xff"
            ]))
            .is_err()
        );
        assert!(decode(bytes(&[b"T", &u32::MAX.to_be_bytes(), b"\0"])).is_ok());
        assert!(decode(bytes(&[b"?"])).is_err());
    }
}
