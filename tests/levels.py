#!/usr/bin/env python3
"""Which suites the gate runs, and which the release check. As a program, it fails if a test file is in neither level.

A suite is a line of tests/clients/run, LINE:FILE for one of its files, or a name in SCRIPTS. A new `test_*.py` is in the gate
if its line is. To move a file to the release check, add it to RELEASE. Tests for lost data and for released versions stay in the gate.
"""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
BINARY = str(Path(os.environ.get("KLAMM_BIN") or ROOT / "target/release/klamm").resolve())

# Each counts as one test.
SCRIPTS = {
    "matrix": ["tests/clients/matrix"],
    "events-one-node": ["tests/clients/events/run", "--nodes", "1"],
    "events-three-nodes": ["tests/clients/events/run", "--nodes", "3"],
    "kafka-python-own": ["tests/clients/kafka-python-own"],
    "kafka-integration": ["tests/kafka/integration"],
    "tools": ["tests/tools/compare"],
    "tools-secured": ["tests/tools/compare", "--secured"],
    "tools-three": ["tests/tools/compare", "--three"],
    "wire-random": ["tests/wire/random", "--each", "2"],
    "wire-fetch": ["tests/wire/fetch", "--without-kafka", "--steps", "400"],
    "wire-fetch-kafka": ["tests/wire/fetch", "--steps", "3000"],
    "wire-conversions": ["tests/wire/conversions"],
    "runners": ["tests/test_runners.py"],
    "prometheus": ["packaging/prometheus/test", BINARY],
    "chaos": ["tests/chaos", "--nodes", "5", "--seconds", "600"],
    "kubernetes": ["packaging/kubernetes/test", BINARY],
    "kubernetes-long": ["packaging/kubernetes/test", BINARY, "--long"],
    "kubernetes-pods": ["packaging/kubernetes/test_pods", BINARY],
    "kubernetes-pods-long": ["packaging/kubernetes/test_pods_long", BINARY],
    "kubernetes-pods-logins": ["packaging/kubernetes/test_pods_logins", BINARY],
    "kubernetes-pods-scaling": ["packaging/kubernetes/test_pods_scaling", BINARY],
    "kubernetes-pods-upgrade": ["packaging/kubernetes/test_pods_upgrade", BINARY],
    "kubernetes-scaling": ["packaging/kubernetes/scaling", BINARY],
    "kubernetes-strimzi": ["packaging/kubernetes/strimzi", BINARY],
    "kubernetes-resources": ["packaging/kubernetes/test_resources", BINARY],
    "kubernetes-autoscaling": ["packaging/kubernetes/test_autoscaling", BINARY],
    "kubernetes-handover": ["packaging/kubernetes/test_handover", BINARY],
}

# The files of these lines run side by side, under names such as cluster:test_moves.py.
SPLIT = ["3.0.13", "alarms", "cluster", "connect", "connect-long", "tables-long"]

# The suite `quick`, of tests/run: kafka-python, and a first example for each part. None needs root.
# The suite `rest` is the gate without kafka-python's files. The single examples stay in it, since later tests of their files build on them.
QUICK = [
    "3.0.13",
    "registry:registry/test_serializers.py::test_avro",
    "registry:registry/test_serializers.py::test_avro_producer_on_the_usual_addresses",
    "sql:sql/test_statements.py::test_an_application_s_statements_run_as_they_are_written",
    "connect:connect/test_connect.py::test_three_tables_become_three_topics_and_new_rows_follow",
    "proxy:proxy/test_writing.py::test_each_format_is_stored_as_native_clients_expect_it",
    "tables:tables/test_rows.py::test_without_a_schema_a_record_is_kept_as_it_is_from_the_topic_s_first",
]

# The gate's samples of lines that it leaves to tests/release.
SAMPLES = ["java/4.4.0"]

# The suites that the gate leaves to tests/release, by its parts.
RELEASE = {
    "clients": [
        *("1.4.7", "2.0.2", "2.0.6", "2.1.6", "2.2.21", "2.3.3", "old-2.0.2", "old-2.0.6", "old-2.1.6", "old-2.2.21", "old-2.3.3"),
        *("aiokafka", "java", "sarama", "kafka-node", "librdkafka-old", "matrix", "kafka-python-own"),
    ],
    "events": ["events-one-node", "events-three-nodes"],
    "integrations": ["alarms:test_traces.py", "cluster:test_clouds.py", "manual:long_java.py"],
    "comparisons": ["tools", "tools-secured", "tools-three", "wire-conversions", "wire-fetch-kafka"],
    "connect": ["connect-long", "connect:test_apicurio.py", "connect:test_mysql_jdbc.py"],
    "tables": ["tables-long"],
    "engines": ["engines"],
    "chaos": ["chaos"],
    "kubernetes": [
        *("kubernetes-scaling", "kubernetes-strimzi", "kubernetes-resources", "kubernetes-autoscaling", "kubernetes-handover"),
        *("kubernetes-long", "kubernetes-pods", "kubernetes-pods-long", "kubernetes-pods-logins", "kubernetes-pods-scaling"),
    ],
    "upgrade": ["kubernetes-pods-upgrade"],
    "dashboards": ["cluster:test_dashboards.py"],
    "confluent-jdbc": ["connect:test_originals.py"],
}

# The files of the gate in which some tests are marked as repeats (clients/repeats.py). tests/release runs them whole.
WITH_REPEATS = [
    *("connect:test_sinks_faults.py", "console:test_console.py", "groups:test_streams.py", "mirror:test_mirror.py"),
    *("console:test_glance.py", "mirror:test_acls_quotas.py", "connect:test_capture.py"),
    *("registry:test_javascript.py", "security:test_ways_in.py", "sql:test_javascript.py"),
]

# Test files that are no suites: parts of tests/release call them.
RELEASE_FILES = [
    "packaging/image/test",
    "packaging/test",
    "packaging/kubernetes/test_examples",
    "tests/clients/cluster-own",
    "tests/clients/confluent-own",
    "tests/clients/console/review.py",
    "tests/clients/mirror/long_move.py",
    "tests/clients/mirror/long_standby.py",
    "tests/clients/mirror/long_standby_cuts.py",
    "tests/clients/mirror/long_standby_manual.py",
    "tests/clients/mirror/long_standby_upgrade.py",
    "tests/clients/pipeline/long_upgrade.py",
    "tests/clients/registry/long_migration.py",
    "tests/clients/sql/long_upgrade.py",
    "tests/clients/sql/rest_cases.py",
    "tests/fuzz/run",
]


@cache
def files_of(suite: str) -> list[str]:
    """The test files of a suite, from the project's root."""
    if suite in SCRIPTS:
        return SCRIPTS[suite][:1]
    listed = subprocess.check_output([ROOT / "tests/clients/run", "--files", suite], text=True).split()
    return [f"tests/clients/{file}" for file in sorted(listed)]


def split(suite: str) -> list[str]:
    if suite == "quick":
        return [part for member in QUICK for part in split(member)]
    if suite == "rest":
        quick = split("quick")
        return [part for part in gate_suites() if part not in quick]
    if suite not in SPLIT:
        return [suite]
    folder = suite.removesuffix("-long")
    return [f"{suite}:{file.removeprefix('tests/clients/').removeprefix(f'{folder}/')}" for file in files_of(suite)]


def release_suites() -> list[str]:
    return [part for suites in RELEASE.values() for suite in suites for part in split(suite)]


def gate_suites() -> list[str]:
    lines = subprocess.check_output([ROOT / "tests/clients/run", "--list"], text=True).split()
    later = release_suites()
    return [part for suite in (*lines, *SAMPLES, *SCRIPTS) for part in split(suite) if part not in later]


def campaign_problems() -> Iterator[str]:
    """A test that tests/campaigns.txt lists by a former name would slow down the README's tests again."""
    functions = {name for path in source_files() if has_rust_tests(path) for name in re.findall(r"\bfn (\w+)\(", path.read_text())}
    for test in (ROOT / "tests/campaigns.txt").read_text().splitlines():
        if test and not test.startswith("#") and test.rpartition("::")[2] not in functions:
            yield f"tests/campaigns.txt has {test}, which does not exist"


def is_test_file(path: Path) -> bool:
    if path.suffix == ".py":
        return re.search(r"^ *(async )?def test_", path.read_text(), re.MULTILINE) is not None
    is_script = path.suffix in ("", ".sh") and os.access(path, os.X_OK)
    return is_script and (path.name.startswith("test") or path.name.endswith("-own") or path.parent.name in ("wire", "fuzz"))


def source_files() -> Iterator[Path]:
    for folder, children, files in os.walk(ROOT):
        # Builds and Python's environments have the tests of other projects.
        if folder != str(ROOT) and {"CACHEDIR.TAG", "pyvenv.cfg"}.intersection(files):
            children.clear()
            continue
        children[:] = [name for name in children if not name.startswith(".") and name not in ("node_modules", "target")]
        yield from (path for name in files if (path := Path(folder, name)).is_file())


def crate_roots(folder: Path) -> list[Path]:
    """The files of a folder whose tests Cargo compiles without a `mod` item."""
    manifest = folder.parent / "Cargo.toml"
    if folder.name == "tests" and manifest.exists() and "autotests = false" not in manifest.read_text():
        return list(folder.glob("*.rs"))
    has_library_tests = not (manifest.exists() and re.search(r"^\[lib\][^[]*^test = false", manifest.read_text(), re.MULTILINE))
    return [folder / "main.rs", *[folder / "lib.rs"] * has_library_tests]


def is_compiled(path: Path) -> bool:
    """Whether a chain of `mod` items leads from a crate's root to this Rust file."""
    if path in crate_roots(path.parent):
        return True
    module = path.parent if path.name == "mod.rs" else path.with_suffix("")
    parents = [module.parent.with_suffix(".rs"), module.parent / "mod.rs", *crate_roots(module.parent)]
    item = re.compile(rf"^ *(pub\S* )?mod {module.name};", re.MULTILINE)
    return any(parent.exists() and item.search(parent.read_text()) and is_compiled(parent) for parent in parents)


def has_rust_tests(path: Path) -> bool:
    return path.suffix == ".rs" and re.search(r"^ *#\[(tokio::)?test\b", path.read_text(), re.MULTILINE) is not None


def called_as(file: str) -> str:
    path = Path(file)
    return f"{path.parent.name}:{path.name}" if path.suffix == ".py" else file


def main() -> int:
    found = list(source_files())
    tests = {str(path.relative_to(ROOT)) for path in found if is_test_file(path)}
    run = {file for suite in (*gate_suites(), *release_suites()) for file in files_of(suite)} | set(RELEASE_FILES)
    release_check = (ROOT / "tests/release").read_text()
    problems = [f"{file} is neither in the gate nor in the release check" for file in sorted(tests - run)]
    problems += [f"no crate compiles {path.relative_to(ROOT)}" for path in found if has_rust_tests(path) and not is_compiled(path)]
    problems += [f"tests/release does not call {file}" for file in RELEASE_FILES if called_as(file) not in release_check]
    problems += [f"tests/release has no part {part}" for part in RELEASE if f'"{part}"' not in release_check]
    repeating = {file for file in tests if "from repeats import" in (ROOT / file).read_text()}
    repeated = {file for suite in WITH_REPEATS for file in files_of(suite)}
    problems += [f"{file} has repeats, and is not in WITH_REPEATS" for file in sorted(repeating - repeated)]
    problems += campaign_problems()
    print("\n".join(problems) or f"{len(tests)} test files have a level")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
