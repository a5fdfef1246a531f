"""A fixed address in front of a server, as a managed service has. It can lose responses."""

import re
import socket
import threading
from contextlib import suppress
from dataclasses import dataclass

from broker import quiet_port


@dataclass(eq=False)
class RelayedConnection:
    client: socket.socket
    server: socket.socket
    loses_response: bool = False

    def shut_down(self):
        for end in (self.client, self.server):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


class Relay:
    def __init__(self, find_port):
        """`find_port()` gives the server's port on loopback, for each new connection."""
        self.find_port = find_port
        self.port = quiet_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.listener = socket.create_server(("127.0.0.1", self.port))
        self.connections = set()
        # While this is set, connections stay open, and nothing passes.
        self.is_silent = False
        self.marker = None
        self.has_lost_response = False
        threading.Thread(target=self._accept, daemon=True).start()

    def lose_response_to(self, marker):
        """The next request that matches this pattern reaches the server. Its connection then closes in place of the response."""
        self.has_lost_response = False
        self.marker = marker

    def reset(self):
        """Closes all connections, and ends a silence."""
        for connection in list(self.connections):
            connection.shut_down()
        self.is_silent = False

    def remove(self):
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()
        self.reset()

    def _accept(self):
        with suppress(OSError):
            while True:
                client, _ = self.listener.accept()
                threading.Thread(target=self._serve, args=[client], daemon=True).start()

    def _serve(self, client):
        with suppress(OSError), client, socket.create_connection(("127.0.0.1", self.find_port())) as server:
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection = RelayedConnection(client, server)
            self.connections.add(connection)
            requests = threading.Thread(target=self._pass_requests, args=[connection], daemon=True)
            requests.start()
            self._pass_responses(connection)
            requests.join()
            self.connections.remove(connection)

    def _pass_requests(self, connection):
        with suppress(OSError):
            while data := connection.client.recv(1 << 16):
                if (marker := self.marker) and re.search(marker, data):
                    connection.loses_response = True
                if not self.is_silent:
                    connection.server.sendall(data)
        connection.shut_down()

    def _pass_responses(self, connection):
        with suppress(OSError):
            while data := connection.server.recv(1 << 16):
                if connection.loses_response:
                    self.marker = None
                    self.has_lost_response = True
                    break
                if not self.is_silent:
                    connection.client.sendall(data)
        connection.shut_down()
