//! A group's offsets as CSV, in the form of `kafka-consumer-groups --export`: `[GROUP,]TOPIC,PARTITION,OFFSET`.

use std::collections::BTreeMap;
use std::path::Path;

use klamm_client::Admin;
use klamm_client::admin::{OffsetTarget, TimeSpec};
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;

use crate::Failure;

type Offsets = BTreeMap<TopicPartition, i64>;

const SEPARATORS: [char; 3] = [',', ';', '\t'];

pub(crate) struct OffsetsFile {
    /// Each with its group, if the file names groups.
    rows: BTreeMap<(Option<String>, TopicPartition), i64>,
}

impl OffsetsFile {
    /// Reads a file, or standard input for `-`.
    pub(crate) fn read(path: &Path) -> Result<OffsetsFile, Failure> {
        let text = match path == Path::new("-") {
            true => klamm_support::text::read(std::io::stdin()),
            false => std::fs::File::open(path).and_then(klamm_support::text::read),
        };
        let file = text
            .map_err(|error| error.to_string())
            .and_then(|text| OffsetsFile::parse(&text));
        file.map_err(|problem| Failure::Message(format!("{}: {problem}", path.display())))
    }

    fn parse(text: &str) -> Result<OffsetsFile, String> {
        // Spreadsheets write other separators, and rows without values.
        let has_values = |line: &str| {
            line.contains(|letter: char| !letter.is_whitespace() && !SEPARATORS.contains(&letter))
        };
        let mut lines = text
            .lines()
            .zip(1..)
            .filter(|(line, _)| has_values(line))
            .peekable();
        let first = lines.peek().map_or("", |(line, _)| *line);
        let separator = SEPARATORS
            .into_iter()
            .find(|separator| first.matches(*separator).count() >= 2);
        let separator = separator.unwrap_or(',');
        lines.next_if(|(line, _)| is_header(&fields(line, separator)));
        let (mut rows, mut has_groups) = (BTreeMap::new(), None);
        for (line, number) in lines {
            let row = parse_row(fields(line, separator));
            let (key, offset) = row.map_err(|problem| format!("line {number}: {problem}"))?;
            // Otherwise `orders,1,1,081` would be skipped as a row of the group `orders`.
            if *has_groups.get_or_insert(key.0.is_some()) != key.0.is_some() {
                return Err(format!(
                    "line {number}: its number of fields differs from earlier lines"
                ));
            }
            if rows.insert(key, offset).is_some_and(|earlier| earlier != offset) {
                return Err(format!(
                    "line {number}: an earlier line has a different offset for this partition"
                ));
            }
        }
        Ok(OffsetsFile { rows })
    }

    /// The offsets for a group. One outside its log becomes the first offset or the end, with a warning.
    pub(crate) async fn offsets_of(&self, admin: &Admin, group: &Str) -> Result<Offsets, Failure> {
        let own = self
            .rows
            .iter()
            .filter(|((named, _), _)| named.as_deref().is_none_or(|named| named == group.as_str()));
        let mut offsets: Offsets = own
            .map(|((_, topic_partition), offset)| (topic_partition.clone(), *offset))
            .collect();
        if offsets.is_empty() {
            return Ok(offsets);
        }
        let existing = admin.still_there(offsets.keys().cloned().collect()).await?;
        let firsts = admin
            .targets(&existing, OffsetTarget::Time(TimeSpec::Earliest))
            .await?;
        let ends = admin
            .targets(&existing, OffsetTarget::Time(TimeSpec::Latest))
            .await?;
        for (topic_partition, offset) in &mut offsets {
            let (topic, partition) = topic_partition;
            let extent = firsts.get(topic_partition).zip(ends.get(topic_partition));
            let missing = || {
                Failure::Message(format!(
                    "{topic}-{partition} does not exist; no offset of {group} was changed"
                ))
            };
            let (first, end) = extent.ok_or_else(missing)?;
            let nearest = (*offset).max(*first).min(*end);
            if nearest != *offset {
                eprintln!("warning: {topic}-{partition} has no offset {offset}, so it gets {nearest}");
                *offset = nearest;
            }
        }
        Ok(offsets)
    }
}

/// The fields of a line, the last one first. Only the group can contain the separator.
fn fields(line: &str, separator: char) -> Vec<String> {
    let fields = line.trim_end().trim_end_matches(separator).rsplitn(4, separator);
    let unquoted = fields.map(str::trim).map(|field| {
        let quoted = field.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
        quoted.map_or_else(|| field.to_owned(), |text| text.replace("\"\"", "\""))
    });
    unquoted.collect()
}

fn is_header(fields: &[String]) -> bool {
    matches!(fields, [offset, partition, topic, ..] if offset.to_lowercase().ends_with("offset")
        && partition.eq_ignore_ascii_case("partition") && topic.eq_ignore_ascii_case("topic"))
}

fn parse_row(fields: Vec<String>) -> Result<((Option<String>, TopicPartition), i64), String> {
    let mut fields = fields.into_iter();
    let (Some(offset), Some(partition), Some(topic)) = (
        fields.next(),
        fields.next(),
        fields.next().filter(|topic| !topic.is_empty()),
    ) else {
        return Err("TOPIC,PARTITION,OFFSET is expected, with or without GROUP in front".to_owned());
    };
    let wrong = |what: &str, text: &str| {
        format!("the {what} is `{text:.40}`, and must be a whole number in plain digits")
    };
    let offset = offset.parse().map_err(|_| wrong("offset", &offset))?;
    let partition = partition.parse().map_err(|_| wrong("partition", &partition))?;
    Ok(((fields.next(), (topic.into(), partition)), offset))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_have_a_group_or_none_and_a_wrong_one_is_named() {
        let file = OffsetsFile::parse("g,t,0,5\r\n\r\n\"a,\"\"b\",\"t\", 1 ,7\n").unwrap();
        let expected = [
            ((Some("g".to_owned()), (Str::from("t"), 0)), 5),
            ((Some("a,\"b".to_owned()), (Str::from("t"), 1)), 7),
        ];
        assert_eq!(file.rows, expected.into());
        for (text, words) in [
            ("t,0,1\nt,0", "TOPIC,PARTITION,OFFSET is expected"),
            ("t,0,1\nt,0,2", "a different offset"),
            ("t,0,1\nt,1,1,081", "number of fields differs"),
            ("\nt;0;1,081", "the offset is `1,081`"),
            ("\nt,0,1.2E+3", "the offset is `1.2E+3`"),
        ] {
            let error = OffsetsFile::parse(text).err().unwrap();
            assert!(error.starts_with("line 2: ") && error.contains(words), "{error}");
        }
    }

    #[test]
    fn a_file_from_a_spreadsheet_has_the_same_offsets() {
        let clean = OffsetsFile::parse("t,0,5\nt,1,7\n").unwrap().rows;
        for text in [
            "t;0;5\n;;\nt;1;7",
            "t\t0\t5\nt\t1\t7",
            "Topic,Partition,Offset,\nt,0,5,\nt,1,7,",
        ] {
            assert_eq!(OffsetsFile::parse(text).unwrap().rows, clean, "{text}");
        }
    }
}
