#!/usr/bin/env python3
"""Lists the tests that a run has skipped.

    tests/skips.py [--strict] OUTPUT    from a file with the run's output. With --strict, a skip that tests/skips.txt lacks is a failure
    tests/skips.py --ignored            the crates' ignored tests

Each runner reports a skip in one line: `TEST is skipped: REASON`. A script that is a single test may print `skipped: REASON`.
"""

import argparse
import re
import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path

sys.dont_write_bytecode = True

from levels import ROOT, source_files

LIST = ROOT / "tests/skips.txt"
SKIP = re.compile(r"^(?:(?P<test>\S.*?) is )?skipped: (?P<reason>.*)$", re.MULTILINE)
IGNORED = re.compile(r'^ *#\[(?:cfg_attr\(.*, )?ignore(?: = "(?P<reason>.*)")?\)?\](?s:.*?)\bfn (?P<name>\w+)', re.MULTILINE)


@dataclass(frozen=True, order=True)
class Skip:
    reason: str
    test: str

    def __str__(self) -> str:
        return f"{self.test} is skipped: {self.reason}"

    @property
    def is_listed(self) -> bool:
        return any(pattern.fullmatch(str(self)) for pattern in listed_patterns())


@cache
def listed_patterns() -> list[re.Pattern[str]]:
    lines = [line for line in LIST.read_text().splitlines() if line and not line.startswith("#")]
    return [re.compile(".*".join(map(re.escape, line.split("*")))) for line in lines]


def parse(output: str, script: str = "a script") -> set[Skip]:
    """`script` names the test of a line that names none."""
    return {Skip(found["reason"], found["test"] or script) for found in SKIP.finditer(output)}


def ignored_rust_tests(files: Iterable[Path]) -> Iterator[Skip]:
    for path in files:
        for found in IGNORED.finditer(path.read_text()) if path.suffix == ".rs" else ():
            yield Skip(found["reason"] or "it is ignored without a reason", f"{path.relative_to(ROOT)}::{found['name']}")


def report(skips: set[Skip], strict: bool = False) -> bool:
    """Prints the skips, and returns whether the run may pass."""
    refused = {skip for skip in skips if strict and not skip.is_listed}
    print("".join(f"{skip}\n" for skip in sorted(skips - refused)), end="")
    if refused:
        print(f"FAILED: tests/skips.txt gives no reason for these {len(refused)}:")
        print("".join(f"{skip}\n" for skip in sorted(refused)), end="")
    return not refused


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    source = parser.add_mutually_exclusive_group(required=True)
    source.add_argument("output", nargs="?", type=Path, metavar="OUTPUT")
    source.add_argument("--ignored", action="store_true")
    parser.add_argument("--strict", action="store_true")
    arguments = parser.parse_args()
    if arguments.output and not arguments.output.is_file():
        parser.error(f"there is no file {arguments.output}")
    skips = set(ignored_rust_tests(source_files())) if arguments.ignored else parse(arguments.output.read_text(errors="replace"))
    return 0 if report(skips, arguments.strict) else 1


if __name__ == "__main__":
    sys.exit(main())
