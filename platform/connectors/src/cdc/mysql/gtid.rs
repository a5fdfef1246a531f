//! Global transaction ids: `UUID:7` or `UUID:tag:7` in MySQL, and `DOMAIN-SERVER-SEQUENCE` in MariaDB. Pure.

use std::collections::BTreeMap;
use std::fmt;

use super::byte_reader::{ByteReader, ParseResult, text};

/// A server's UUID, and a tag that may be empty.
type Source = ([u8; 16], String);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Gtid {
    MySql { source: Source, number: u64 },
    MariaDb { domain: u32, server: u32, sequence: u64 },
}

/// The 16 bytes of a UUID as text.
pub(crate) fn uuid(bytes: &[u8; 16]) -> String {
    let mut text = hex::encode(bytes);
    for at in [20, 16, 12, 8] {
        text.insert(at, '-');
    }
    text
}

impl fmt::Display for Gtid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Gtid::MySql {
                source: (id, tag),
                number,
            } if tag.is_empty() => write!(f, "{}:{number}", uuid(id)),
            Gtid::MySql {
                source: (id, tag),
                number,
            } => write!(f, "{}:{tag}:{number}", uuid(id)),
            Gtid::MariaDb {
                domain,
                server,
                sequence,
            } => write!(f, "{domain}-{server}-{sequence}"),
        }
    }
}

/// The transactions up to a position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GtidSet {
    /// MySQL: the first and last number of each range, in order and with gaps between them.
    ranges: BTreeMap<Source, Vec<(u64, u64)>>,
    /// MariaDB: server and sequence of the last transaction in each domain.
    domains: BTreeMap<u32, (u32, u64)>,
}

impl GtidSet {
    pub(crate) fn parse(text: &str) -> Option<GtidSet> {
        let mut set = GtidSet::default();
        for member in text.split(',').map(str::trim).filter(|member| !member.is_empty()) {
            let Some((id, parts)) = member.split_once(':') else {
                let (domain, rest) = member.split_once('-')?;
                let (server, sequence) = rest.split_once('-')?;
                let found = (server.parse().ok()?, sequence.parse().ok()?);
                // A server's state, and Debezium's offsets, have the last transaction of each server in a domain.
                let last = set.domains.entry(domain.parse().ok()?).or_insert(found);
                if found.1 > last.1 {
                    *last = found;
                }
                continue;
            };
            let mut source = (
                hex::decode(id.replace('-', "")).ok()?.try_into().ok()?,
                String::new(),
            );
            for part in parts.split(':') {
                if part.starts_with(|c: char| c.is_ascii_digit()) {
                    let (first, last) = part.split_once('-').unwrap_or((part, part));
                    set.include(&source, first.parse().ok()?, last.parse().ok()?);
                } else {
                    source.1 = Some(part).filter(|tag| tag.len() <= 32)?.to_ascii_lowercase();
                }
            }
        }
        Some(set)
    }

    pub(crate) fn add(&mut self, gtid: &Gtid) {
        match gtid {
            Gtid::MySql { source, number } => self.include(source, *number, *number),
            Gtid::MariaDb {
                domain,
                server,
                sequence,
            } => drop(self.domains.insert(*domain, (*server, *sequence))),
        }
    }

    fn include(&mut self, source: &Source, mut first: u64, mut last: u64) {
        let ranges = self.ranges.entry(source.clone()).or_default();
        let from = ranges.partition_point(|range| range.1.saturating_add(1) < first);
        let to = ranges
            .partition_point(|range| range.0 <= last.saturating_add(1))
            .max(from);
        for range in ranges.drain(from..to) {
            (first, last) = (first.min(range.0), last.max(range.1));
        }
        ranges.insert(from, (first, last));
    }

    /// Whether it has all transactions of `other`. In MariaDB, only the server can tell whether they are the same ones.
    pub(crate) fn contains(&self, other: &GtidSet) -> bool {
        let has_ranges = other.ranges.iter().all(|(source, ranges)| {
            let own = self.ranges.get(source).map_or(&[][..], Vec::as_slice);
            let has = |range: &(u64, u64)| own.iter().any(|own| own.0 <= range.0 && range.1 <= own.1);
            ranges.iter().all(has)
        });
        let has_domain =
            |(domain, last): (&u32, &(u32, u64))| self.domains.get(domain).is_some_and(|own| own.1 >= last.1);
        has_ranges && other.domains.iter().all(has_domain)
    }

    /// MySQL's binary form. Only servers that know tags read the form with tags.
    ///
    /// ```text
    /// sources 8, or with tags: 1 · sources 6 · 1
    /// each: UUID 16 · with tags: twice its length 1, tag · ranges 8 · each: first 8 · the number after the last 8
    /// ```
    pub(crate) fn encode(&self) -> Vec<u8> {
        let has_tags = self.ranges.keys().any(|(_, tag)| !tag.is_empty());
        let count = self.ranges.len() as u64;
        let count = if has_tags { 1 << 56 | count << 8 | 1 } else { count };
        let mut bytes = count.to_le_bytes().to_vec();
        for ((id, tag), ranges) in &self.ranges {
            bytes.extend(id);
            if has_tags {
                bytes.push((tag.len() << 1) as u8);
                bytes.extend(tag.as_bytes());
            }
            bytes.extend((ranges.len() as u64).to_le_bytes());
            for (first, last) in ranges {
                bytes.extend(first.to_le_bytes());
                bytes.extend(last.saturating_add(1).to_le_bytes());
            }
        }
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> ParseResult<GtidSet> {
        let (mut input, mut set) = (ByteReader(bytes), GtidSet::default());
        let count = input.uint_le(8)?;
        let has_tags = count >> 56 == 1;
        for _ in 0..if has_tags { count << 8 >> 16 } else { count } {
            let mut source = Source::default();
            source.0.copy_from_slice(input.take(16)?);
            if has_tags {
                let length = input.variable()?;
                source.1 = text(input.take(length as usize)?);
            }
            for _ in 0..input.uint_le(8)? {
                set.include(&source, input.uint_le(8)?, input.uint_le(8)?.saturating_sub(1));
            }
        }
        Ok(set)
    }
}

impl fmt::Display for GtidSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (mut separator, mut last_id) = ("", None);
        for ((id, tag), ranges) in &self.ranges {
            if last_id.replace(id) != Some(id) {
                write!(f, "{}{}", std::mem::replace(&mut separator, ","), uuid(id))?;
            }
            if !tag.is_empty() {
                write!(f, ":{tag}")?;
            }
            for (first, last) in ranges {
                write!(f, ":{first}-{last}")?;
            }
        }
        for (domain, (server, sequence)) in &self.domains {
            write!(
                f,
                "{}{domain}-{server}-{sequence}",
                std::mem::replace(&mut separator, ",")
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";

    fn set(text: &str) -> GtidSet {
        GtidSet::parse(&text.replace('U', ID)).unwrap()
    }

    #[test]
    fn ranges_are_joined_and_read_back_as_text_and_as_bytes() {
        for (raw_text, expected) in [
            ("", ""),
            ("U:5-7:1-3:4:9", "U:1-7:9-9"),
            ("U:night:2,\nU:1-3:day:1", "U:1-3:day:1-1:night:2-2"),
        ] {
            assert_eq!(set(raw_text).to_string(), expected.replace('U', ID));
            assert_eq!(GtidSet::decode(&set(raw_text).encode()), Ok(set(expected)));
        }
        assert_eq!(set("0-2-9,1-1-4,0-1-7").to_string(), "0-2-9,1-1-4");
        assert_eq!(GtidSet::parse("0-1-x"), None);
    }

    #[test]
    fn a_server_that_lacks_a_transaction_does_not_contain_the_position() {
        for (server, position, expected) in [
            ("U:1-9", "U:1-3:5", true),
            ("U:1-3:5-9", "U:1-5", false),
            ("U:1-9", "U:tag:1", false),
            ("0-2-9", "0-1-9", true),
            ("0-1-9", "0-1-8,1-1-1", false),
        ] {
            assert_eq!(
                set(server).contains(&set(position)),
                expected,
                "{server} {position}"
            );
        }
    }
}
