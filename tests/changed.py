#!/usr/bin/env python3
"""Chooses the crates and suites that a diff can affect, for `tests/run --changed`.

    tests/changed.py [COMMIT]     shows the choice for all that differs from this commit, and runs nothing

Without a commit, the diff begins where this branch left its upstream, or else `main`. It includes uncommitted and new files.
A file that no rule knows affects everything.
"""

import argparse
import json
import re
import subprocess
import sys
import textwrap
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

sys.dont_write_bytecode = True

from levels import ROOT, SAMPLES, files_of, gate_suites, source_files

# The broker runs without these crates. A test that uses one has such text: a setting, a command or a route.
PARTS = {
    **dict.fromkeys(("klamm-connect", "klamm-connect-runtime", "klamm-connectors"), r"klamm\.connect\.|\"connect(or)?\""),
    "klamm-console": r"klamm\.console\.|/api/v1/",
    "klamm-formats": r"klamm\.registry\.",
    "klamm-operator": r"\"operator\"",
    "klamm-proxy": r"klamm\.proxy\.|\"proxy\"",
    "klamm-registry": r"klamm\.registry\.|\"(registry|schema)\"",
    "klamm-sql": r"klamm\.sql\.|\"sql\"",
    "klamm-tables": r"klamm\.table\.|\"table\"",
}
# The parts that the suites of a line use, beside those that their test files name. Any other line may use all parts.
PARTS_OF_LINE: dict[str, list[str]] = {
    **{line: [] for line in ("3.0.13", "old-1.4.7", "confluent", "kcat", "kafkajs", *SAMPLES)},
    **{line: [] for line in ("cluster", "dump", "events", "faults", "garbage", "groups", "takeover", "kafka-integration", "wire-fetch", "wire-random")},
    "connect": ["klamm-connect", "klamm-registry"],
    "proxy": ["klamm-proxy"],
    "registry": ["klamm-registry"],
    "sql": ["klamm-sql", "klamm-connect"],
    "tables": ["klamm-tables", "klamm-connect"],
}
# Within a crate, only its own tests compile these.
TEST_CODE = re.compile(r"(^|/)(tests|\w+_tests)(/|\.rs$)")
READS_TREE = re.compile(r"CARGO_MANIFEST_DIR|include_(str|bytes)!")
# Suites of other folders use these too.
COMMON_TO_SUITES = re.compile(r"tests/clients/([^/]+$|lines/|peers/)|tests/kafka/")


@dataclass
class Crate:
    name: str
    folder: str
    dependencies: list[str]
    has_library: bool
    # Cargo's options for its other targets that have tests.
    test_targets: list[str]


@dataclass
class Selection:
    crates: set[str] = field(default_factory=set)
    suites: set[str] = field(default_factory=set)


def git(*arguments: str) -> str | None:
    done = subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True, check=False)
    return None if done.returncode else done.stdout.rstrip("\n\0")


def first_commit(named: str | None) -> str | None:
    if named:
        return git("rev-parse", "--verify", "--end-of-options", f"{named}^{{commit}}")
    return git("merge-base", "HEAD", "@{upstream}") or git("merge-base", "HEAD", "main") or git("rev-parse", "HEAD")


def changed_files(commit: str) -> list[str]:
    lists = [git("diff", "--name-only", "--no-renames", "-z", commit), git("ls-files", "--others", "--exclude-standard", "-z")]
    return sorted({path for paths in lists if paths for path in paths.split("\0")})


@cache
def crates() -> dict[str, Crate]:
    metadata = json.loads(subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version=1"], cwd=ROOT))
    found = {}
    for package in metadata["packages"]:
        targets = package["targets"]
        found[package["name"]] = Crate(
            name=package["name"],
            folder=Path(package["manifest_path"]).parent.relative_to(ROOT).as_posix(),
            dependencies=[dependency["name"] for dependency in package["dependencies"]],
            has_library=any(target["kind"] == ["lib"] for target in targets),
            test_targets=[f"--{target['kind'][0]}={target['name']}" for target in targets if target["test"] and target["kind"] in (["bin"], ["test"])],
        )
    # The raft crate stands between these two.
    found["klamm-consensus"].dependencies.append("raft-proto")
    return found


@cache
def suites() -> dict[str, list[str]]:
    """The test files of each suite of the gate."""
    return {suite: files_of(suite) for suite in gate_suites()}


@cache
def programs() -> dict[str, str]:
    """The text of each script, and of the Rust files that have tests with access to the tree."""
    paths = [path for path in source_files() if path.suffix in (".py", ".rs", "")]
    texts = {path.relative_to(ROOT).as_posix(): path.read_text(errors="replace") for path in paths}
    return {path: text for path, text in texts.items() if not path.endswith(".rs") or READS_TREE.search(text)}


def crate_of(path: str) -> Crate | None:
    owners = [crate for crate in crates().values() if path.startswith(f"{crate.folder}/")]
    return max(owners, key=lambda crate: len(crate.folder), default=None)


def with_dependents(name: str) -> set[str]:
    return {name}.union(*(with_dependents(crate.name) for crate in crates().values() if name in crate.dependencies))


def parts_of(suite: str) -> set[str]:
    text = "".join(programs().get(file, "") for file in suites()[suite])
    named = {part for part, pattern in PARTS.items() if re.search(pattern, text)}
    return named.union(PARTS_OF_LINE.get(suite.partition(":")[0], PARTS))


def suites_beside(path: str) -> set[str]:
    """The suites of a test file. For any other file, the suites of its folder, or of the nearest folder above it that has some."""
    if owners := {suite for suite, files in suites().items() if path in files and Path(path).name.startswith("test_")}:
        return owners
    for folder in Path(path).parents:
        if folder.as_posix() in ("tests", "."):
            break
        if owners := {suite for suite, files in suites().items() if any(Path(file).parent == folder for file in files)}:
            return owners
    return set()


def users_of(path: str) -> set[str]:
    """The files that name this one, or import it as a Python module, also through other modules."""
    found, waiting = set(), [path]
    while waiting:
        file = Path(waiting.pop())
        mentions = [file.name if file.suffix else f"{file.parent.name}/{file.name}"]
        if file.name.startswith("test_") and file != Path(path):
            # Other files name a test only to say where something is tested.
            mentions.clear()
        if file.suffix == ".py":
            mentions += [f"import {file.stem}", f"from {file.stem} import"]
        users = {user for user, text in programs().items() if any(mention in text for mention in mentions)} - found
        found |= users
        waiting += [user for user in users if user.endswith(".py") and user.startswith(("tests/clients/", "packaging/"))]
    return found


def suites_with(test_files: set[str]) -> set[str]:
    return {suite for suite, files in suites().items() if test_files.intersection(files)}


def affected_by_crate(crate: Crate, path: str) -> Selection:
    if TEST_CODE.search(path.removeprefix(f"{crate.folder}/")):
        return Selection({crate.name})
    dependents = with_dependents(crate.name)
    if "klamm" not in dependents:
        return Selection(dependents)
    return Selection(dependents, {suite for suite in suites() if crate.name not in PARTS or parts_of(suite) & dependents})


def affected_by(path: str) -> Selection:
    if crate := crate_of(path):
        selection = affected_by_crate(crate, path)
        if not path.endswith(".rs"):
            selection.suites |= suites_with(users_of(path))
        return selection
    is_page = path.endswith(".md") or path.startswith("docs/")
    if not is_page and not path.startswith(("tests/clients/", "tests/kafka/", "tests/tools/", "tests/wire/", "packaging/")):
        return Selection(set(crates()), set(suites()))
    users = users_of(path)
    selection = Selection({crate.name for user in users if user.endswith(".rs") and (crate := crate_of(user))}, suites_beside(path))
    selection.suites |= suites_with(users)
    if is_page:
        selection.suites.add("manual")
    elif COMMON_TO_SUITES.match(path) and not Path(path).name.startswith("test_"):
        selection.suites = set(suites())
    return selection


def select(paths: list[str]) -> Selection:
    # The rules of the house cover every file.
    selection = Selection({"klamm-tidy"} if paths else set())
    for path in paths:
        affected = affected_by(path)
        selection.crates |= affected.crates
        selection.suites |= affected.suites
    return selection


def listed(title: str, names: set[str]) -> str:
    return textwrap.fill(f"{title} ({len(names)}): {' '.join(sorted(names)) or 'none'}", 130, subsequent_indent="    ", break_on_hyphens=False)


def write_plan(selection: Selection, folder: Path) -> None:
    """Leaves arguments for tests/run, one on each line."""
    chosen = [crates()[name] for name in sorted(selection.crates)]
    libraries = [f"-p{crate.name}" for crate in chosen if crate.has_library]
    targets = [option for crate in chosen for option in crate.test_targets]
    for name, words in (("libraries", libraries), ("targets", targets), ("suites", sorted(selection.suites))):
        (folder / name).write_text("".join(f"{word}\n" for word in words))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commit", nargs="?", metavar="COMMIT")
    parser.add_argument("--plan", type=Path, metavar="FOLDER", help="also write the choice there, for tests/run")
    arguments = parser.parse_args()
    commit = first_commit(arguments.commit)
    if commit is None:
        parser.error(f"git knows no commit {arguments.commit or 'HEAD'} here")
    paths = changed_files(commit)
    selection = select(paths)
    if arguments.plan:
        write_plan(selection, arguments.plan)
    print(f"files that differ from {commit[:8]}: {len(paths)}")
    if not paths:
        print("to test work that is committed, name the commit before it, such as HEAD~1")
    print(listed("affected crates", selection.crates))
    print(listed("affected suites", selection.suites))
    print(listed("left out: crates", crates().keys() - selection.crates))
    print(listed("left out: suites", suites().keys() - selection.suites))
    print("left out: the lints, the benches' build, and the comparisons with Apache Kafka. .ci/run has them all.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
