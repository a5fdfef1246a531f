"""A log directory whose writes do not return: an ext4 in a mount namespace of its own, frozen. That needs root."""

import socket
import struct
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import broker as brokers
import pytest
from client import eventually
from garbage.frames import PRODUCE, batch, request

TOPIC = struct.pack(">ih", 1, 1) + b"t"
PATIENCE_SECONDS = 30
# The broker's stand-in for a lane's writer meets about every other stall.
STALLS = 12


@pytest.fixture
def stalling(tmp_path):
    """A broker with two log directories, and a function that freezes or thaws the second one."""
    disk = tmp_path / "disk"
    script = "mkdir disk && truncate -s 300M image && mkfs.ext4 -qF image && mount -o loop image disk && echo mounted"
    # The thaw also comes if this process is killed: nothing could end a broker in a frozen write.
    script += " && { cat; fsfreeze --unfreeze disk 2> /dev/null; }"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(["unshare", "--mount", "sh", "-c", script], cwd=tmp_path, **pipes) as keeper:
        if keeper.stdout.readline() != b"mounted\n":
            pytest.skip("no file system can be mounted here")
        enter = ["nsenter", f"--target={keeper.pid}", "--mount"]
        broker = brokers.Klamm(0, enter, **{"log.dirs": f"{tmp_path}/good,{disk}/data"})
        try:
            yield broker, lambda how: subprocess.run([*enter, "fsfreeze", how, disk], check=True)
        finally:
            keeper.stdin.close()
            broker.remove()


def connect(broker):
    host, port = broker.bootstrap.split(":")
    return socket.create_connection((host, int(port)), PATIENCE_SECONDS)


def ask(connection, key, version, body):
    connection.sendall(request(key, version, body))
    with connection.makefile("rb") as answer:
        return answer.read(int.from_bytes(answer.read(4)))


def produce(connection, partitions):
    """Returns the error code of the first partition."""
    records = batch([b"x"])
    body = struct.pack(">hhi", -1, 1, PATIENCE_SECONDS * 1000) + TOPIC + struct.pack(">i", len(partitions))
    body += b"".join(struct.pack(">ii", partition, len(records)) + records for partition in partitions)
    return struct.unpack_from(">h", ask(connection, PRODUCE, 7, body), 4 + len(TOPIC) + 8)[0]


def test_a_stalled_log_directory_holds_up_no_client_of_another_one(stalling, tmp_path):
    broker, freeze = stalling
    is_over, counts = threading.Event(), {"produced": 0, "fetched": 0}

    def write_to_both():
        with connect(broker) as connection:
            while not is_over.is_set():
                assert produce(connection, [0, 1]) == 0
                counts["produced"] += 1

    def follow(partition):
        with connect(broker) as connection:
            end = 0
            while not is_over.is_set():
                body = struct.pack(">iiiib", -1, 20, 1, 1 << 20, 0) + TOPIC + struct.pack(">iiqi", 1, partition, end, 1 << 20)
                (end,) = struct.unpack_from(">q", ask(connection, 1, 4, body), 8 + len(TOPIC) + 10)
                counts["fetched"] += 1

    def wait_for(what, more):
        until = counts[what] + more
        eventually(lambda: counts[what] >= until, f"{more} more times {what}")

    with connect(broker) as other, ThreadPoolExecutor() as pool:
        ask(other, 19, 2, TOPIC + struct.pack(">ihiii?", 2, 1, 0, 0, 20_000, False))
        eventually(lambda: produce(other, [0]) == produce(other, [1]) == 0, "both partitions")
        good = 0 if (tmp_path / "good/t-0").exists() else 1
        clients = [pool.submit(write_to_both), pool.submit(follow, good)]
        try:
            for _ in range(STALLS):
                wait_for("produced", 200)
                freeze("--freeze")
                try:
                    wait_for("fetched", 5)
                    assert produce(other, [good]) == 0
                finally:
                    freeze("--unfreeze")
        finally:
            is_over.set()
        for client in clients:
            client.result()
