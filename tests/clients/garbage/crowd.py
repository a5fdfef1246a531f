#!/usr/bin/env python3
"""Thousands of connections, half of them hostile: what honest clients feel of the others, and what memory stays behind.

    tests/clients/garbage/crowd.py [--connections 10000] [--seconds 600] [--frames FILE] [--create-topics]

Starts $KLAMM_BIN (target/release/klamm unless told) and measures it twice: while the hostile half harms another broker on
this machine, for a fifth of the time, and while it harms this one. So the difference is not that the machine has more to do. An
honest connection produces a record and reads it back every now and then. A hostile one sends requests
(those of FILE, which `klamm-price --write FILE` makes of the schemas), takes the answers or not, sends garbage, promises
much, sends byte by byte, or waits for ever. It ends with status 1 when the p99 of the honest has more than doubled, their
longest wait has grown by more than 500 ms, or more than 8 MiB stay behind.

The broker has to keep the topics that a client creates, so hostile clients create none unless --create-topics is given.
"""

import argparse
import asyncio
import multiprocessing
import os
import random
import struct
import sys
import time
from contextlib import contextmanager
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

import broker as brokers
from frames import API_VERSIONS, MIB, SLACK, anonymous_bytes, batch, produce, request

TOPIC = "honest"
HONEST_PER_SECOND = 300
HOSTILE_PER_SECOND = 300
PARTITIONS = 10
# AlterConfigs, IncrementalAlterConfigs, AlterClientQuotas: whoever may change settings and quotas may hold others up.
SETTINGS = {33, 44, 49}
# CreateTopics, CreatePartitions.
CREATIONS = {19, 37}


async def ask(reader, writer, frame):
    writer.write(frame)
    return await reader.readexactly(int.from_bytes(await reader.readexactly(4)))


def fetch(offset, max_wait_ms=500, min_bytes=1, max_bytes=1):
    """Of one batch, unless there may be more: or who is late would get what all others have written since, and be later."""
    head = struct.pack(">iiiib", -1, max_wait_ms, min_bytes, 1 << 20, 0)
    name = struct.pack(">ih", 1, len(TOPIC)) + TOPIC.encode()
    return request(1, 4, head + name + struct.pack(">iiqi", 1, 0, offset, max_bytes))


async def fill(address):
    """Writes until the broker's memory for the newest batches is full: that is no memory of hostile clients."""
    reader, writer = await asyncio.open_connection(*address)
    frames = produce(TOPIC, batch([b"honest"])) * 100
    for _ in range(1000):
        writer.write(frames)
        for _ in range(100):
            await reader.readexactly(int.from_bytes(await reader.readexactly(4)))
    writer.close()


async def honest(address, pause, waits):
    """Produces a record and reads it, again and again, and notes how long both took."""
    await asyncio.sleep(random.random() * pause)
    reader, writer = await asyncio.open_connection(*address)
    frame = produce(TOPIC, batch([b"honest"]))
    while True:
        begun = time.monotonic()
        said = await ask(reader, writer, frame)
        error, offset = struct.unpack_from(">hq", said, 4 + 4 + 2 + len(TOPIC) + 4 + 4)
        read = await ask(reader, writer, fetch(offset))
        assert error == 0 and b"honest" in read[40:], f"an honest client is refused: {error}"
        waits.append(time.monotonic() - begun)
        await asyncio.sleep(pause * (0.5 + random.random()))


async def hostile(address, pause, frames, made):
    """Does something else with each connection, and holds it for a while."""
    while True:
        await asyncio.sleep(random.random() * pause)
        try:
            reader, writer = await asyncio.open_connection(*address)
            made.value += 1
            match random.randrange(8):
                case 0 | 1 | 2:
                    await asyncio.wait_for(ask(reader, writer, random.choice(frames)), 5)
                case 3:
                    writer.write(random.choice(frames) * 3)
                case 4:
                    writer.write(random.randbytes(random.randrange(1, 4096)))
                case 5:
                    writer.write(struct.pack(">i", 100 * MIB) + random.choice(frames)[4:1000])
                case 6:
                    for byte in request(API_VERSIONS, 0):
                        writer.write(bytes([byte]))
                        await asyncio.sleep(pause / 20)
                case 7:
                    writer.write(fetch(0, 2**31 - 1, 2**31 - 1, 1 << 20))
            await asyncio.sleep(random.random() * pause)
            writer.close()
        except (OSError, EOFError, TimeoutError):
            pass


async def crowd(work):
    async with asyncio.TaskGroup() as group:
        for one in work:
            group.create_task(one)


def be_hostile(address, count, options, made):
    """In a process of its own that runs only when nobody else wants the processor, as if on another machine."""
    pause = count / HOSTILE_PER_SECOND
    left_out = SETTINGS if options.create_topics else SETTINGS | CREATIONS
    frames = read_frames(options.frames, left_out) if options.frames else [request(API_VERSIONS, 0)]
    os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
    asyncio.run(crowd(hostile(address, pause, frames, made) for _ in range(count)))


def read_frames(path, left_out):
    frames = []
    with path.open("rb") as file:
        while length := file.read(4):
            frames.append(length + file.read(int.from_bytes(length)))
    return [frame for frame in frames if int.from_bytes(frame[4:6]) not in left_out]


def summary(waits):
    waits.sort()
    at = [waits[int(len(waits) * share)] * 1000 for share in (0.5, 0.99)]
    return f"{len(waits)} times, p50 {at[0]:.1f} ms, p99 {at[1]:.1f} ms, longest {waits[-1] * 1000:.0f} ms", (at[1], waits[-1])


def address_of(broker):
    host, port = broker.bootstrap.rsplit(":")
    return host, int(port)


@contextmanager
def enemies(broker, count, options):
    spawn = multiprocessing.get_context("spawn")
    made = spawn.RawValue("q")
    process = spawn.Process(target=be_hostile, args=(address_of(broker), count, options, made))
    process.start()
    begun = time.monotonic()
    try:
        yield
    finally:
        process.kill()
        process.join()
    print(f"{made.value} hostile connections were made", flush=True)
    planned = HOSTILE_PER_SECOND * (time.monotonic() - begun)
    assert made.value >= planned / 2, "the hostile clients hardly ran: is the machine busy?"


async def measure(broker, elsewhere, options):
    address, half = address_of(broker), options.connections // 2
    reader, writer = await asyncio.open_connection(*address)
    body = struct.pack(">ih", 1, len(TOPIC)) + TOPIC.encode() + struct.pack(">ihiiib", PARTITIONS, 1, 0, 0, 20_000, 0)
    await ask(reader, writer, request(19, 2, body))
    # A broker in use has the topics of its three coordinators. FindCoordinator creates them.
    for key_type, key in enumerate([b"g", b"t", b"g:AAAAAAAAAAAAAAAAAAAAAQ:0"]):
        body = bytes([0, key_type, 2, len(key) + 1]) + key + b"\0"
        await ask(reader, writer, request(10, 6, body))
    await fill(address)
    waits = []
    friends = asyncio.create_task(crowd(honest(address, half / HONEST_PER_SECOND, waits) for _ in range(half)))
    async def watch(what, seconds):
        waits.clear()
        done, _ = await asyncio.wait([friends], timeout=seconds)
        for task in done:
            task.result()
        line, figures = summary(waits)
        print(f"{what}: {line}", flush=True)
        return figures

    await asyncio.wait([friends], timeout=2 * half / HONEST_PER_SECOND)
    before = anonymous_bytes(broker.pid)
    with enemies(elsewhere, half, options):
        p99_apart, longest_apart = await watch("hostile clients elsewhere", options.seconds / 5)
    with enemies(broker, half, options):
        p99, longest = await watch("hostile clients here", options.seconds)
        print(f"memory: {before // MIB} MiB before, {anonymous_bytes(broker.pid) // MIB} MiB meanwhile", flush=True)
    # Some hostile requests are valid Produces. Their batches have to make way, so that both figures have the same ones.
    await fill(address)
    for _ in range(120):
        left = anonymous_bytes(broker.pid) - before
        if left <= SLACK:
            break
        await asyncio.sleep(0.5)
    print(f"memory that stays: {left / MIB:.1f} MiB", flush=True)
    friends.cancel()
    return p99 <= 2 * p99_apart and longest <= longest_apart + 0.5 and left <= SLACK


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--connections", type=int, default=10_000)
    parser.add_argument("--seconds", type=int, default=600)
    parser.add_argument("--frames", type=Path)
    parser.add_argument("--create-topics", action="store_true")
    options = parser.parse_args()
    settings = {"auto.create.topics.enable": str(options.create_topics).lower()}
    broker, elsewhere = brokers.Klamm(**settings), brokers.Klamm(**settings)
    try:
        return 0 if asyncio.run(measure(broker, elsewhere, options)) else 1
    finally:
        broker.remove()
        elsewhere.remove()


if __name__ == "__main__":
    sys.exit(main())
