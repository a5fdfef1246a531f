//! The packets of a server: its greeting, a statement's outcome, columns and rows. Each reader gives `None` for a
//! packet that is cut short.

use std::fmt;

use bytes::{Buf, Bytes};
use mysql_common::constants::{CapabilityFlags, ColumnFlags, ColumnType};

/// The collation of bytes, numbers and times.
const BINARY: u16 = 63;

/// In a row, this byte stands for NULL.
const NULL: u8 = 0xFB;

/// The kind of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flavor {
    /// MySQL, and servers that present themselves as it, such as Percona's and Aurora.
    MySql,
    MariaDb,
}

/// What a server says about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServerInfo {
    pub flavor: Flavor,
    /// Major, minor and patch version.
    pub version: (u16, u16, u16),
    /// The session's `CONNECTION_ID()`.
    pub connection_id: u32,
}

impl fmt::Display for ServerInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self.flavor {
            Flavor::MySql => "MySQL",
            Flavor::MariaDb => "MariaDB",
        };
        let (major, minor, patch) = self.version;
        write!(f, "{name} {major}.{minor}.{patch}")
    }
}

/// The first packet of a connection (`Protocol::HandshakeV10`).
pub(crate) struct Handshake {
    pub server: ServerInfo,
    pub capabilities: CapabilityFlags,
    /// The random bytes for the login's proof.
    pub nonce: Vec<u8>,
    /// The server's default authentication plugin.
    pub plugin: String,
}

impl Handshake {
    pub(crate) fn read(mut packet: Bytes) -> Option<Handshake> {
        packet.try_get_u8().ok().filter(|protocol| *protocol == 10)?;
        let text = until_zero(&mut packet);
        let connection_id = packet.try_get_u32_le().ok()?;
        let mut nonce = take(&mut packet, 9)?[..8].to_vec();
        let low = packet.try_get_u16_le().ok()?;
        take(&mut packet, 3)?;
        let high = packet.try_get_u16_le().ok()?;
        let nonce_bytes = usize::from(take(&mut packet, 11)?[0]);
        nonce.extend(&take(&mut packet, nonce_bytes.saturating_sub(8).max(13))?[..12]);
        // MariaDB before 11 puts a version of MySQL in front, for old replicas.
        let (flavor, version) = match text.contains("MariaDB") {
            true => (Flavor::MariaDb, text.trim_start_matches("5.5.5-")),
            false => (Flavor::MySql, text.as_str()),
        };
        let mut parts = version.split(|letter: char| !letter.is_ascii_digit());
        let mut part = || parts.next().and_then(|part| part.parse().ok()).unwrap_or(0);
        Some(Handshake {
            server: ServerInfo {
                flavor,
                version: (part(), part(), part()),
                connection_id,
            },
            capabilities: CapabilityFlags::from_bits_retain(u32::from(high) << 16 | u32::from(low)),
            nonce,
            plugin: until_zero(&mut packet),
        })
    }
}

/// What a statement did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct OkPacket {
    /// The rows that it inserted or deleted, or that an update found.
    pub affected: u64,
    /// The number of warnings and notes that `SHOW WARNINGS` has.
    pub warnings: u16,
}

impl OkPacket {
    /// Reads an OK packet.
    pub(super) fn read(mut packet: Bytes) -> Option<OkPacket> {
        take(&mut packet, 1)?;
        let affected = number(&mut packet)?;
        let _insert_id = number(&mut packet)?;
        let _status = take(&mut packet, 2)?;
        let warnings = packet.try_get_u16_le().ok()?;
        Some(OkPacket { affected, warnings })
    }
}

/// A column of a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Column {
    /// Its name or alias.
    pub name: String,
    /// The database of its table; empty if it is computed.
    pub database: String,
    /// Its table, not the alias; empty if it is computed.
    pub table: String,
    /// Its type in the protocol. ENUM and SET come as strings with a flag, and all of TEXT as BLOB.
    pub kind: ColumnType,
    /// Whether it is unsigned, NOT NULL, part of a key, and more.
    pub flags: ColumnFlags,
    /// Whether its values are not text in a character set.
    pub is_binary: bool,
    /// The maximum number of bytes of a value as text; for BIT, the bits.
    pub length: u32,
    /// The digits after the point.
    pub decimals: u8,
}

impl Column {
    /// Reads `Protocol::ColumnDefinition41`.
    pub(super) fn read(mut packet: Bytes) -> Option<Column> {
        let mut text = || sized(&mut packet).map(|text| String::from_utf8_lossy(&text).into_owned());
        let [_catalog, database, _alias, table, name, _original] =
            [text()?, text()?, text()?, text()?, text()?, text()?];
        let mut fixed = sized(&mut packet)?;
        Some(Column {
            name,
            database,
            table,
            is_binary: fixed.try_get_u16_le().ok()? == BINARY,
            length: fixed.try_get_u32_le().ok()?,
            kind: ColumnType::try_from(fixed.try_get_u8().ok()?).unwrap_or(ColumnType::MYSQL_TYPE_UNKNOWN),
            flags: ColumnFlags::from_bits_retain(fixed.try_get_u16_le().ok()?),
            decimals: fixed.try_get_u8().ok()?,
        })
    }
}

/// A row: values in the order of the columns. Text is UTF-8; numbers and times are text too.
#[derive(Clone, Debug)]
pub(crate) struct Row(Bytes);

impl Row {
    pub(super) fn read(packet: Bytes, columns: usize) -> Option<Row> {
        let row = Row(packet);
        (row.values().count() == columns).then_some(row)
    }

    /// The values in order; `None` is NULL.
    pub(crate) fn values(&self) -> impl Iterator<Item = Option<Bytes>> {
        let mut rest = self.0.clone();
        std::iter::from_fn(move || match *rest.first()? {
            NULL => take(&mut rest, 1).map(|_| None),
            _ => sized(&mut rest).map(Some),
        })
    }

    /// One value as text; `None` for NULL.
    pub(crate) fn optional(&self, at: usize) -> Option<String> {
        let value = self.values().nth(at)??;
        Some(String::from_utf8_lossy(&value).into_owned())
    }

    /// One value as text; empty for NULL.
    pub(crate) fn text(&self, at: usize) -> String {
        self.optional(at).unwrap_or_default()
    }
}

/// A length-encoded integer.
pub(super) fn number(bytes: &mut Bytes) -> Option<u64> {
    let width = match bytes.try_get_u8().ok()? {
        small @ ..=0xFA => return Some(small.into()),
        0xFC => 2,
        0xFD => 3,
        0xFE => 8,
        _ => return None,
    };
    bytes.try_get_uint_le(width).ok()
}

/// A length-encoded string.
fn sized(bytes: &mut Bytes) -> Option<Bytes> {
    let length = usize::try_from(number(bytes)?).ok()?;
    take(bytes, length)
}

fn take(bytes: &mut Bytes, length: usize) -> Option<Bytes> {
    (length <= bytes.len()).then(|| bytes.split_to(length))
}

/// Text up to a zero byte or the end.
pub(super) fn until_zero(bytes: &mut Bytes) -> String {
    let text = bytes.split_to(bytes.iter().position(|byte| *byte == 0).unwrap_or(bytes.len()));
    take(bytes, 1);
    String::from_utf8_lossy(&text).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_greeting_names_its_server_and_no_part_of_one_panics() {
        let handshake = |version: &str| {
            let rest = b"\0\x07\0\0\0abcdefgh\0\xff\xff\x2d\x02\0\xff\x81\x15\0\0\0\0\0\0\0\0\0\0ijklmnopqrst\0plugin\0";
            Bytes::from([b"\n", version.as_bytes(), rest].concat())
        };
        for (version, expected) in [
            ("5.5.5-10.11.6-MariaDB-log", "MariaDB 10.11.6"),
            ("11.4.2-MariaDB", "MariaDB 11.4.2"),
            ("8.0.36-28", "MySQL 8.0.36"),
        ] {
            let read = Handshake::read(handshake(version)).unwrap();
            assert_eq!(read.server.to_string(), expected);
            assert_eq!(
                (&*read.nonce, &*read.plugin),
                (&b"abcdefghijklmnopqrst"[..], "plugin")
            );
        }
        assert!((0..48).all(|length| Handshake::read(handshake("8.0").slice(..length)).is_none()));
    }

    #[test]
    fn a_row_that_is_cut_short_is_no_row() {
        let row = Row::read(Bytes::from_static(b"\x01a\xFB\0"), 3).unwrap();
        assert_eq!(
            [0, 1, 2].map(|at| row.optional(at)),
            [Some("a".into()), None, Some(String::new())]
        );
        assert!(Row::read(Bytes::from_static(b"\x01a\xFC\x10\0b"), 2).is_none());
    }
}
