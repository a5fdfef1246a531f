"""ksqlDB's client for JavaScript: `javascript/sql.js` does the work; it needs node and npm."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest
from environment import cached
from repeats import repeat

HERE = Path(__file__).parent / "javascript"
pytestmark = [repeat, pytest.mark.skipif(not (shutil.which("node") and shutil.which("npm")), reason="there is no node and npm")]


def test_statements_inserts_and_queries(url):
    def install(home):
        for name in ("package.json", "package-lock.json"):
            shutil.copy(HERE / name, home)
        subprocess.run(["npm", "ci", "--no-audit", "--no-fund", "--silent"], cwd=home, check=True)

    modules = cached("sql-javascript", (HERE / "package-lock.json").read_bytes(), install) / "node_modules"
    done = subprocess.run(
        ["node", HERE / "sql.js", url],
        env={**os.environ, "NODE_PATH": str(modules)},
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert done.returncode == 0, done.stdout + done.stderr
