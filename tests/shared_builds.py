#!/usr/bin/env python3
"""Fails if a Cargo command in the manual, a comment or a message would compile a crate again that is already built.

Cargo compiles a crate once for each set of features, and the features follow from the packages that a command selects. So each command
has to give its crates the features that they have in the build before it: the gate's in the profile `checked`, and otherwise the README's.
"""

import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path

sys.dont_write_bytecode = True

from levels import ROOT, source_files

COMMAND = re.compile(r"(?<![\w/.-])(tests/)?cargo (build|run|test|bench|clippy|check)((?: +[\w$=,/.:-]+)+)")
SELECTION = re.compile(r"(?<!\S)(?:(?:-p|--exclude) [\w-]+|--features[ =][\w,/-]+|--workspace)")
# What tests/cargo adds to a command.
GATE_OPTIONS = re.findall(r'^exec cargo "\$1"( .*) "', (ROOT / "tests/cargo").read_text(), re.MULTILINE)[0]
# What tests/run selects for the tests of the crates.
GATE_TESTS = re.findall(r"local crates=\((.*?) --locked", (ROOT / "tests/run").read_text())[0].split()
# A build of their own is the purpose of these: a binary with other parts or for another machine.
OTHER_BINARY = re.compile(r"--no-default-features|--target\b|--features[ =]portable")
# Answers Cargo's questions about the compiler, and compiles nothing.
NO_COMPILER = '#!/bin/sh\ncase " $* " in *" -vV "* | *" ___ "*) exec "$@" ;; esac\nexit 1\n'
# Each has to be refused, so that a check which sees nothing cannot pass.
BAD_EXAMPLES = ["test -p klamm-broker --lib", "run --profile checked -p klamm-sim", "test --workspace"]


@dataclass(frozen=True)
class Crate:
    package: str
    features: str


@cache
def crates_of(selection: tuple[str, ...], with_tests: bool) -> frozenset[Crate]:
    edges = "normal,build,dev" if with_tests else "normal,build"
    command = ["cargo", "tree", "--locked", "--prefix=none", f"--edges={edges}", "--format={p}|{f}|", *selection]
    lines = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()
    return frozenset(Crate(*line.split("|")[:2]) for line in lines if line)


def compiled_again(verb: str, options: str) -> list[str]:
    """The names of the crates that a command needs with other features than the build before it."""
    selection = tuple(word for option in SELECTION.findall(options) for word in option.split())
    is_checked = re.search(r"--profile[ =]checked", options) is not None
    built = crates_of(("--workspace",), True) if is_checked else crates_of(("-p", "klamm"), False)
    packages = {crate.package for crate in built}
    needed = crates_of(selection, verb in ("test", "bench") or "--all-targets" in options)
    names = {crate.package.split()[0] for crate in needed - built if crate.package in packages}
    if verb == "bench" and "klamm-sim" in selection:
        # The simulator's deliberate bugs are in no release build.
        names.discard("klamm-storage")
    return sorted(names)


def planned_units(*options: str) -> set[str]:
    """The units that Cargo would compile, by name and hash. It makes a folder for each before it compiles the first."""
    with tempfile.TemporaryDirectory() as target:
        wrapper = Path(target, "no-compiler")
        wrapper.write_text(NO_COMPILER)
        wrapper.chmod(0o755)
        variables = {**os.environ, "RUSTC_WRAPPER": str(wrapper), "CARGO_TARGET_DIR": target, "CARGO_BUILD_BUILD_DIR": target}
        subprocess.run(["cargo", *options, "--locked"], cwd=ROOT, env=variables, capture_output=True, check=False)
        return {f"{unit.parent.name}-{unit.name}" for unit in Path(target).glob("checked/build/*/*")}


def gate_problems() -> Iterator[str]:
    """Equal features are not enough: a unit's hash also follows from how other units link it."""
    broker = planned_units("build", *GATE_OPTIONS.split())
    tests = ["test", "--profile=checked", "--no-run"]
    if broker <= planned_units(*tests, "-p", "klamm"):
        yield "the bad example `-p klamm`, which lacks the gate's features, is not refused"
    if again := broker - planned_units(*tests, *GATE_TESTS):
        yield f"the gate's tests compile {len(again)} units of the broker's build again, such as {min(again)}"


def documented_commands() -> Iterator[tuple[str, re.Match[str]]]:
    for path in sorted(source_files()):
        if path.suffix in (".md", ".rs", ".py", ".toml", ""):
            for number, line in enumerate(path.read_text(errors="replace").splitlines(), 1):
                yield from ((f"{path.relative_to(ROOT)}:{number}", found) for found in COMMAND.finditer(line))


def problems() -> Iterator[str]:
    for example in BAD_EXAMPLES:
        if not compiled_again(*example.split(" ", 1)):
            yield f"the bad example `{example}` is not refused"
    for place, found in documented_commands():
        wrapper, verb, options = found.groups()
        options = (GATE_OPTIONS if wrapper else "") + options.partition(" -- ")[0]
        if SELECTION.search(options) and not OTHER_BINARY.search(options) and (names := compiled_again(verb, options)):
            yield f"{place}: `{found[0]}` compiles {', '.join(names[:3])} again; add `-p klamm`, or use tests/cargo"
    # Features only add up, so this covers every crate that tests/cargo may be given.
    if names := compiled_again("build", GATE_OPTIONS):
        yield f"tests/cargo compiles {', '.join(names[:3])} again: give it the features that another crate has added"


def main() -> int:
    found = [*problems(), *gate_problems()]
    print("\n".join(found) or "the documented commands share their builds")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
