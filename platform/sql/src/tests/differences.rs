//! Test cases of ksqlDB with another result here, on purpose or because they test ksqlDB's internals.

/// The names of cases, or their beginnings, with the reason.
pub(crate) const DIFFERENCES: &[(&str, &str)] = &[
    ("average-udaf - average - DELIMITED", STATE),
    ("correlation-udaf - correlation - DELIMITED", STATE),
    ("standarddeviation - stddev_sam", STATE),
    ("topk-group-by - topk DELIMITED", STATE),
    ("topk-group-by - topk struct DELIMITED", STATE),
    (
        "comparison-expression - invalid where predicate - type mismatch join",
        AS_WRITTEN,
    ),
    (
        "comparison-expression - invalid having predicate - type mismatch join",
        AS_WRITTEN,
    ),
    (
        "group-by - create table as select COUNT(*) with no group by",
        AS_WRITTEN,
    ),
    ("joins - on MAP column", AS_WRITTEN),
    ("joins - on nested MAP column", AS_WRITTEN),
    ("group-by - multiple expressions - KAFKA key format", STATEMENT),
    (
        "group-by - multiple expressions - KAFKA to non-supported decimal key format",
        STATEMENT,
    ),
    (
        "group-by - JSON format to KAFKA key format with unsupported multiple column",
        STATEMENT,
    ),
    (
        "group-by - with key alias that clashes with value alias",
        OTHER_WORDS,
    ),
    ("explode - explode shouldn't accept map", OTHER_WORDS),
    ("insert-into - unknown", OTHER_WORDS),
    (
        "timestampformat - timestamp with column that does not exist",
        OTHER_WORDS,
    ),
    (
        "window-bounds - windowed group by - aggregate window bounds in WHERE",
        OTHER_WORDS,
    ),
    ("literals - BIGINT literal positive overflow", COLUMN),
    ("literals - DOUBLE literal positive overflow", COLUMN),
    (
        "group-by - windowed join with window bounds",
        "a join can be grouped by window and say which window it is",
    ),
    (
        "multi-joins - partition count mismatch",
        "numbers of partitions are compared where topics are known",
    ),
    (
        "reduce-map - reduce map with double",
        "entries of a map have an order of their own, not that of Java's hashes",
    ),
    (
        "literals - DOUBLE literal min/max",
        "the least double is written with its shortest digits, 5.0E-324",
    ),
    (
        "timestamp-extractor - source throw on invalid timestamp",
        "a record without a time is left out and logged",
    ),
    (
        "transform-array - apply transform lambda function to array",
        "NULL within an array makes NULL of its element alone",
    ),
    ("filter - apply filter lambda function to int map", NULL_ENTRY),
    ("transform-map - transform a map", NULL_ENTRY),
    (
        "transform-map - transformed map with duplicate keys",
        "TRANSFORM keeps one of the entries that get the same key",
    ),
    (
        "avro - should return error on field names incompatible",
        "the registry checks names when the server registers the schema",
    ),
    (
        "insert-into - implicitly casts",
        "INSERT INTO needs a CAST for a DECIMAL with fewer digits than the column's type",
    ),
    (
        "joins - stream-stream key-to-key - protobuf on left key mismatch",
        "the result has the key format of the side that is not repartitioned",
    ),
    ("joins - matching session-windowed - SR-enabled", WINDOWED),
    ("joins - matching time-windowed - SR-enabled", WINDOWED),
    (
        "suppress - ",
        "the final result of each window is given, also of those that close together with the first",
    ),
];

const STATE: &str = "states of functions are not written in the format of the value";
const AS_WRITTEN: &str = "errors name columns and functions as the statement does";
const STATEMENT: &str = "errors do not repeat the statement as ksqlDB rewrote it";
const OTHER_WORDS: &str = "refused, in other words";
const COLUMN: &str = "the first column of a line has the number 1";
const NULL_ENTRY: &str = "NULL within a map does not make NULL of the whole result";
const WINDOWED: &str = "windowed sources with schemas in their keys cannot be joined";
