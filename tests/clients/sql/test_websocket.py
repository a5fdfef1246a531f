"""Queries over `/ws/query`."""

import json
from urllib.parse import urlencode

import pytest
import requests
from ksql import KSQLAPI
from websockets.exceptions import ConnectionClosed, InvalidStatus
from websockets.sync.client import connect


def ask(url, statement, **options):
    request = json.dumps({"ksql": statement, "streamsProperties": {"auto.offset.reset": "earliest"}})
    return connect(f"ws{url.removeprefix('http')}/ws/query?{urlencode({'request': request})}", proxy=None, **options)


def closing_code(socket):
    with pytest.raises(ConnectionClosed) as closed:
        socket.recv(30)
    return closed.value.rcvd.code


def test_columns_come_first_and_rows_as_they_arrive(url):
    client = KSQLAPI(url)
    client.ksql("CREATE STREAM ticks (n INT) WITH (kafka_topic='ticks', value_format='JSON', partitions=1);")
    with ask(url, "SELECT n FROM ticks EMIT CHANGES LIMIT 2;") as socket:
        [column] = json.loads(socket.recv(30))
        assert (column["name"], column["schema"]["type"]) == ("N", "INTEGER")
        assert socket.ping().wait(30)
        for n in (1, 2):
            client.ksql(f"INSERT INTO ticks VALUES ({n});")
            assert json.loads(socket.recv(30)) == {"row": {"columns": [n]}}
        assert closing_code(socket) == 1000
    with ask(url, "PRINT 'ticks' FROM BEGINNING LIMIT 1;") as socket:
        assert '{"N":1}' in "".join(map(json.loads, socket))


def test_an_error_is_a_message(url):
    with ask(url, "SELECT * FROM nowhere EMIT CHANGES;") as socket:
        assert "NOWHERE" in json.loads(socket.recv(30))["error"]
        assert closing_code(socket) == 1011


def test_pages_of_other_sites_and_plain_requests_are_refused(url):
    with pytest.raises(InvalidStatus, match="403"):
        ask(url, "PRINT 'ticks';", origin="http://example.com")
    assert requests.get(f"{url}/ws/query").json()["error_code"] == 40000
