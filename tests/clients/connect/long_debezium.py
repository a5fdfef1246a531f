"""Debezium's settings and transformations give the same records here as there."""

# ruff: noqa: F811 (fixtures are imported, and named as arguments)

import json
import re

from databases import Postgres
from differential import DEBEZIUMS_DEFAULTS
from originals import Original, debezium
from test_connect import change_capture, eventually
from test_originals import differences, pair  # noqa: F401 (fixtures)
from worker import read

TABLES = """
    CREATE EXTENSION hstore; CREATE DOMAIN code AS varchar(8); CREATE DOMAIN mail AS code;
    CREATE TABLE things (tenant int NOT NULL, id int NOT NULL, card text, mail varchar(20), name text, note text, raw bytea,
        "1 odd" mail, span interval, pairs hstore, lsn pg_lsn, price numeric(5, 2), at timestamp, tags text[], counts int[],
        ids uuid[], UNIQUE (id, tenant));
    ALTER TABLE things REPLICA IDENTITY USING INDEX things_id_tenant_key;
    CREATE TABLE times (id serial PRIMARY KEY, micro timestamp, milli timestamp(3), zoned timestamptz, clock timetz, day date);
    CREATE TABLE outbox (id int PRIMARY KEY, aggregatetype text, aggregateid text, type text, payload jsonb);
"""
CHANGES = """
    BEGIN;
    INSERT INTO things VALUES (1, 1, NULL, 'é😀', 'Ada', 'long note', '\\xfbff', 'a', '1 year -3 days 04:05:06.7', 'a=>b',
        '0/1', 'NaN', 'infinity', '{a}', '{1}', '{}');
    INSERT INTO things (tenant, id, pairs, tags, counts, ids) SELECT 1, 2, hstore(array_agg(n::text), array_agg(md5(n::text))),
        array_agg(md5(n::text)), array_agg(hashint4(n)), array_agg(md5(n::text)::uuid) FROM generate_series(1, 600) n;
    UPDATE things SET name = 'Eva' WHERE id = 2;
    DELETE FROM things WHERE id = 1;
    INSERT INTO outbox VALUES (1, 'order', '7', 'made', '{"a": [{"b": 1}], "c": {"d": 2.5, "e": null}, "f": 5000000000}');
    COMMIT;
    INSERT INTO times (micro, milli, zoned, clock, day) SELECT at, at, at, at::timetz, at FROM unnest('{2024-07-01 23:00:00.1234Z,
        2024-03-31 01:30Z, 2024-03-31 02:30Z, 2024-10-27 02:30Z, 1969-07-20 20:17:40Z, NULL}'::timestamptz[]) at;
"""


class Roomy(Postgres):
    def command(self):
        return [*super().command(), "--max_wal_senders=20", "--max_replication_slots=20"]


def transform(kind, **options):
    own = {f"transforms.t.{name.replace('_', '.')}": value for name, value in options.items()}
    return {"transforms": "t", "transforms.t.type": f"io.debezium.transforms.{kind}", **own}


# The settings of each connector, and the topics to compare with the numbers of their records.
CONNECTORS = {
    "masks": ({
        "column.exclude.list": "public.things.tenant", "message.key.columns": "public.things:id,tenant",
        "column.mask.with.3.chars": "public.things.card",
        "column.mask.hash.SHA-256.with.salt.pepper": "public.things.mail", "column.truncate.to.4.chars": "public.things.note",
        "column.mask.hash.v2.MD5.with.salt.pepper": "public.things.name", "provide.transaction.metadata": True,
    }, {"masks.public.things": 5, "masks.transaction": 2}),
    "the-modes": ({
        "binary.handling.mode": "base64-url-safe", "interval.handling.mode": "string", "hstore.handling.mode": "map",
        "include.unknown.datatypes": True, "decimal.handling.mode": "string", "schema.name.adjustment.mode": "avro",
        "field.name.adjustment.mode": "avro", "message.key.columns": "public.th.*:tenant,id", "topic.delimiter": "_",
    }, {"the-modes_public_things": 5}),
    "outbox": ({
        "table.include.list": "public.outbox",
        **transform("outbox.EventRouter", table_expand_json_payload=True,
                    table_fields_additional_placement="type:envelope:kind,type:header"),
    }, {"outbox.event.order": 1}),
    "rows": (transform("ExtractNewRecordState", delete_tombstone_handling_mode="rewrite-with-tombstone",
                       add_fields="op,table", add_headers="op"), {"rows.public.things": 5}),
    "shards": (transform("ByLogicalTableRouter", topic_regex="(.*)\\.things", topic_replacement="$1.all"),
               {"shards.public.all": 5}),
    "zones": (transform("TimezoneConverter", converted_timezone="Europe/Berlin"), {"zones.public.times": 6}),
    "some_zones": (transform("TimezoneConverter", converted_timezone="-03:30", exclude_list="source:times:milli,times:source.ts_us"),
                   {"some_zones.public.times": 6}),
    "cloud": ({"value.converter": "io.debezium.converters.CloudEventsConverter"}, {"cloud.public.things": 5}),
}

KNOWN = [
    # Debezium makes an excluded column optional in the key, although it is NOT NULL.
    r"masks.*\[0\]\.schema\.fields\[1\]\.optional: False",
    # An infinite timestamp has the number of PostgreSQL's JDBC driver here, which consumers already know.
    r".*\.at: 9223372036825200000, and the original has 9223372036854775807",
    # The members of an hstore are sorted here, and in the order of a hash table there.
    r".*\[1\]\[1\].*\.pairs: ",
    # A row with added fields stays optional here.
    r"rows.*\[1\]\.schema\.optional: True",
    # `__deleted` follows the other added fields here.
    r"rows.*\[1\]\.schema\.fields\[\d+\]\.field: '__",
    # Debezium's tombstone shares the headers of its deletion, and so gets this one twice.
    r"rows.*\[4\]\[2\]: \[\['__op', 'd'\]\],",
]


def told(message):
    """A record without what differs between any two connectors on one database."""
    key, value = (part and json.loads(part) for part in (message.key(), message.value()))
    if value and "specversion" in value:
        value |= dict.fromkeys(["id", "iodebeziumversion", "iodebeziumsequence"])
    elif value and "source" in value["payload"]:
        value["payload"] |= dict.fromkeys(["ts_ms", "ts_us", "ts_ns"])
        value["payload"]["source"] |= dict.fromkeys(["version", "sequence"])
    elif value and "__deleted" in value["payload"]:
        value["payload"]["__deleted"] = value["payload"].pop("__deleted")
    headers = [[name, text.decode()] for name, text in message.headers() or [] if ".context." not in name]
    return [key, value, headers]


def test_settings_do_what_they_do_in_debezium(pair):
    folder = debezium()
    ours, connect, theirs = pair
    postgres = Roomy()
    original = None
    try:
        postgres.sql(TABLES + "CREATE PUBLICATION everything FOR ALL TABLES")
        original = Original(theirs.bootstrap, folder)
        for number, (name, (settings, _)) in enumerate(CONNECTORS.items()):
            for worker, side in ((connect, "ours"), (original.connect, "theirs")):
                worker.ask("PUT", f"/connectors/{name}/config", change_capture(postgres, name, **{
                    "slot.name": f"{side}_{number}", "publication.name": "everything", "plugin.name": "pgoutput",
                    "publication.autocreate.mode": "disabled", "snapshot.mode": "no_data",
                    "key.converter.schemas.enable": True, "value.converter.schemas.enable": True, **DEBEZIUMS_DEFAULTS, **settings,
                }))
        streaming = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'"
        eventually(lambda: postgres.sql(streaming), [[str(2 * len(CONNECTORS))]])
        postgres.sql(CHANGES)
        found = []
        for _, topics in CONNECTORS.values():
            for topic, count in topics.items():
                sides = ([told(message) for message in read(broker.bootstrap, topic, count, more=0)] for broker in (ours, theirs))
                found += differences(*sides, topic)
        found = [text for text in found if not any(re.match(known, text) for known in KNOWN)]
        assert not found, "\n".join(text[:400] for text in found)
    finally:
        if original:
            original.remove()
        postgres.remove()
