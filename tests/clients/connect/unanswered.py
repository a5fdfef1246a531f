"""A write that succeeds, and whose answer never arrives."""

import contextlib
import socket
import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from test_connect import PLAIN, eventually, produce
from worker import PATIENCE


class Proxy:
    """Passes connections on. It closes the first one that sends `word` in place of the answer, and leaves the second silent."""

    def __init__(self, port, word):
        self.target, self.word = ("127.0.0.1", port), word
        self.faults, self.silent = ["close", "silent"], threading.Event()
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        while True:
            client, _ = self.listener.accept()
            ends = (client, socket.create_connection(self.target), threading.Event())
            for direction in (self._requests, self._answers):
                threading.Thread(target=direction, args=ends, daemon=True).start()

    def _requests(self, client, server, has_written):
        with contextlib.suppress(OSError):
            while data := client.recv(1 << 16):
                if self.word in data:
                    has_written.set()
                server.sendall(data)

    def _answers(self, client, server, has_written):
        with contextlib.suppress(OSError):
            while data := server.recv(1 << 16):
                if has_written.is_set() and self.faults:
                    if self.faults.pop(0) == "silent":
                        return self.silent.set()
                    break
                client.sendall(data)
            client.shutdown(socket.SHUT_RDWR)


def check_once(klamm, connect, name, settings, proxy, numbers, kills=False):
    """The first batch reaches the other system three times, the last time from a task that finds more records."""
    produce(klamm.bootstrap, name, [(None, {"n": n}) for n in range(5)])
    connect.ask("PUT", f"/connectors/{name}/config", {"topics": name, **PLAIN, **settings})
    assert proxy.silent.wait(PATIENCE), connect.ask("GET", f"/connectors/{name}/status")
    produce(klamm.bootstrap, name, [(None, {"n": n}) for n in range(5, 12)])
    if kills:
        klamm.kill9()
        klamm.start()
    else:
        connect.ask("POST", f"/connectors/{name}/tasks/0/restart")
    wait_for_offset(connect, name, 12)
    assert sorted(numbers()) == list(range(12))


def wait_for_offset(connect, name, offset):
    offsets = lambda: connect.ask("GET", f"/connectors/{name}/offsets")["offsets"]
    eventually(lambda: sum(entry["offset"]["kafka_offset"] for entry in offsets()), offset)


def serve(handle, certificate=None):
    """The port of an HTTP server; `handle(method, path, body)` gives status and body. With a certificate, it speaks TLS."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self):
            status, body = handle(self.command, self.path, self.rfile.read(int(self.headers["Content-Length"] or 0)))
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            # The client may have been killed.
            with contextlib.suppress(ConnectionError):
                self.end_headers()
                self.wfile.write(body)

        do_PUT = do_POST = do_GET

        def log_request(self, *_):
            """A line for each request would bury a failure's message."""

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    if certificate:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate)
        server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server.server_port
