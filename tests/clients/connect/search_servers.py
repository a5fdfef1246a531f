"""Servers for the sink for Elasticsearch and OpenSearch: a real OpenSearch, a mock of it, and a proxy for faults.

long_search.py runs the tests of test_search.py against the real server, which keeps the mock's answers true.
"""

import gzip
import json
import re
import shutil
import ssl
import threading
import urllib.error
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import unquote

from databases import Server, program

from broker import quiet_port

REQUEST_BYTES_MAX = 200_000


class Searchable:
    """What tests ask of either server. It has `send(method, path, body)`, which gives status and body."""

    def ask(self, method, path, body=None):
        status, answer = self.send(method, path, b"" if body is None else json.dumps(body).encode())
        assert status < 300, answer
        return json.loads(answer)

    def documents(self, index):
        """The documents of an index or a data stream by id, up to 10,000; none if it does not exist."""
        self.send("POST", f"/{index}/_refresh", b"")
        status, answer = self.send("GET", f"/{index}/_search?size=10000", b"")
        return {hit["_id"]: hit["_source"] for hit in json.loads(answer)["hits"]["hits"]} if status == 200 else {}


class OpenSearch(Server, Searchable):
    """conda-forge's `opensearch`, which must be on the PATH, and readable for `nobody` if root runs the tests."""

    user = "nobody"
    start_seconds = 240  # its JVM takes about a minute on a busy machine

    def prepare(self):
        self.prefix = Path(program("opensearch")).parents[1]
        home = self.prefix / "libexec" / "opensearch"
        (home / "plugins").mkdir(exist_ok=True)
        shutil.copy(home / "config" / "log4j2.properties", self.dir)
        # The other options write logs into the installation.
        needed = re.findall(r"^(?:\d+-:)?(?:-javaagent|--add-).*", (home / "config" / "jvm.options").read_text(), re.MULTILINE)
        (self.dir / "jvm.options").write_text("\n".join(["-Xms384m", "-Xmx384m", "-XX:TieredStopAtLevel=1", *needed]))
        (self.dir / "opensearch.yml").write_text(json.dumps({
            "discovery.type": "single-node", "network.host": "127.0.0.1", "http.port": self.port,
            "transport.port": quiet_port(), "path.data": f"{self.dir}/data", "path.logs": f"{self.dir}/logs",
            "cluster.routing.allocation.disk.threshold_enabled": False, "http.max_content_length": f"{REQUEST_BYTES_MAX}b",
        }))
        self.url = f"http://127.0.0.1:{self.port}"

    def command(self):
        return ["env", f"OPENSEARCH_JAVA_HOME={self.prefix}/lib/jvm", f"OPENSEARCH_PATH_CONF={self.dir}",
                f"OPENSEARCH_TMPDIR={self.dir}", self.prefix / "libexec" / "opensearch" / "bin" / "opensearch"]

    def answers(self):
        try:
            return self.send("GET", "/_cluster/health?wait_for_status=yellow&timeout=1s", b"")[0] == 200
        except OSError:
            return False

    def send(self, method, path, body):
        request = urllib.request.Request(self.url + path, body or None, {"Content-Type": "application/json"}, method=method)
        try:
            with urllib.request.urlopen(request, timeout=60) as answer:
                return answer.status, answer.read()
        except urllib.error.HTTPError as error:
            return error.code, error.read()


def failure(status, kind, reason=""):
    return status, {"error": {"type": kind, "reason": reason}}


def items_of(body):
    """The items of a bulk request: action, metadata, and document."""
    lines = iter(body.splitlines())
    for line in lines:
        [(action, metadata)] = json.loads(line).items()
        yield action, metadata, None if action == "delete" else json.loads(next(lines))


class Index:
    def __init__(self, mappings):
        self.mappings, self.is_blocked = mappings, False
        self.documents, self.versions = {}, {}

    def write(self, action, metadata, document):
        name = metadata.get("_id", f"generated-{len(self.versions)}")
        if self.is_blocked:
            return failure(429, "cluster_block_exception", "index has read-only-allow-delete block")
        if action == "update":
            document = self.documents.get(name, {}) | document["doc"]
        for field, value in (document or {}).items():
            is_number = self.mappings.get("properties", {}).get(field, {}).get("type") in ("integer", "long")
            if field == "_id" or (is_number and isinstance(value, str) and not value.isdigit()):
                return failure(400, "mapper_parsing_exception", f"failed to parse field [{field}]")
        stored = self.versions.get(name, -1)
        version = metadata.get("version", max(stored, 0) + 1)
        if action == "create" and name in self.documents:
            return failure(409, "version_conflict_engine_exception", f"document already exists (current version [{stored}])")
        if version <= stored:
            return failure(409, "version_conflict_engine_exception", f"current version [{stored}] is higher or equal")
        self.versions[name] = version
        if action == "delete":
            return 404 if self.documents.pop(name, None) is None else 200, {}
        self.documents[name] = document
        return 200, {}


class Mock(Searchable):
    """The requests of the sink and of the tests, in memory. It checks only whole numbers, and guesses no mapping."""

    def __init__(self):
        self.indices, self.templates, self.lock = {}, {}, threading.Lock()

    def send(self, method, path, body):
        if len(body) > REQUEST_BYTES_MAX:
            return 413, b""
        with self.lock:
            status, answer = self.handle(method, [unquote(part) for part in path.split("?")[0].split("/") if part], body)
            return status, json.dumps(answer).encode()

    def handle(self, method, parts, body):
        match method, parts:
            case "GET", []:
                return 200, {"version": {"distribution": "opensearch", "number": "3.5.0"}}
            case "GET", ["_index_template", name]:
                return 200 if name in self.templates else 404, {}
            case "PUT", ["_index_template", name]:
                self.templates[name] = json.loads(body)
            case "PUT", ([name] | ["_data_stream", name]):
                if name in self.indices:
                    return failure(400, "resource_already_exists_exception")
                templates = [one.get("template", {}) for one in self.templates.values() if name in one["index_patterns"]]
                if len(parts) == 2 and not templates:
                    return failure(400, "illegal_argument_exception", f"no matching index template found for data stream [{name}]")
                self.indices[name] = Index((templates[0] if templates else json.loads(body or "{}")).get("mappings", {}))
            case "POST", [name, "_bulk"]:
                index = self.indices.setdefault(name, Index({}))
                answers = [(item[0], *index.write(*item)) for item in items_of(body)]
                return 200, {"items": [{action: {"_index": name, "status": status, **more}} for action, status, more in answers]}
            case _, [name, *_] if name not in self.indices:
                return failure(404, "index_not_found_exception", f"no such index [{name}]")
            case "GET", [name, "_mapping"]:
                return 200, {name: {"mappings": self.indices[name].mappings}}
            case "PUT", [name, "_mapping"]:
                self.indices[name].mappings = json.loads(body)
            case "PUT", [name, "_settings"]:
                self.indices[name].is_blocked = json.loads(body)["index.blocks.read_only_allow_delete"]
            case "GET", [name, "_source", document]:
                return 200, self.indices[name].documents[document]
            case "GET", [name, "_doc", document]:
                return 200, {"_version": self.indices[name].versions[document]}
            case "GET", [name, "_search"]:
                return 200, {"hits": {"hits": [{"_id": key, "_source": one} for key, one in self.indices[name].documents.items()]}}
        return 200, {}


class Front:
    """A node's HTTP port. `on_bulk(path, body)` may answer in place of the server; with a certificate, it speaks TLS."""

    def __init__(self, server, certificate=None):
        self.on_bulk, self.requests = lambda _path, _body: None, []
        front = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            disable_nagle_algorithm = True

            def do_GET(self):
                body = self.rfile.read(int(self.headers["Content-Length"] or 0))
                body = gzip.decompress(body) if self.headers["Content-Encoding"] == "gzip" else body
                front.requests.append((self.path, self.headers))
                path = self.path.removeprefix("/behind/a/proxy")
                status, answer = ("/_bulk" in path and front.on_bulk(path, body)) or server.send(self.command, path, body)
                self.send_response(status)
                self.send_header("Content-Length", str(len(answer)))
                self.end_headers()
                self.wfile.write(answer)

            do_PUT = do_POST = do_GET

        self.listener = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        if certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate)
            self.listener.socket = context.wrap_socket(self.listener.socket, server_side=True)
        self.url = f"{'https' if certificate else 'http'}://127.0.0.1:{self.listener.server_port}"
        threading.Thread(target=self.listener.serve_forever, args=(0.05,), daemon=True).start()

    def close(self):
        self.listener.shutdown()
        self.listener.server_close()
