"""The console and the command line act on what was meant, and records come back as they were."""

import json
import subprocess

from playwright.sync_api import expect
from test_console import choose
from test_data import exported

from client import eventually

ORDERS = 'syntax = "proto3"; message Created { string id = 1; } message Cancelled { string id = 1; }'


def klamm(console, *words, given=b"", **options):
    return subprocess.run([console.broker.binary, *words], input=given, capture_output=True, timeout=120, check=False, **options)


def consumed(console, topic, form="%k{hex} %v{hex} %h{hex} %T\\n"):
    words = ["consume", topic, "--from-beginning", "--until-end", "-f", form, "--bootstrap", console.broker.bootstrap]
    return klamm(console, *words).stdout.decode().splitlines()


def cancel(console, page, topic):
    """Writes the second message of a schema; returns its bytes without the last."""
    console.klamm("schema", "register", f"{topic}-value", "--type", "protobuf", given=ORDERS)
    schema = page.request.get(f"{console.url}/api/v1/schemas/{topic}-value").json()["id"]
    start = f"00{schema:08x}02020a01"
    console.klamm("produce", topic, "--value-encoding", "hex", given=f"{start}61\n")
    return start


def test_a_repeated_protobuf_record_keeps_its_message(console, open_page):
    page = open_page(console.url)
    start = cancel(console, page, "cancelled")
    for fields in ({}, {"Value": '{"id": "b"}'}):
        page.goto(f"{console.url}/topics/cancelled?limit=1")
        window = choose(page, "Produce it again", **fields)
        window.get_by_role("button", name="Produce").click()
        expect(window).to_be_hidden()
    assert consumed(console, "cancelled", "%v{hex}\\n") == [f"{start}61", f"{start}61", f"{start}62"]


def test_produce_takes_an_export(console, open_page):
    page = open_page(console.url)
    cancel(console, page, "exported")
    records = [{"key_hex": "ff", "value": '{\n "a": 1.10\n}', "headers": [{"name": "h", "value_hex": "00"}]}, {"key": "7", "value": None}]
    console.klamm("produce", "exported", "--format", "json", given="\n".join(map(json.dumps, records)))
    page.goto(f"{console.url}/topics/exported")
    export = exported(page, "json")
    console.klamm("produce", "imported", "--format", "json", given=export)
    assert {record["cluster"] for record in json.loads(export)} == {page.request.get(f"{console.url}/api/v1/cluster").json()["id"]}
    assert len(consumed(console, "exported")) == 3
    assert consumed(console, "imported") == consumed(console, "exported")


def test_creating_a_connector_never_replaces_one(console, open_page):
    page = open_page(f"{console.url}/connectors")
    api = f"{console.url}/api/v1/connectors"
    settings = {"connector.class": "DatagenConnector", "kafka.topic": "first", "quickstart": "users", "iterations": "1"}
    assert page.request.post(api, data={"name": "twice", "settings": settings}, timeout=120_000).status == 201
    window = choose(page, "Create a connector", Name="twice")
    expect(window.locator("textarea")).not_to_have_value("")
    window.locator("textarea").fill(json.dumps({**settings, "kafka.topic": "second"}))
    window.get_by_role("button", name="Create").click()
    expect(window.get_by_role("alert")).to_contain_text("already exists")
    assert page.request.get(f"{api}/twice").json()["settings"]["kafka.topic"] == "first"
    assert page.request.delete(f"{api}/twice").ok


def test_a_chosen_decoder_shows_and_filters_records(console, open_page, picture):
    console.klamm("produce", "packed", "--key-separator", " ", "--key-encoding", "hex", "--value-encoding", "hex", given="0007 81a16101\n0008 81a16102\n")
    page = open_page(f"{console.url}/topics/packed?key_decoder=integer&filter=a%3D2+or+a%3D3")
    page.get_by_label("Value deserializer").select_option("msgpack")
    expect(page.locator(".record > summary .mono:not(.small)")).to_have_text(["8", '{"a":2}'])
    page.locator(".record > summary").click()
    expect(page.get_by_role("button", name="Produce it again")).to_have_count(0)
    picture(page, "decoders")


def test_one_partition_is_reset_and_its_lag_has_seconds(console, open_page, picture):
    console.klamm("topic", "create", "aged", "--partitions", "2")
    old = [{"value": "a", "partition": partition, "timestamp": 4_000_000} for partition in (0, 1, 1)]
    console.klamm("config", "set", "--topic", "aged", "retention.ms=-1")
    console.klamm("produce", "aged", "--format", "json", given="\n".join(map(json.dumps, old)))
    console.klamm("group", "reset", "aging", "--topic", "aged", "--to-latest", "--execute")
    page = open_page(f"{console.url}/groups/aging?sort=lag_seconds")
    window = choose(page, "Reset offsets")
    window.locator("select[name=topic]").select_option("aged:1")
    expect(window.locator("tbody tr")).to_have_count(1)
    picture(page, "reset-partition")
    window.get_by_role("button", name="Reset").click()
    expect(page.locator("main tbody tr").first).to_contain_text("aged · 1")
    picture(page, "lag-seconds")

    def partitions():
        return page.request.get(f"{console.url}/api/v1/groups/aging").json()["partitions"]

    assert [one["committed"] for one in partitions()] == [1, 0]
    eventually(lambda: [(one["lag_seconds"] or 0) > 1_000_000 for one in partitions()] == [False, True], "the age is known")
    for shift, offsets in [("1", [1, 1]), ("-5", [0, 0])]:
        console.klamm("group", "reset", "aging", "--all-topics", "--shift-by", shift, "--execute")
        assert [one["committed"] for one in partitions()] == offsets
    committed = page.request.get(f"{console.url}/api/v1/topics/__consumer_offsets/records?filter=@key.group=aging").json()["records"]
    assert json.loads(committed[0]["value"]["text"])["offset"] == 0


def test_the_address_in_a_client_file_counts_and_a_deletion_names_it(console, tmp_path):
    address, file = console.broker.bootstrap, tmp_path / "client.properties"
    file.write_text(f"bootstrap.servers=PLAINTEXT://{address}\n")
    other = {"HOME": str(tmp_path), "KLAMM_BOOTSTRAP": "no address"}
    console.klamm("topic", "create", "doomed")
    done = klamm(console, "topic", "delete", "doomed", "--execute", "--command-config", file, env=other)
    assert (done.returncode, done.stderr.decode()) == (0, f"klamm: note: this command went to the cluster at {address}\n")
    piped = klamm(console, "topic", "list", "--command-config", "/dev/stdin", given=file.read_bytes(), env=other)
    assert piped.returncode == 0 and b"doomed" not in piped.stdout
    file.write_text("bootstrap.servers=no address\n")
    assert klamm(console, "topic", "list", "--bootstrap", address, "--command-config", file, env=other).returncode == 0


def test_a_client_file_that_fails_to_name_its_cluster_leads_to_no_other(console, tmp_path):
    file, other = tmp_path / "client.properties", {"HOME": str(tmp_path), "KLAMM_BOOTSTRAP": console.broker.bootstrap}
    for line in ("bootstrap.servers=", "bootstrap.server=prod:9092", "BOOTSTRAP_SERVERS=prod:9092", "spring.kafka.bootstrap-servers=prod:9092"):
        file.write_text(line)
        done = klamm(console, "topic", "list", "--command-config", file, env=other)
        assert done.returncode == 1 and b"name the cluster in bootstrap.servers" in done.stderr, line
    assert klamm(console, "topic", "list", "--command-config", file, "--bootstrap", console.broker.bootstrap, env=other).returncode == 0


def test_a_profile_finds_the_files_beside_its_client_file(console, tmp_path):
    home = {"HOME": str(tmp_path)}
    assert klamm(console, "tls", "new", cwd=tmp_path).returncode == 0
    for path, warns in [("elsewhere/ca.pem", True), ("tls/ca.pem", False)]:
        (tmp_path / "client.properties").write_text(f"ssl.truststore.type=PEM\nssl.truststore.location={path}\n")
        made = klamm(console, "profile", "set", "a", "--bootstrap", console.broker.bootstrap, "--command-config", "client.properties", cwd=tmp_path, env=home)
        assert (path in made.stderr.decode()) == warns
        assert (klamm(console, "topic", "list", "--profile", "a", cwd="/", env=home).returncode != 0) == warns


def test_dates_of_a_schema_are_shown_and_filtered_as_dates(console, open_page, picture):
    kinds = {"day": ("int", "date"), "at": ("long", "timestamp-micros")}
    fields = [{"name": name, "type": {"type": kind, "logicalType": meaning}} for name, (kind, meaning) in kinds.items()]
    console.klamm("schema", "register", "dated-value", given=json.dumps({"type": "record", "name": "Visit", "fields": fields}))
    console.klamm("produce", "dated", "--encode", given='{"day": 19781, "at": 0}\n{"day": 19782, "at": 1709210096000001}\n')
    page = open_page(f"{console.url}/topics/dated?filter=day+>%3D+2024-02-29")
    expect(page.locator(".record > summary .mono:not(.small)")).to_have_text(["", '{"day":"2024-02-29","at":"2024-02-29T12:34:56.000001Z"}'])
    page.locator(".record > summary").click()
    page.get_by_text("With dates as they are stored").click()
    expect(page.locator("pre").last).to_contain_text("1709210096000001")
    picture(page, "dates")
    refused = page.request.get(f"{console.url}/api/v1/topics/dated/records?filter=at>yesterday")
    assert refused.status == 400 and "compares a date or time" in refused.text()
