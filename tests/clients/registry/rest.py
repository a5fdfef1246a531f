"""The registry's REST interface, without a client library."""

import base64
import json
import time
import urllib.error
import urllib.parse
import urllib.request

V1 = "application/vnd.schemaregistry.v1+json"


class Registry:
    def __init__(self, url, login=None):
        """`login` is NAME:PASSWORD."""
        self.url = url
        self.login = login

    def ask(self, method, path, body=None, accept=V1, kind=V1, timeout=60):
        """Status and JSON of an answer."""
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.url + path, data, method=method)
        request.add_header("Accept", accept)
        if self.login:
            request.add_header("Authorization", f"Basic {base64.b64encode(self.login.encode()).decode()}")
        if data is not None:
            request.add_header("Content-Type", kind)
        try:
            with urllib.request.urlopen(request, timeout=timeout) as answer:
                return answer.status, json.loads(answer.read())
        except urllib.error.HTTPError as refusal:
            return refusal.code, json.loads(refusal.read())

    def wait(self):
        """Until it answers: a broker that has just started opens its own port first."""
        deadline = time.monotonic() + 30
        while True:
            try:
                return self.get("/")
            except OSError:
                assert time.monotonic() < deadline, f"nothing answers at {self.url}"
                time.sleep(0.02)

    def get(self, path):
        status, answer = self.ask("GET", path)
        assert status == 200, answer
        return answer

    def register(self, subject, schema, timeout=60, **more):
        """Status and answer; `schema` is a text, or what is written as JSON."""
        text = schema if isinstance(schema, str) else json.dumps(schema)
        return self.ask("POST", f"/subjects/{urllib.parse.quote(subject, safe='')}/versions", {"schema": text, **more}, timeout=timeout)


def of(broker):
    return Registry(broker.url("schema registry", "http", seconds=30))


def record(*fields, name="User"):
    """An Avro record; a field is a name and a type, and a default if there is a third."""
    known = [dict(zip(("name", "type", "default"), field)) for field in fields]
    return {"type": "record", "name": name, "fields": known}
