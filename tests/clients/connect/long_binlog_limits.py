"""What capture from MariaDB or MySQL says where topics cannot equal their tables, and bits on their way to a copy."""

# ruff: noqa: F811 (fixtures are imported, and named as arguments)

from test_binlog import TABLE, db, server  # noqa: F401 (fixtures)
from test_connect import pair  # noqa: F401 (fixtures)

from client import eventually


def test_warnings_about_stale_rows_outlast_a_restart_until_the_request_to_mend(db):
    db.sql(f"{TABLE}; CREATE TABLE `é` LIKE t; CREATE TABLE `ü` LIKE t; CREATE TABLE p (id int) PARTITION BY HASH (id) PARTITIONS 2")
    db.start()
    db.sql(f"""DROP TABLE t; {TABLE}; CREATE TABLE _t_gho LIKE t; RENAME TABLE t TO _t_del, _t_gho TO t;
        ALTER TABLE p TRUNCATE PARTITION p0; INSERT INTO t VALUES (1, 'x')""")
    db.changes(1)
    db.stop()
    db.resume()
    for words in ("share the topic", "was created again", "taken for a migration's copy", "dropped or emptied"):
        db.warns(words)
    db.ask("POST", "/mend")
    eventually(lambda: "share the topic" in (status := str(db.ask("GET", "/status"))) and "emptied" not in status, "one warning is left")


def test_an_imported_table_without_changes_is_warned_of_until_a_restart_snapshots_it(db):
    db.start()
    db.sql(f"SET sql_log_bin = 0; {TABLE}; INSERT INTO t VALUES (1, 'x')")
    db.connect.wait_for(db.name, trace=f"{db.name}.t: not created in the binary log")
    db.ask("POST", "/tasks/0/restart")
    assert db.changes(1) == [("r", {"id": 1, "a": "x"})]


def test_bits_keep_their_number_through_debeziums_sink(db, server):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, b bit(10)); INSERT INTO t VALUES (1, 0x0201)")
    db.start()
    server.sql("CREATE TABLE blobs (id int PRIMARY KEY, b blob)")
    for table in ("made", "blobs"):
        db.connect.ask("PUT", f"/connectors/{table}/config", {
            "connector.class": "io.debezium.connector.jdbc.JdbcSinkConnector", "topics": f"{db.name}.{db.name}.t",
            "connection.url": server.url(), "connection.username": server.role, "connection.password": server.password,
            "insert.mode": "upsert", "primary.key.mode": "record_key", "schema.evolution": "basic", "collection.name.format": table,
        })
    eventually(lambda: server.sql("SHOW TABLES LIKE 'made'"), "the table is created")
    eventually(lambda: server.sql("SELECT made.b + 0, HEX(blobs.b) FROM made, blobs") == [["513", "0201"]], "the bits have arrived")
    for name in ("made", "blobs"):
        db.connect.ask("DELETE", f"/connectors/{name}")
