"""Refuses a broker of another release, whose results would say nothing about this tree.

    python3 binary.py     checks $KLAMM_BIN

KLAMM_RELEASE=0.4.0 asks for that release instead.
"""

import os
import subprocess
import sys
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def refuse_another_release(binary=None):
    """Ends the program unless the binary, or else the broker under test, has the expected version."""
    if not binary and not os.environ.get("KLAMM_BIN") and (os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")):
        return
    binary = Path(binary or os.environ.get("KLAMM_BIN") or ROOT / "target/release/klamm").resolve()
    tree_version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    expected = os.environ.get("KLAMM_RELEASE") or tree_version
    try:
        printed = subprocess.run([binary, "version"], stdout=subprocess.PIPE, text=True, check=True).stdout
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"{binary} does not run ({error}): build it, or set KLAMM_BIN")
    if printed.split()[:2] != ["klamm", expected]:
        sys.exit(f"{binary} is {printed.strip()}, and this run tests klamm {expected}. To test another release, set KLAMM_RELEASE to its version")


if __name__ == "__main__":
    refuse_another_release()
