"""Converters with schemas that others have registered, and sources whose records a broker refuses."""

import json
import os
import subprocess
import urllib.request

import pytest
from test_connect import beside_connect, change_capture, postgres  # noqa: F401 (a fixture)
from worker import Refused, read

import broker as brokers

UNWRAP = {"transforms": "row", "transforms.row.type": "io.debezium.transforms.ExtractNewRecordState"}


@pytest.fixture(scope="module")
def platform():
    broker, connect = beside_connect(**{"klamm.registry.listeners": "http://127.0.0.1:0"})
    yield broker, connect
    said = broker.log.read_text()
    broker.remove()
    assert "panicked" not in said


def registry(broker, path, body=None):
    request = urllib.request.Request(broker.url("schema registry") + path, body and json.dumps(body).encode(), {"Content-Type": "application/json"})
    with urllib.request.urlopen(request, timeout=60) as answer:
        return json.load(answer)


def converter(broker, name, **more):
    settings = {"": f"io.confluent.connect.{name}Converter", ".schema.registry.url": broker.url("schema registry")}
    return {f"value.converter{key}": value for key, value in (settings | more).items()}


def klamm(*words, **environment):
    return subprocess.run([brokers.klamm_binary(), *words], capture_output=True, text=True, check=True, env=os.environ | environment)


def test_a_source_writes_with_the_latest_schema_of_its_subject(platform, postgres):  # noqa: F811
    broker, connect = platform
    postgres.sql("CREATE TABLE orders (id int PRIMARY KEY, state text NOT NULL); INSERT INTO orders VALUES (1, 'paid')")
    fields = [{"name": "state", "type": "string"}, {"name": "id", "type": "long"}, {"name": "shop", "type": "string", "default": "a"}]
    schema = json.dumps({"type": "record", "name": "Order", "fields": fields})
    registered = registry(broker, "/subjects/latest.public.orders-value/versions", {"schema": schema})["id"]
    more = converter(broker, "avro.Avro", **{".auto.register.schemas": False, ".use.latest.version": True}) | UNWRAP
    connect.ask("PUT", "/connectors/latest/config", change_capture(postgres, "latest", **{"table.include.list": "public.orders"}, **more))
    assert read(broker.bootstrap, "latest.public.orders", 1, more=0)[0].value() == b"\0" + registered.to_bytes(4, "big") + b"\x08paid\x02\x02a"
    postgres.sql("ALTER TABLE orders ADD note text; INSERT INTO orders VALUES (2, 'open', 'fragile')")
    connect.wait_for("latest", "FAILED", trace="note: the registered schema has no such field")


def test_a_protobuf_field_keeps_its_number_when_a_column_before_it_is_dropped(platform, postgres):  # noqa: F811
    broker, connect = platform
    postgres.sql("CREATE TABLE users (id int PRIMARY KEY, email text, phone text); INSERT INTO users VALUES (1, 'e', 'p')")
    more = converter(broker, "protobuf.Protobuf") | UNWRAP | {"table.include.list": "public.users"}
    connect.ask("PUT", "/connectors/numbers/config", change_capture(postgres, "numbers", **more))
    read(broker.bootstrap, "numbers.public.users", 1, more=0)
    postgres.sql("ALTER TABLE users DROP email; INSERT INTO users VALUES (2, 'q')")
    assert read(broker.bootstrap, "numbers.public.users", 2, more=0)[1].value()[6:] == b"\x08\x02\x1a\x01q"
    assert "reserved 2;" in registry(broker, "/subjects/numbers.public.users-value/versions/latest")["schema"]


def test_a_tolerant_source_leaves_out_each_record_that_a_broker_refuses(platform, postgres):  # noqa: F811
    broker, connect = platform
    for topic, settings in {"strict": ["--config", "confluent.value.schema.validation=true"], "a.b": []}.items():
        klamm("topic", "create", topic, *settings, "--bootstrap", broker.bootstrap)
    postgres.sql("CREATE TABLE mail (id serial PRIMARY KEY, kind text); INSERT INTO mail (kind) VALUES ('sound')")
    more = UNWRAP | {"transforms.row.route.by.field": "kind", "errors.tolerance": "all", "table.include.list": "public.mail"}
    connect.ask("PUT", "/connectors/mail/config", change_capture(postgres, "mail", **more))
    read(broker.bootstrap, "sound", 1, more=0)
    kinds = ["sound", "strict", "sound", "two words", "a_b", "strict", "sound"]
    for count in (4, 7):
        postgres.sql(f"INSERT INTO mail (kind) SELECT unnest(ARRAY{kinds})")
        ids = [json.loads(record.value())["id"] for record in read(broker.bootstrap, "sound", count)]
        assert ids == [1, 2, 4, 8, 9, 11, 15][:count]
    connect.wait_for("mail", trace="errors.tolerance=all has left out records")


def test_the_command_line_warns_of_settings_without_effect_and_a_converter_needs_its_class(platform, tmp_path):
    _, connect = platform
    settings = {"connector.class": "DatagenConnector", "kafka.topic": "users", "quickstart": "users", "iterations": 1}
    file = tmp_path / "users.yaml"
    file.write_text(json.dumps(settings | {"errors.tolerence": "all"}))
    for words in (["set", "users", str(file)], ["describe", "users"]):
        assert "warning: errors.tolerence is unknown" in klamm("connector", *words, KLAMM_CONNECT=connect.address).stderr
    with pytest.raises(Refused, match=r"set value\.converter too"):
        connect.ask("PUT", "/connectors/users/config", settings | {"value.converter.schemas.enable": False})
