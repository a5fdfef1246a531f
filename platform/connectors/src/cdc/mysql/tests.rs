//! Statements and events, from their text or bytes to definitions and records.

use std::collections::BTreeMap;

use klamm_connect_runtime::connector::SourceOffsets;
use klamm_connect_runtime::data::Value;

use super::catalog::{Catalog, StatementContext, TableEffect};
use super::changes::{ChangeProcessor, EventError};
use super::charset::CharsetDecoder;
use super::definition::Column;
use super::event::{Event, kind};
use super::lookups::ServerLookups;
use super::numbers::date_time_of_text;
use super::options::MySqlOptions;
use super::rows::Cell;
use super::server::is_supported;
use super::sql::Dialect;
use super::statement::{Statement, merged_tables};
use super::types::{Conversion, MappingModes};
use crate::cdc::types::DecimalMode;
use crate::jdbc::TableId;
use crate::mysql::Flavor;
use crate::postgres::text_parser::TimeUnit;

fn options() -> MySqlOptions {
    let given = [
        ("database.hostname", "h"),
        ("database.user", "u"),
        ("database.server.name", "p"),
        ("table.whitelist", "d.t"),
        ("sanitize.field.names", "true"),
    ];
    MySqlOptions::from_config(
        &given
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
        "mysql",
    )
    .unwrap()
}

fn table() -> TableId {
    TableId {
        schema: "d".into(),
        name: "t".into(),
    }
}

fn after(statements: &str) -> Catalog {
    let (mut catalog, options) = (Catalog::default(), options());
    for sql in format!("CREATE DATABASE d CHARSET latin1;{statements}").split(';') {
        catalog.apply(
            &options,
            &Statement::parse(sql, "d", Dialect::default()),
            &StatementContext::default(),
        );
    }
    catalog
}

#[test]
fn a_statement_that_may_rewrite_keys_is_told_from_one_that_widens_them() {
    for (kind, alteration, expected) in [
        ("int", "MODIFY id bigint", false),
        ("int", "DROP n", false),
        ("int", "DROP id, ADD id bigint AUTO_INCREMENT PRIMARY KEY", true),
        ("decimal(9, 2)", "MODIFY id decimal(12, 3)", false),
        ("decimal(9, 2)", "MODIFY ID decimal(9, 1)", true),
        ("datetime(6)", "MODIFY id datetime(4)", true),
        ("char(4)", "MODIFY id char(8)", false),
        ("binary(4)", "MODIFY id binary(8)", true),
    ] {
        let mut catalog = after(&format!("CREATE TABLE t (id {kind} PRIMARY KEY, n int)"));
        let statement = Statement::parse(&format!("ALTER TABLE t {alteration}"), "d", Dialect::default());
        let effects = catalog.apply(&options(), &statement, &StatementContext::default());
        assert_eq!(
            effects.contains(&TableEffect::Rekeyed(table())),
            expected,
            "{alteration}"
        );
    }
}

#[test]
fn definitions_follow_statements_or_become_unknown() {
    for (statements, expected) in [
        (
            "ALTER TABLE t CHANGE a b int, CHANGE b a text",
            Some("b a:latin1 []"),
        ),
        (
            "alter table `d`.t add c char(1) /*!80023 charset utf8 */ first, drop A -- a\n",
            Some("c:utf8mb3 b:latin1 []"),
        ),
        (
            "ALTER TABLE t ADD (c int, e enum('x')), DEFAULT CHARSET = ucs2",
            Some("a b:latin1 c e:ucs2 []"),
        ),
        (
            "ALTER TABLE t ADD c blob, CONVERT TO CHARACTER SET utf16",
            Some("a b:utf16 c:binary []"),
        ),
        (
            "ALTER TABLE t MODIFY a int AFTER b, ADD PRIMARY KEY (a)",
            Some("b:latin1 a [1]"),
        ),
        (
            "ALTER TABLE t ADD c int PARTITION BY KEY (a)",
            Some("a b:latin1 c []"),
        ),
        (
            "ALTER TABLE t ADD KEY (a), ADD UNIQUE (a);DROP INDEX a ON t",
            Some("a b:latin1 [0]"),
        ),
        (
            "CREATE TABLE IF NOT EXISTS t (c int);CREATE USER 'x' IDENTIFIED BY ''",
            Some("a b:latin1 []"),
        ),
        (
            "CREATE TABLE n LIKE t;ALTER TABLE n DROP b;RENAME TABLE t TO o, n TO t",
            Some("a []"),
        ),
        (
            "ALTER TABLE t ADD PERIOD FOR p (a, b), ADD PRIMARY KEY (a, p WITHOUT OVERLAPS);ALTER TABLE t DROP b",
            Some("a []"),
        ),
        (
            "ALTER TABLE t ADD UNIQUE (a);DROP INDEX other_2 ON t",
            Some("a b:latin1 [0]"),
        ),
        ("ALTER TABLE t ADD UNIQUE (a);DROP INDEX a_2 ON t", None),
        (
            "ALTER TABLE t MODIFY t.a text, CHANGE d.t.b `t`.c int, ADD .t.e int;ALTER TABLE t DROP t.e",
            Some("a:latin1 c []"),
        ),
        ("ALTER TABLE t ADD c novelty", None),
        ("ALTER TABLE t DROP missing", None),
        ("RENAME TABLE t TO o, stranger TO t", None),
    ] {
        let catalog = after(&format!("CREATE TABLE t (a int, b text);{statements}"));
        let described = catalog.get(&table()).map(|definition| {
            let column = |column: &Column| {
                format!("{}:{}", column.name, column.charset)
                    .trim_end_matches(':')
                    .to_owned()
                    + " "
            };
            format!(
                "{}{:?}",
                definition.columns.iter().map(column).collect::<String>(),
                definition.identity().0
            )
        });
        assert_eq!(described.as_deref(), expected, "{statements}");
    }
}

#[test]
fn a_thousand_other_tables_evict_neither_a_new_table_nor_the_copy_of_a_migration() {
    let others: String = (0..1100)
        .map(|n| format!("CREATE TABLE other{n} (a int);"))
        .collect();
    for statements in [
        format!("{others}CREATE TABLE n (a int);CREATE TABLE last (a int);RENAME TABLE n TO t"),
        format!("CREATE TABLE _t_gho (a int);{others}RENAME TABLE _t_gho TO t"),
    ] {
        let (mut catalog, mut positions) = (after(&statements), SourceOffsets::default());
        assert!(catalog.get(&table()).is_some());
        catalog.take_changes("p", &mut positions);
        assert_eq!(
            positions
                .iter()
                .filter(|(_, offset)| offset["captured"] == false)
                .count(),
            999
        );
    }
}

#[test]
fn only_a_delete_without_a_condition_may_be_the_servers_own() {
    let parse = |sql| Statement::parse(sql, "other", Dialect::default());
    assert_eq!(parse("DELETE FROM `d`.`t`"), Statement::DeleteAll(table()));
    for sql in [
        "DELETE FROM d.t WHERE a",
        "DELETE FROM d.t LIMIT 1",
        "DELETE FROM d.t USING d.t, u",
    ] {
        assert!(matches!(parse(sql), Statement::Write { .. }), "{sql}");
    }
}

#[test]
fn bytes_are_replaced_only_in_a_character_set_that_is_known() {
    for (charset, bytes, expected) in [
        ("ascii", &b"a\xe9"[..], Some("a\u{fffd}")),
        ("ucs2", b"\0a\xd8\x3d", Some("a\u{fffd}")),
        ("utf32", b"\0\0\0a\0\0\xd8\x3d", Some("a\u{fffd}")),
        ("cp850", b"a\x82\xff", Some("aé\u{a0}")),
        ("dec8", b"\xe9\xa4\xff", Some("é\u{fffd}\u{fffd}")),
        ("swe7", b"a{\x80", Some("aä\u{fffd}")),
        ("big5", b"\xa4\xa4\xc6\xa6\xc7\xfc\xc8\x40", Some("中あ⑽\u{fffd}")),
        ("novelty", b"a\x82", None),
    ] {
        let decoder = CharsetDecoder::for_charset(charset);
        let replaced = decoder.decode_with_replacement(bytes).map(|(text, _)| text);
        assert_eq!(replaced.as_deref(), expected, "{charset}");
        let valid = expected.filter(|text| !text.contains('\u{fffd}'));
        assert_eq!(decoder.decode(bytes).as_deref(), valid, "{charset}");
    }
}

#[test]
fn all_codes_of_a_character_but_one_are_duplicates() {
    for charset in ["cp932", "sjis", "ujis", "big5", "armscii8"] {
        let decoder = CharsetDecoder::for_charset(charset);
        let mut usual = BTreeMap::new();
        let pairs = (0x8140..=u16::MAX).map(|code| code.to_be_bytes().to_vec());
        let triples = (0xa1a1..=0xa2fe_u16).map(|code| [&[0x8f][..], &code.to_be_bytes()].concat());
        // The server rejects the other codes of Hong Kong's extension to Big5.
        let pairs = pairs.filter(|code| charset != "big5" || (0xa1..=0xf9).contains(&code[0]));
        for code in (0..=u8::MAX).map(|byte| vec![byte]).chain(pairs).chain(triples) {
            if let Some(character) = decoder.decode(&code).and_then(|text| text.parse::<char>().ok()) {
                usual.entry(character).or_insert_with(Vec::new).push(code);
            }
        }
        for (character, codes) in usual.iter().filter(|(_, codes)| codes.len() > 1) {
            let count = codes
                .iter()
                .filter(|code| !decoder.has_duplicate_code(code))
                .count();
            assert!(count <= 1, "{charset} {character}: {codes:X?}");
        }
    }
    let cp932 = CharsetDecoder::for_charset("cp932");
    assert!(cp932.has_duplicate_code(b"\xb1\xee\xe0") && !cp932.has_duplicate_code(b"a\xb1\x82\xa0\xfb\xfc"));
}

#[test]
fn a_value_is_inexact_only_if_its_conversion_drops_a_part_of_it() {
    let mut modes = MappingModes {
        adjusts_years: true,
        ..MappingModes::default()
    };
    modes.mapping.decimals = DecimalMode::Double;
    let int = |number| Cell::Plain(Value::Int(number));
    let decimal = |text: &str| Cell::Decimal(text.to_owned());
    let date = |text| Cell::Moment(date_time_of_text(text).unwrap());
    let (instant, time) = (
        Conversion::Instant(TimeUnit::Millis),
        Conversion::Time(TimeUnit::Millis),
    );
    for (exact, inexact, reading, expected) in [
        (
            date("1970-01-01"),
            date("2024-00-00"),
            Conversion::Days,
            "2024-00-00",
        ),
        (
            date("1970-01-01"),
            date("0000-00-00 01:02:03"),
            instant,
            "0000-00-00 01:02:03.000000",
        ),
        (
            date("2024-01-01"),
            date("0024-01-01"),
            Conversion::Days,
            "0024-01-01T00:00:00.000000Z",
        ),
        (
            date("1969-12-31 0:0:0.001"),
            date("1969-12-31 0:0:0.0011"),
            instant,
            "1969-12-31T00:00:00.001100Z",
        ),
        (int(1000), int(1001), time, "00:00:00.001001"),
        (
            decimal("9007199254740992"),
            decimal("9007199254740993"),
            Conversion::Same,
            "9007199254740993",
        ),
        (int(1), int(2), Conversion::Boolean, "2"),
    ] {
        let text = |cell| Some(modes.inexact(cell, reading, &Column::default())?.text);
        assert_eq!((text(&exact), text(&inexact).as_deref()), (None, Some(expected)));
    }
}

#[test]
fn only_the_option_union_names_the_members_of_a_merge_table() {
    for (sql, expected) in [
        (
            "CREATE TABLE m (a int) ENGINE=MERGE UNION=(`t`, e.u) INSERT_METHOD=LAST",
            "d.t e.u",
        ),
        ("ALTER TABLE m UNION (t)", "d.t"),
        ("CREATE TABLE m (a int) COMMENT 'UNION (t)'", ""),
        ("CREATE TABLE m SELECT 1 UNION (SELECT 2)", ""),
    ] {
        let members = merged_tables(sql, "d", Dialect::default());
        assert_eq!(
            Vec::from_iter(members.iter().map(TableId::plain)).join(" "),
            expected
        );
    }
}

#[test]
fn the_oldest_supported_servers_are_mysql_5_7_and_mariadb_10_3() {
    assert!(is_supported(Flavor::MySql, (5, 7, 0)) && !is_supported(Flavor::MySql, (5, 6, 51)));
    assert!(is_supported(Flavor::MariaDb, (10, 3, 0)) && !is_supported(Flavor::MariaDb, (10, 2, 44)));
}

#[test]
fn the_settings_of_debezium_1_count() {
    let options = options();
    assert!(options.captures(&table()) && options.common.naming.adjusts_fields);
}

#[test]
fn a_connector_without_a_converter_has_the_schemas_of_its_worker() {
    let plain = [
        ("key.converter", "JsonConverter"),
        ("key.converter.schemas.enable", "false"),
    ];
    let avro = [("key.converter", "AvroConverter"), plain[1]];
    let config = |pairs: &[(&str, &str)]| {
        pairs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect()
    };
    for (connector, worker, expected) in [
        (&plain[..], &[][..], false),
        (&[], &plain, false),
        (&plain[1..], &[], true),
        (&avro, &plain, true),
    ] {
        let mut options = options();
        options.read_converters(&config(connector), &config(worker));
        assert_eq!(options.has_key_schemas, expected, "{connector:?} {worker:?}");
    }
}

#[test]
fn definitions_read_back_from_the_offsets() {
    let (mut catalog, mut positions) = (
        after("CREATE TABLE t (a decimal(5, 2) DEFAULT -1.5, b set('x'))"),
        SourceOffsets::default(),
    );
    catalog.take_changes("p", &mut positions);
    let loaded = Catalog::load("p", &positions);
    assert!(loaded.get(&table()).is_some());
    assert_eq!(
        (loaded.get(&table()), loaded.digest()),
        (catalog.get(&table()), catalog.digest())
    );
}

fn take(
    changes: &mut ChangeProcessor,
    options: &MySqlOptions,
    kind: u8,
    body: &[u8],
) -> Result<usize, EventError> {
    let (event, mut records) = (
        Event {
            kind,
            body: body.to_vec().into(),
            ..Event::default()
        },
        Vec::new(),
    );
    changes
        .event(options, (&event, 0), &ServerLookups::default(), &mut records)
        .map(|()| records.len())
}

#[test]
fn an_unknown_event_and_an_incident_are_gaps() {
    for kind in [99, kind::INCIDENT] {
        assert!(matches!(
            take(&mut ChangeProcessor::default(), &options(), kind, &[]),
            Err(EventError::Gap(..))
        ));
    }
}

#[test]
fn events_with_any_byte_changed_or_cut_short_get_an_error_and_no_panic() {
    let map = b"\x01\0\0\0\0\0\0\0\x01d\0\x01t\0\x04\x03\xf6\x13\xf5\x04\x04\x02\x02\x04\x0f\x01\x01\0";
    let rows = b"\x01\0\0\0\0\0\0\0\x02\0\x04\x0f\0\x07\0\0\0\x81\x02\x80\0\x01\x05\x02\0\0\0\x04\x01";
    let (options, mut changes) = (options(), ChangeProcessor::default());
    changes.catalog = after("CREATE TABLE t (a int, b decimal(4, 2), c time(2), j json)");
    let mut read = |map: &[u8], rows: &[u8]| {
        take(&mut changes, &options, kind::TABLE_MAP, map)
            .and_then(|_| take(&mut changes, &options, 30, rows))
            .ok()
    };
    assert_eq!(read(map, rows), Some(1));
    for at in 0..map.len().min(rows.len()) {
        assert_ne!(read(map, &rows[..at]), Some(1));
        read(&map[..at], rows);
        for byte in [0, 1, 0x7f, 0x80, 0xfe, 0xff] {
            let changed = |bytes: &[u8]| [&bytes[..at], &[byte], &bytes[at + 1..]].concat();
            read(&changed(map), rows);
            read(map, &changed(rows));
        }
    }
}
