"""The few requests that the comparison sends by hand, without a client library."""

import socket
import struct

INVALID_REPLICATION_FACTOR = 38
MIB = 1 << 20


def connect(address):
    host, port = address.rsplit(":", 1)
    return socket.create_connection((host, int(port)))


def text(value):
    return struct.pack(">h", len(value)) + value.encode()


def ask(sock, key, version, body, buffer=None):
    """Returns the answer without its header, in `buffer` if there is one."""
    request = struct.pack(">hhi", key, version, 1) + text("compare") + body
    sock.sendall(struct.pack(">i", len(request)) + request)
    size = int.from_bytes(sock.recv(4, socket.MSG_WAITALL))
    buffer = buffer or bytearray(size)
    assert size and sock.recv_into(buffer, size, socket.MSG_WAITALL) == size, "the broker closed the connection"
    return memoryview(buffer)[4:size]


def create_topic(address, name, partitions, replicas, settings):
    """Returns False while there are fewer brokers than replicas."""
    topic = text(name) + struct.pack(">ihii", partitions, replicas, 0, len(settings))
    topic += b"".join(text(key) + text(str(value)) for key, value in settings.items())
    with connect(address) as sock:
        said = ask(sock, 19, 2, struct.pack(">i", 1) + topic + struct.pack(">i?", 30_000, False))
    (error,) = struct.unpack_from(">h", said, 4 + 4 + 2 + len(name))
    assert error in (0, INVALID_REPLICATION_FACTOR), f"CreateTopics answered {error}"
    return error == 0


def delete_topic(address: str, name: str) -> None:
    with connect(address) as sock:
        said = ask(sock, 20, 1, struct.pack(">i", 1) + text(name) + struct.pack(">i", 30_000))
    (error,) = struct.unpack_from(">h", said, 4 + 4 + 2 + len(name))
    assert error == 0, f"DeleteTopics answered {error}"


def serves_all(address: str, topic: str, partitions: int) -> bool:
    body = struct.pack(">ii", -1, 1) + text(topic) + struct.pack(">i", partitions)
    with connect(address) as sock:
        said = ask(sock, 2, 1, body + b"".join(struct.pack(">iq", index, -1) for index in range(partitions)))
    return not any(error for (error,) in struct.iter_unpack(">4xh16x", said[4 + len(text(topic)) + 4 :]))


def drain(address, topic, partitions):
    """Fetches a whole topic from its one broker as a consumer does, but reads only the heads of batches. Returns its bytes
    and batches."""
    offsets, total, batches, buffer = [0] * partitions, 0, 0, bytearray((partitions + 1) * MIB)
    with connect(address) as sock:
        while True:
            body = struct.pack(">iiiibi", -1, 0, 0, 50 * MIB, 0, 1) + text(topic) + struct.pack(">i", partitions)
            body += b"".join(struct.pack(">iqi", index, offset, MIB) for index, offset in enumerate(offsets))
            said, at, before = ask(sock, 1, 4, body, buffer), 4 + 4 + len(text(topic)) + 4, total
            for _ in range(partitions):
                index, error, _, _, aborted, size = struct.unpack_from(">ihqqii", said, at)
                assert error == 0 and aborted <= 0, f"Fetch answered {error}"
                at += 30
                end = at + size
                # Kafka may end the records with a part of a batch.
                while at + 27 <= end:
                    base_offset, length, last_delta = struct.unpack_from(">qi11xi", said, at)
                    at += 12 + length
                    if at <= end:
                        offsets[index], total, batches = base_offset + last_delta + 1, total + 12 + length, batches + 1
                at = end
            if total == before:
                return total, batches
