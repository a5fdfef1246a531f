"""Where Klamm's records differ from Debezium's on purpose. docs/reference/differences.md tells users."""

import json
import re

from random_tables import MASKS

# Debezium leaves out arrays of these, or reads them as null or as bytes.
UNMAPPED = r"(bit|varbit|interval|money|name|xml|point|line|lseg|box|path|polygon|circle|tsvector|code|mail|cents)\b.*\[\]"
TEXT_TYPES = ["text", "varchar", "varchar(7)", "char(7)", "code", "mail"]
# Neither has a schema for these.
UNKNOWN = r"(jsonpath|tsquery|reg\w+|pg_\w+|xid8?|cid|tid|couple|\w+multirange)"


def without(schema, *names):
    return {name: part for name, part in schema.items() if name not in names} if isinstance(schema, dict) else schema


def has(value, words):
    return bool(re.search(words, json.dumps(value)))


def is_default(found):
    """Whether a difference is in a column's default, or in a value that it has replaced."""
    if not found.column or found.column.default is None:
        return False
    if found.place.endswith("schema"):
        return without(found.ours, "default") == without(found.theirs, "default")
    return found.given is None or "294276" in found.given or found.op == "d"


# Each reason, and the differences that it explains.
KNOWN = {
    "Debezium leaves source.snapshot to its default, which Klamm's converters do not write unless asked":
        lambda d: (d.place, d.name, d.ours, d.theirs) == ("source.payload", "snapshot", "false", None),
    "Before PostgreSQL 15, the id of BEGIN has the position of the first write there, and of the first change here":
        lambda d: d.capture.version < 15 and not d.table and d.name == "id" and str(d.ours).split(":")[0] == str(d.theirs).split(":")[0],
    "Before PostgreSQL 18, changes lack generated columns. Here snapshots do too, or copies would keep stale values":
        lambda d: d.capture.version < 18 and (d.op, d.name, d.ours) == ("r", "twice", "<missing>"),
    "Debezium reads a name as null in changes":
        lambda d: d.type == "name" and d.op != "r" and d.theirs is None,
    "Debezium reads a negative scale as a scale above 2000":
        lambda d: d.type.startswith("numeric(3,-2)"),
    "Java 17 prints the smallest float with a digit more; it is the same float":
        lambda d: d.type.startswith("float4") and json.dumps(d.ours).replace("1e-45", "1.4e-45") == json.dumps(d.theirs),
    "Infinite dates have the bounds of 32 bits here, and infinite microseconds the numbers of PostgreSQL's driver":
        lambda d: re.match(r"date\b|timestamp\b", d.type) and has(d.ours, r"\b(2147483647|2147483648|9223372036825200000|9223372036832400000)\b"),
    "Debezium reads an infinite interval as zero":
        lambda d: d.type == "interval" and "infinity" in (d.given or "") and d.theirs in (0, "P0Y0M0DT0H0M0S"),
    "Microseconds end in 294247. A later timestamp is null here, and infinity there":
        lambda d: "294276" in (d.given or "") and has(d.theirs, str(2**63 - 1)),
    "Debezium has no mapping for the arrays of some types":
        lambda d: re.fullmatch(UNMAPPED, d.type),
    "An array of an unknown type is one value here. There it is an array, which is null if an element is":
        lambda d: re.fullmatch(UNKNOWN + r"\[\]", d.type) and d.capture.settings["include.unknown.datatypes"],
    "Debezium writes null or the addresses of Java's arrays for further dimensions":
        lambda d: (d.given or "").startswith("{{") and (d.theirs in (None, [None]) or has(d.theirs, r"\[L?\w.*@")),
    "Debezium has placeholders for only some types; its null says that the value was erased":
        lambda d: d.is_unchanged and d.theirs is None,
    "Debezium reads an array of decimals with NaN or infinity as null, in every mode":
        lambda d: re.fullmatch(r"numeric.*\[\]", d.type) and has(d.given, "NaN|Infinity") and d.theirs is None,
    "In a deleted row, a decimal that PostgreSQL has not sent is the text 0 here, and has its column's scale there":
        lambda d: d.op == "d" and d.ours == "0" and re.fullmatch(r"0\.0+", str(d.theirs)),
    "In a deleted row, a shape that PostgreSQL has not sent is null here. Debezium invents one":
        lambda d: d.op == "d" and d.type in ("line", "lseg", "box", "path", "polygon", "circle") and d.ours is None and not d.table.is_full,
    "Debezium does not understand infinity and 24:00 as defaults":
        lambda d: is_default(d) and re.search("infinity|^24:00", d.column.default),
    "An array has its default here. A column with a default that Avro cannot hold is optional, so that it can be added":
        lambda d: d.column and d.column.default is not None and (d.type.endswith("[]") or isinstance(d.ours, dict) and "default" not in d.ours)
        and (without(d.ours, "default", "optional") == without(d.theirs, "default", "optional") if d.place.endswith("schema") else is_default(d)),
    "A default has no more digits here than the values of its column":
        lambda d: is_default(d) and re.match(r"timestamptz\(", d.type) and has(d.theirs, r"\.999001Z"),
    "Kafka Connect writes its own dates and times into a header without quotes, and those before 1970 without their day":
        lambda d: d.place == "headers" and d.capture.settings["time.precision.mode"] == "connect" and has(d.theirs, r'k\\":\d+[-:]'),
    "Masks also hide what only becomes text, like JSON, and make other columns null. Debezium marks every column as masked, but hides only text":
        lambda d: d.column and d.column.mask in MASKS and d.type not in TEXT_TYPES,
    "A masked column has no default here, since that is the value of many rows":
        lambda d: d.column and d.column.mask in MASKS and d.column.default is not None,
    "A placeholder is neither hashed nor cut here, so that readers recognise it":
        lambda d: d.is_unchanged and d.column and d.column.mask and has(d.ours, r"__debezium_unavailable_value|\?!"),
}


def reason_of(difference):
    return next((reason for reason, explains in KNOWN.items() if explains(difference)), None)
