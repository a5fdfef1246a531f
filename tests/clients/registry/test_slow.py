"""What one client's schemas cost, others do not wait for."""

import threading
import time

import rest

PARTS = 300


def schema(kind):
    """Each part may match each one of another version, so that all pairs are compared."""
    parts = [{"type": "object", "properties": {f"p{n}": {"type": kind}}, "required": [f"p{n}"]} for n in range(PARTS)]
    return {"oneOf": parts}


def test_others_do_not_wait_for_a_long_comparison(own_broker):
    registry = rest.of(own_broker)
    took = {}

    def register(subject, schema):
        begun = time.monotonic()
        status, answer = registry.register(subject, schema, schemaType="JSON")
        took[subject] = time.monotonic() - begun
        return status, answer

    status, answer = register("slow", schema("integer"))
    assert status == 200, answer
    first = threading.Thread(target=register, args=("slow", schema("string")))
    first.start()
    others = []
    while first.is_alive():
        assert register("quick", {"title": str(len(others))})[0] == 200
        others.append(took["quick"])
    first.join()
    median = sorted(others)[len(others) // 2]
    assert median < took["slow"] / 2, (took["slow"], others)


def test_small_requests_do_not_store_a_large_schema_again_and_again(own_broker):
    registry = rest.of(own_broker)
    large = {**rest.record(("a", "int")), "doc": "x" * 900_000}
    assert registry.register("large", large)[0] == 200
    for number in range(30):
        status, answer = registry.register("large", "", metadata={"properties": {"n": str(number)}})
        if status != 200:
            break
    assert number > 10 and (status, answer["error_code"]) == (429, 42901)
    assert registry.register("large", large, metadata={"properties": {"n": "sent along"}})[0] == 200
