"""Logins that one address begins and never finishes keep no other address out."""

import collections
import contextlib
import socket
import ssl
import struct
import threading

import pytest

import broker as brokers
from client import eventually
from garbage.frames import request

pytestmark = pytest.mark.skipif(brokers.under_test() is brokers.Kafka, reason="Kafka does not limit unfinished logins")

ATTACKER = "127.0.0.66"
# Less than the 30 s after which the broker closes unfinished logins anyway.
PATIENCE_SECONDS = 20
LIST_GROUPS, SASL_HANDSHAKE, SASL_AUTHENTICATE = 16, 17, 36


def connect(broker, source):
    host, port = broker.addresses["LOGIN"].split(":")
    return socket.create_connection((host, int(port)), PATIENCE_SECONDS, (source, 0))


def context(broker):
    return ssl.create_default_context(cafile=broker.authority.certificate)


def log_in(broker, token):
    """Logs in, and sends a request that connections beyond `max.connections` may not send."""
    message = f"n,,\1auth=Bearer {token}\1\1".encode()
    with context(broker).wrap_socket(connect(broker, "127.0.0.1"), server_hostname="localhost") as tls:
        answers = tls.makefile("rb")
        for frame in (
            request(SASL_HANDSHAKE, 1, b"\0\x0bOAUTHBEARER"),
            request(SASL_AUTHENTICATE, 0, struct.pack(">i", len(message)) + message),
            request(LIST_GROUPS, 0),
        ):
            tls.sendall(frame)
            assert answers.read(int.from_bytes(answers.read(4)))[4:6] == b"\0\0"


def client_hello(broker):
    sent = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        context(broker).wrap_bio(ssl.MemoryBIO(), sent, server_hostname="localhost").do_handshake()
    return sent.read()


def test_a_flood_of_handshakes_keeps_nobody_else_out(locked, provider):
    hello, token, done = client_hello(locked), provider.token(), threading.Event()
    held = collections.deque(maxlen=800)  # twice as many as the broker takes

    def flood():
        while not done.is_set():
            with contextlib.suppress(OSError):
                connection = connect(locked, ATTACKER)
                connection.sendall(hello)
                held.append(connection)

    attacker = threading.Thread(target=flood)
    attacker.start()
    try:
        eventually(lambda: len(held) == held.maxlen, "the flood")
        for _ in range(10):
            log_in(locked, token)
    finally:
        done.set()
        attacker.join()
        for connection in held:
            connection.close()


def test_large_messages_that_never_end_keep_no_large_token_out(locked, provider):
    with contextlib.ExitStack() as held:
        for _ in range(100):
            tls = context(locked).wrap_socket(connect(locked, ATTACKER), server_hostname="localhost")
            held.enter_context(tls).sendall(struct.pack(">i", 500_000))
        log_in(locked, provider.token(picture="x" * 8000))
