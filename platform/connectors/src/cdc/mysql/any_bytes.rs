//! Any bytes as a binlog, or as DDL. They get records or an error, never a panic. The fuzzer and a seeded test run this.

use std::sync::LazyLock;

use klamm_protocol::CollectMap;

use super::catalog::{Catalog, StatementContext};
use super::changes::{ChangeProcessor, SqlDecoder};
use super::event::{Event, EventDecoder};
use super::group::EventGrouper;
use super::lookups::ServerLookups;
use super::options::MySqlOptions;
use super::sql::Dialect;
use super::statement::Statement;
use super::table::CapturedTable;

static OPTIONS: LazyLock<MySqlOptions> = LazyLock::new(|| {
    let settings = [
        ("database.hostname", "h"),
        ("database.user", "u"),
        ("topic.prefix", "p"),
        ("skipped.operations", "none"),
        ("include.query", "true"),
    ];
    let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned()));
    MySqlOptions::from_config(&settings.into(), "mysql").expect("the settings are valid")
});

/// The first byte of an input chooses the server and its `sql_mode`.
fn dialect(byte: u8) -> Dialect {
    Dialect {
        is_mariadb: byte & 1 == 1,
        folds_names: byte & 2 == 2,
        sql_mode: u64::from(byte & 4) | u64::from(byte & 8) << 17,
    }
}

/// Reads the events after the first byte, as a file has them, and returns the number of records.
pub(crate) fn binlog(input: &[u8]) -> usize {
    let Some((first, mut rest)) = input.split_first() else {
        return 0;
    };
    let charsets = [
        (8, "latin1"),
        (33, "utf8mb3"),
        (45, "utf8mb4"),
        (54, "utf16"),
        (63, "binary"),
        (255, "utf8mb4"),
    ];
    let mut changes = ChangeProcessor::default();
    changes.sql_decoder = SqlDecoder {
        dialect: dialect(*first),
        collations: charsets
            .iter()
            .map(|(id, name)| (*id, (*name).to_owned()))
            .collect_map(),
    };
    let (mut decoder, mut grouper, mut count) = (EventDecoder::default(), EventGrouper::default(), 0);
    while let Some(&[low, high]) = rest.get(9..11) {
        let size = usize::from(u16::from_le_bytes([low, high])).clamp(1, rest.len());
        if decoder.push([&[0], &rest[..size]].concat().into(), true).is_err() {
            break;
        }
        rest = &rest[size..];
        loop {
            match decoder.next() {
                Ok(Some(event)) => {
                    count += process(&mut changes, &event);
                    drop(grouper.push(event, &decoder.at));
                }
                Ok(None) => break,
                Err(_) => return count,
            }
        }
    }
    count
}

fn process(changes: &mut ChangeProcessor, event: &Event) -> usize {
    let mut records = Vec::new();
    drop(changes.event(&OPTIONS, (event, 0), &ServerLookups::default(), &mut records));
    records.len()
}

/// Applies the statements after the first byte, which semicolons separate, and returns the number of known tables.
pub(crate) fn ddl(input: &[u8]) -> usize {
    let Some((first, rest)) = input.split_first() else {
        return 0;
    };
    let mut catalog = Catalog::default();
    let context = StatementContext {
        charset: "utf8mb4",
        ..StatementContext::default()
    };
    for sql in format!("CREATE DATABASE d;{}", String::from_utf8_lossy(rest)).split(';') {
        catalog.apply(&OPTIONS, &Statement::parse(sql, "d", dialect(*first)), &context);
    }
    let known = catalog
        .tables()
        .filter_map(|(name, definition)| Some((name, definition?)));
    known
        .filter(|(name, definition)| CapturedTable::new(&OPTIONS, &catalog.hidden, name, definition).is_ok())
        .count()
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// Runs each input of a corpus as it is, and with random changes. `KLAMM_MUTATIONS` is their number.
    fn mutate(name: &str, target: fn(&[u8]) -> usize) {
        let number =
            |name: &str, otherwise: u64| std::env::var(name).map_or(otherwise, |text| text.parse().unwrap());
        let seed = number("KLAMM_SEED", 1);
        println!("KLAMM_SEED={seed}");
        let path = format!(
            "{}/../../tests/fuzz/corpus/{name}.txt",
            env!("CARGO_MANIFEST_DIR")
        );
        let corpus = std::fs::read_to_string(path).unwrap();
        let corpus: Vec<Vec<u8>> = corpus.lines().map(|line| hex::decode(line).unwrap()).collect();
        assert!(corpus.iter().filter(|input| target(input) > 0).count() >= 10);
        let mut random = StdRng::seed_from_u64(seed);
        for _ in 0..number("KLAMM_MUTATIONS", 3000) {
            let mut input = corpus[random.random_range(0..corpus.len())].clone();
            for _ in 0..random.random_range(1..4) {
                let other = &corpus[random.random_range(0..corpus.len())];
                let (at, from) = (
                    random.random_range(0..input.len()),
                    random.random_range(0..other.len()),
                );
                let part = other[from..].iter().copied().take(random.random_range(1..20));
                match random.random_range(0..6) {
                    0 => drop(input.splice(at..at, part)),
                    1 => drop(input.splice(at..input.len().min(at + 8), part)),
                    2 => input[at] = [0, 0x7f, 0x80, 0xfe, 0xff][from % 5],
                    3 => input[at..].iter_mut().take(8).for_each(|byte| *byte = 0xff),
                    _ => input[at] ^= 1 << (from % 8),
                }
            }
            let result = std::panic::catch_unwind(|| target(&input));
            assert!(result.is_ok(), "{}", hex::encode(&input));
        }
    }

    #[test]
    fn a_damaged_binlog_causes_no_panic() {
        mutate("binlog", binlog);
    }

    #[test]
    fn damaged_ddl_causes_no_panic() {
        mutate("ddl", ddl);
    }
}
