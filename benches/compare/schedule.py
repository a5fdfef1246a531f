"""The order of a run: one shape after the other, and in each the brokers take turns as A B B A.

Both clusters of a shape live through all its rounds, so that a JVM starts and warms up once. The one that waits is
idle and has no topics. It is not paused: its nodes would fence each other when they resume.
"""

import contextlib
import json
import os
import sys
import time
import traceback
from argparse import Namespace
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import clusters
import link
from credentials import Authority
from parts import PLAIN, SHAPE_PARTS, USUAL_PARTS, WORKLOADS, Round, memory_mib
from reserve import Reserve, has_balloon
from shapes import Shape
from summary import COMPILER, Result
from warm_up import CompilerWatch, warm_up

# A pass of the warm-up is a short round: `share` divides the records of each workload.
WARM_UP = {"share": 10, "paced": 3, "single": 3}
# The queue of librdkafka's producer, and the rest of the client.
CLIENT_BYTES = 400 << 20


def turns(kinds: list[str], number: int) -> list[str]:
    """The order in this round. Kafka begins the first, since it sets the highest rate."""
    return kinds if number % 2 else kinds[::-1]


class Schedule:
    """Measures into `result`."""

    def __init__(self, args: Namespace, kinds: list[str], client: Path, floor: Path, result: Result) -> None:
        self.args, self.kinds, self.client, self.floor, self.result = args, kinds, client, floor, result
        self.begun = time.monotonic()

    def run(self) -> None:
        self.result["machine"]["reserve of touched pages"] = has_balloon()
        end = self.begun + 60 * (self.args.minutes or float("inf"))
        for number, shape in enumerate(self.args.shapes):
            kept: dict[str, Any] = {"start": {}, "warm-up": {}, "rounds": {kind: [] for kind in self.kinds}}
            self.result["shapes"][shape.title] = kept
            now, weights = time.monotonic(), sum(later.weight for later in self.args.shapes[number:])
            try:
                self.measure(shape, kept, deadline=now + (end - now) * shape.weight / weights)
            except (Exception, SystemExit) as failure:  # noqa: BLE001 (the other shapes go on, whatever it is)
                traceback.print_exc()
                kept["failure"] = " ".join(str(failure).split())[:300] or type(failure).__name__
            self.save()

    def measure(self, shape: Shape, kept: dict[str, Any], deadline: float) -> None:
        workloads = self.args.workload or (list(WORKLOADS) if shape.replicas == 1 else [PLAIN])
        args = Namespace(**{**vars(self.args), "tls": shape.tls, "workload": workloads, "share": 1})
        args.part = [shape.part] if shape.part else args.part
        args.warm_up_max = min(args.warm_up_max, (deadline - time.monotonic()) * shape.warm_up_share)
        # Klamm has no JIT compiler, so beside Kafka it leaves the time to that.
        warmed = ["kafka"] if "kafka" in self.kinds else turns(self.kinds, 0)
        with self.started(shape, kept) as running:
            for kind in warmed if args.warm_up else []:
                kept["warm-up"][kind] = self.warm(running[kind], args)
                self.tell(f"{shape.title}: {kind} has warmed up")
            size, _, _, records = WORKLOADS[PLAIN]
            reserve = Reserve((args.records or records) * size * shape.replicas + CLIENT_BYTES) if has_balloon() else None
            for number in range(args.rounds):
                begun = time.monotonic()
                # A round counts only if each broker has had its turn.
                done = {kind: self.turn(kind, running[kind], args, reserve) for kind in turns(self.kinds, number)}
                for kind, one in done.items():
                    kept["rounds"][kind].append(one)
                self.save()
                self.tell(f"{shape.title}: round {number + 1} of {args.rounds} is done: {', then '.join(done)}")
                now = time.monotonic()
                if number + 1 < args.rounds and now + (now - begun) > deadline:
                    kept["rounds left out"] = args.rounds - number - 1
                    break

    @contextlib.contextmanager
    def started(self, shape: Shape, kept: dict[str, Any]) -> Iterator[dict[str, Any]]:
        """Yields a cluster of each kind."""
        authority = Authority(self.client.parent) if shape.tls else None
        os.environ.pop("LOAD_AUTHORITY", None)
        if authority:
            os.environ["LOAD_AUTHORITY"] = str(authority.certificate)
        running = {}
        with contextlib.ExitStack() as ends:
            if shape.round_trip_ms:
                if "kafka" in self.kinds:
                    # Maven cannot reach its repository from inside the namespace.
                    clusters.get_kafka()
                ends.enter_context(link.delayed(shape.round_trip_ms, self.client.parent))
            # Klamm starts first: a JVM goes on compiling after its start.
            for kind in self.kinds:
                binary = self.args.baseline.resolve() if kind == "baseline" else None
                cluster = running[kind] = ends.enter_context(clusters.started(kind, shape.replicas, authority, binary, bool(shape.round_trip_ms)))
                kept["start"][kind] = {"start s": cluster.start_seconds, "anonymous MiB idle": memory_mib(cluster)}
            yield running

    def warm(self, cluster: Any, args: Namespace) -> dict[str, Any]:
        parts = [part for part in args.part if part in USUAL_PARTS + SHAPE_PARTS and part != "partitions"]
        # The other parts are made of these two loads. The topic of `partitions` has to get the same records in both clusters.
        parts += ["throughput", "steady"] if len(parts) < len(args.part) else []
        short = Namespace(**{**vars(args), **WARM_UP, "part": parts})
        return warm_up(cluster, partial(self.round, cluster, short, None), args.warm_up, args.warm_up_max)

    def turn(self, kind: str, cluster: Any, args: Namespace, reserve: Reserve | None) -> dict[str, Any]:
        watch = CompilerWatch(cluster)
        done = self.round(cluster, args, reserve)
        if kind == "kafka":
            done["figures"][COMPILER] = watch.share()
        return done

    def round(self, cluster: Any, args: Namespace, reserve: Reserve | None) -> dict[str, Any]:
        return dict(Round(self.client, self.floor, cluster, args, reserve).run())

    def save(self) -> None:
        """Replaces the file whole, so that an interrupted run leaves its finished rounds."""
        if self.args.json:
            written = self.args.json.with_name(f"{self.args.json.name}.new")
            written.write_text(json.dumps(self.result, ensure_ascii=False) + "\n")
            written.replace(self.args.json)

    def tell(self, what: str) -> None:
        print(f"{time.monotonic() - self.begun:5.0f} s  {what}", file=sys.stderr)
