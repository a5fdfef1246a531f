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
        words = subprocess.run([binary, "version"], capture_output=True, text=True, check=False).stdout.split()
    except OSError as error:
        sys.exit(f"{binary}: {error.strerror}. Build it, or set KLAMM_BIN")
    if len(words) < 2 or words[0] != "klamm":
        sys.exit(f"{binary} is not Klamm. Set KLAMM_BIN")
    if words[1] != expected:
        sys.exit(f"{binary} is klamm {words[1]}, and this run tests {expected}. Build it again, or set KLAMM_RELEASE={words[1]}")


if __name__ == "__main__":
    refuse_another_release()
