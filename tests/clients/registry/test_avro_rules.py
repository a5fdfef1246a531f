"""Random pairs of Avro schemas: the registry writes them and judges them as Avro's own Java library does.

KLAMM_AVRO_PAIRS says how many (300 unless told), KLAMM_AVRO_SEED which.
"""

import json
import os
import random
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from environment import cached, maven
from rest import record

HERE = Path(__file__).parent / "avro"
PAIRS = int(os.environ.get("KLAMM_AVRO_PAIRS", 300))
SEED = int(os.environ.get("KLAMM_AVRO_SEED", random.randrange(1 << 32)))
PRIMITIVES = ["null", "boolean", "int", "long", "float", "double", "bytes", "string"]
DEFAULTS = {"null": None, "boolean": True, "int": 1, "long": 2, "float": 1.5, "double": 0.5, "bytes": "x", "string": "y"}


@pytest.fixture(scope="session")
def java():
    """The command that asks Avro's Java library."""
    if not (shutil.which("java") and shutil.which("mvn")):
        pytest.skip("there is no java and mvn to ask Avro's own library")

    def make(home):
        shutil.copy(HERE / "pom.xml", home)
        maven(home, "-DoutputDirectory=jars")

    home = cached("avro-oracle", (HERE / "pom.xml").read_bytes(), make)
    return ["java", "-cp", f"{home}/jars/*", HERE / "Oracle.java"]


class Maker:
    """Makes schemas, and others that are much like them."""

    def __init__(self, chance):
        self.chance = chance

    def schema(self, depth, names):
        """A schema, and a default for it or `...`."""
        kinds = ["primitive"] * 4 + (["array", "map", "union", "record", "enum", "fixed"] if depth else [])
        match self.chance.choice(kinds):
            case "primitive":
                kind = self.chance.choice(PRIMITIVES)
                if self.chance.random() < 0.1:
                    return {"type": kind, "note": {"b": 1, "a": [2]}}, DEFAULTS[kind]
                return kind, DEFAULTS[kind]
            case "array":
                return {"type": "array", "items": self.schema(depth - 1, names)[0]}, []
            case "map":
                return {"type": "map", "values": self.schema(depth - 1, names)[0]}, {}
            case "union":
                branches = self.chance.sample(PRIMITIVES, self.chance.randint(1, 3))
                default = DEFAULTS[branches[0]]
                if self.chance.random() < 0.4:
                    branches.append(self.named(depth - 1, names))
                return branches, default
            case _:
                return self.named(depth - 1, names), ...

    def named(self, depth, names):
        free = [name for name in ["A", "B", "C", "D", "E", "F", "G"] if name not in names]
        if not free or names and self.chance.random() < 0.2:
            return self.chance.choice(sorted(names))
        # Mostly the first one: schemas that are to be compared should often have the same name.
        name = free[0] if self.chance.random() < 0.8 else self.chance.choice(free)
        names.add(name)
        kind = self.chance.choice(["record", "record", "enum", "fixed"])
        made = {"type": kind, "name": name}
        if self.chance.random() < 0.1:
            made["aliases"] = [self.chance.choice("ABCXY")]
        if self.chance.random() < 0.1:
            made["doc"] = "says \"something\" é"
        if kind == "fixed":
            return {**made, "size": self.chance.choice([4, 4, 8])}
        if kind == "enum":
            symbols = self.chance.sample(["P", "Q", "R", "S"], self.chance.randint(1, 4))
            default = {"default": symbols[0]} if self.chance.random() < 0.3 else {}
            return {**made, "symbols": symbols, **default}
        return {**made, "fields": self.fields(depth, names)}

    def fields(self, depth, names):
        fields = []
        for name in self.chance.sample(["a", "b", "c", "d"], self.chance.randint(0, 4)):
            schema, default = self.schema(depth, names)
            field = {"name": name, "type": schema}
            if default is not ... and self.chance.random() < 0.5:
                field["default"] = default
            if self.chance.random() < 0.1:
                field["aliases"] = [self.chance.choice("abcdx")]
            if self.chance.random() < 0.1:
                field["order"] = self.chance.choice(["ascending", "descending", "ignore"])
            fields.append(field)
        return fields

    def like(self, schema):
        """The same with a change here and there."""
        if isinstance(schema, list):
            kept = [self.like(branch) for branch in schema if self.chance.random() < 0.9]
            return kept if kept and len({self.kind(branch) for branch in kept}) == len(kept) else schema
        if isinstance(schema, str):
            wider = {"int": "long", "long": "double", "float": "double", "string": "bytes", "bytes": "string"}
            return wider.get(schema, schema) if self.chance.random() < 0.2 else schema
        changed = dict(schema)
        for part in ["items", "values"]:
            if part in changed:
                changed[part] = self.like(changed[part])
        if changed["type"] == "enum" and self.chance.random() < 0.3 and "default" not in changed:
            changed["symbols"] = changed["symbols"][1:] or ["Z"]
        if changed["type"] == "record":
            fields = [field for field in changed["fields"] if self.chance.random() < 0.85]
            # A default that was right may not be any more.
            changed["fields"] = [
                field if "default" in field else {**field, "type": self.like(field["type"])} for field in fields
            ]
        return changed

    @staticmethod
    def kind(branch):
        return branch if isinstance(branch, str) else branch.get("name") or branch["type"]


def defined(schema, known=frozenset()):
    """Whether every name is defined somewhere: what is left out of a schema may have defined one."""
    names = set(re.findall(r'"name": "([A-G])"', json.dumps(schema)))
    used = set(re.findall(r'(?:"type"|"items"|"values"): "([A-G])"|[\[,] ?"([A-G])"', re.sub(r'"(symbols|aliases)": \[[^]]*\]', "", json.dumps(schema))))
    return {a or b for a, b in used} <= names


def pairs(chance):
    maker = Maker(chance)
    while True:
        writer = maker.named(3, set())
        reader = maker.like(writer) if chance.random() < 0.8 else maker.named(3, set())
        if defined(writer) and defined(reader):
            yield json.dumps(writer, ensure_ascii=False), json.dumps(reader, ensure_ascii=False)


def test_random_pairs(registry, java, fresh):
    print(f"KLAMM_AVRO_SEED={SEED}")
    made = pairs(random.Random(SEED))
    asked = [next(made) for _ in range(PAIRS)]
    lines = "".join(f"{writer}\t{reader}\n" for writer, reader in asked)
    told = subprocess.run(java, input=lines, capture_output=True, text=True, encoding="utf-8")
    assert told.returncode == 0, told.stderr[-2000:]
    verdicts = set()
    for (writer, reader), line in zip(asked, told.stdout.splitlines(), strict=True):
        written_writer, written_reader, *expected = line.split("\t")
        subject = fresh("pair")
        status, answer = registry.register(subject, writer)
        assert status == 200, (writer, answer)
        assert registry.get(f"/schemas/ids/{answer['id']}")["schema"] == written_writer
        path = f"/compatibility/subjects/{subject}/versions/latest?verbose=true"
        status, answer = registry.ask("POST", path, {"schema": reader})
        assert status == 200, answer
        assert answer["is_compatible"] == (not expected), (writer, reader, expected, answer["messages"])
        found = re.findall(r"errorType:'(\w+)'.*?additionalInfo:'(.*?)'\}", "\n".join(answer["messages"]))
        if expected and expected != ["matches multiple fields"]:
            assert [f"{kind} {said}" for kind, said in found] == [re.sub(r" /\S*", "", said, count=1) for said in expected]
        verdicts.add(not expected)
    assert verdicts == {True, False}, "some fit and some do not"
    assert registry.register(fresh("last"), record())[0] == 200
