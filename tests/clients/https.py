"""Requests to a broker's HTTP ports, as one user."""

import base64
import http.client
import json
import ssl

NAMES = {"registry": "schema registry", "sql": "SQL", "connect": "connect", "admin": "admin"}


def listeners(scheme="http"):
    return {f"klamm.{port}.listeners": f"{scheme}://127.0.0.1:0" for port in NAMES}


def url(broker, port, scheme="http"):
    return broker.url(NAMES[port], scheme)


class User:
    """`login` is NAME:PASSWORD. With `authority`, requests use TLS. Each request has a connection of its own."""

    def __init__(self, broker, login=None, token=None, authority=None, certificate=None, headers=()):
        self.broker, self.authority, self.certificate = broker, authority, certificate
        self.headers = {"Content-Type": "application/json", **dict(headers)}
        if login or token:
            self.headers["Authorization"] = f"Bearer {token}" if token else f"Basic {base64.b64encode(login.encode()).decode()}"

    def open(self, port, method, path, body=None):
        address = url(self.broker, port, "https" if self.authority else "http").split("://")[1]
        if self.authority:
            context = ssl.create_default_context(cafile=self.authority)
            if self.certificate:
                context.load_cert_chain(self.certificate)
            connection = http.client.HTTPSConnection(address, timeout=60, context=context)
        else:
            connection = http.client.HTTPConnection(address, timeout=60)
        text = body if body is None or isinstance(body, str) else json.dumps(body)
        connection.request(method, path, text, {**self.headers, "Connection": "close"})
        return connection.getresponse()

    def ask(self, port, method, path, body=None):
        with self.open(port, method, path, body) as answer:
            return answer.status, answer.read().decode()

    def done(self, port, method, path, body=None):
        status, text = self.ask(port, method, path, body)
        assert status < 300, (method, path, body, text)
        return json.loads(text or "null")

    def sql(self, text):
        return self.done("sql", "POST", "/ksql", statement(text))

    def select(self, text):
        """The status, and the lines after the names of the columns."""
        status, lines = self.ask("sql", "POST", "/query-stream", statement(text))
        return status, [json.loads(line) for line in lines.splitlines()[status == 200 :]]


def statement(text):
    return {"ksql": text, "streamsProperties": {"auto.offset.reset": "earliest"}}
