"""The kinds of cluster on which the brokers are compared."""

from dataclasses import dataclass

MANY_PARTITIONS, READERS, ROUND_TRIP_MS = 3_000, 30, 40
PACED_RATE = 20_000
MIXED_PARTS = ("throughput", "steady", "single", "readers", "transactions", "java", "python")


@dataclass(frozen=True)
class Shape:
    """Each broker has a replica of each partition. TLS is for the clients and between the brokers.

    A shape with `parts` runs only those.

    A time limit is divided by `weight`. No load of the warm-up begins after `warm_up_share` of a shape's time."""

    replicas: int
    tls: bool
    parts: tuple[str, ...] = ()
    detail: str = ""
    round_trip_ms: int = 0
    weight: int = 325
    warm_up_share: float = 0.32

    @property
    def steady_rate(self) -> int:
        """Records a second. At the rate for one replica, three JVMs would need more than two cores."""
        return PACED_RATE if self.replicas == 1 else PACED_RATE // 2

    @property
    def title(self) -> str:
        """Also the shape's key in a result."""
        return ("one replica" if self.replicas == 1 else "three replicas") + (" with TLS" if self.tls else "") + self.detail


# A weight is about the seconds that a warm-up and two or three rounds beside Kafka take on two cores. With a delay between
# them, three JVMs do not get warm in minutes, so they get little time for it.
SHAPES = {
    "three": Shape(3, False, weight=600, warm_up_share=0.65),
    "three-tls": Shape(3, True, weight=600, warm_up_share=0.65),
    "one": Shape(1, False),
    "one-tls": Shape(1, True),
    "readers": Shape(1, False, ("readers",), f" with {READERS} readers", weight=80, warm_up_share=0.2),
    "transactions": Shape(1, False, ("transactions",), " with small transactions", weight=65),
    "java": Shape(1, False, ("java",), " with Java's client", weight=65),
    "python": Shape(1, False, ("python",), " with kafka-python", weight=80),
    "mixed": Shape(1, False, MIXED_PARTS, " with all clients", weight=600, warm_up_share=0.45),
    "partitions": Shape(1, False, ("partitions",), f" of {MANY_PARTITIONS:,} partitions", weight=145, warm_up_share=0.35),
    "distant": Shape(3, False, ("distant",), f" {ROUND_TRIP_MS} ms apart", ROUND_TRIP_MS, weight=165, warm_up_share=0.05),
}
USUAL_SHAPES = [name for name in SHAPES if name not in ("one-tls", "java", "python", "mixed")]
ONE, THREE, THREE_TLS = (SHAPES[name].title for name in ("one", "three", "three-tls"))
