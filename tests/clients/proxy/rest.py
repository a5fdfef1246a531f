"""A client of the REST proxy, and brokers that have one."""

import base64
import http.client
import itertools
import json
from typing import NamedTuple

V2 = "application/vnd.kafka.v2+json"
ANYWHERE = "http://127.0.0.1:0"
SETTINGS = {
    "klamm.proxy.listeners": ANYWHERE,
    "klamm.proxy.strimzi.listeners": ANYWHERE,
    "klamm.registry.listeners": ANYWHERE,
    "klamm.admin.listeners": "",
    "klamm.sql.listeners": "",
    "klamm.connect.listeners": "",
}
_numbers = itertools.count()


def fresh(prefix):
    return f"{prefix}-{next(_numbers)}"


def media(embedded):
    return f"application/vnd.kafka.{embedded}.v2+json"


def b64(text):
    return base64.b64encode(text.encode()).decode()


def address(broker, part):
    return broker.url(part, "http").removeprefix("http://")


class Answer(NamedTuple):
    status: int
    text: str
    headers: http.client.HTTPMessage

    @property
    def json(self):
        return json.loads(self.text or "null")

    @property
    def error(self):
        return self.status, self.json["error_code"]


class Proxy:
    """Each request has a connection of its own. `login` is NAME:PASSWORD."""

    def __init__(self, place, login=None):
        self.place = place
        self.headers = {"Authorization": f"Basic {b64(login)}"} if login else {}

    def connect(self):
        return http.client.HTTPConnection(self.place, timeout=60)

    def ask(self, method, path, body=None, **headers):
        text = body if body is None or isinstance(body, (str, bytes)) else json.dumps(body)
        named = {name.replace("_", "-").title(): value for name, value in headers.items()}
        connection = self.connect()
        try:
            connection.request(method, path, text, {"Content-Type": V2, **self.headers, **named})
            answer = connection.getresponse()
            return Answer(answer.status, answer.read().decode(), answer.headers)
        finally:
            connection.close()

    def done(self, method, path, body=None, **headers):
        answer = self.ask(method, path, body, **headers)
        assert answer.status < 300, (method, path, answer.text)
        return answer.json

    @property
    def cluster(self):
        return f"/v3/clusters/{self.done('GET', '/v3/clusters')['data'][0]['cluster_id']}"

    def topic(self, partitions=1, name=None, **more):
        name = name or fresh("topic")
        self.done("POST", f"{self.cluster}/topics", {"topic_name": name, "partitions_count": partitions, **more})
        return name

    def post(self, topic, records, embedded="json", **more):
        return self.ask("POST", f"/topics/{topic}", {"records": records, **more}, content_type=media(embedded))

    def write(self, topic, values, partition=0, embedded="json"):
        answer = self.post(topic, [{"value": value, "partition": partition} for value in values], embedded)
        assert answer.status == 200, answer.text
        assert all(one.get("error_code") is None for one in answer.json["offsets"]), answer.text

    def instance(self, topic=None, group=None, embedded="json", **settings):
        """A consumer instance from the earliest offset, which is subscribed if there is a topic."""
        named = {name.replace("_", "."): value for name, value in settings.items()}
        made = Instance(self, group or fresh("group"), {"format": embedded, "auto.offset.reset": "earliest", **named})
        if topic:
            made.done("POST", "/subscription", {"topics": [topic]})
        return made


class Instance:
    def __init__(self, proxy, group, settings):
        self.proxy, self.group = proxy, group
        self.made = proxy.done("POST", f"/consumers/{group}", settings)
        self.path = f"/consumers/{group}/instances/{self.made['instance_id']}"

    def ask(self, method, path="", body=None, **headers):
        return self.proxy.ask(method, self.path + path, body, **headers)

    def done(self, method, path="", body=None, **headers):
        return self.proxy.done(method, self.path + path, body, **headers)

    def read(self, query="timeout=20000"):
        return self.done("GET", f"/records?{query}")

    def values(self, count):
        """Reads until it has so many values."""
        found = []
        while len(found) < count:
            more = self.read()
            assert more, found
            found += [record["value"] for record in more]
        return found

    def committed(self, topic, partition=0):
        told = self.done("GET", "/offsets", {"partitions": [{"topic": topic, "partition": partition}]})["offsets"]
        return told[0]["offset"] if told else None

    def seek(self, topic, offset, partition=0):
        return self.ask("POST", "/positions", {"offsets": [{"topic": topic, "partition": partition, "offset": offset}]})

    def partitions(self):
        return [one["partition"] for one in self.done("GET", "/assignments")["partitions"]]
