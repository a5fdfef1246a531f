"""Keeps what a release offers and stores in a folder beside this file, named after the release. From tests/clients:

KLAMM_BIN=BINARY "$(python3 environment.py lines/confluent.txt)/bin/python" -B released/write.py RELEASE
"""

import json
import signal
import socket
import sys
import tarfile
import tempfile
from contextlib import contextmanager
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent))

from deployment import PATIENCE, Deployment
from interface import offered
from network import enter_own_network
from stored import fill, fill_tier, look, snapshot_metadata

QUICK = {"log.cleaner.backoff.ms": 200, "log.retention.check.interval.ms": 500, "remote.log.manager.task.interval.ms": 500}


@contextmanager
def running(size, has_bucket=False, **settings):
    with tempfile.TemporaryDirectory() as folder:
        if has_bucket:
            Path(folder, "bucket").mkdir()
        nodes = Deployment(Path(folder), size, **settings)
        try:
            nodes.wait_until_ready()
            yield nodes
        finally:
            nodes.remove()


def pack(folder, archive):
    """Refuses files that tell of this machine."""
    private = {str(folder), str(HERE.parents[2]), str(Path.home()), socket.gethostname()}
    # A very short word occurs by chance.
    private = {word for word in private if len(word) > 4 and word != "localhost"}

    def anonymous(member):
        content = (folder / member.name).read_bytes() if member.isfile() else b""
        assert not (found := [word for word in private if word.encode() in content]), f"{member.name} has {found}"
        return member.replace(uid=0, gid=0, uname="", gname="", mtime=int(member.mtime), deep=False)

    with tarfile.open(archive, "w:xz", preset=3) as tar:
        for path in sorted(folder.iterdir()):
            tar.add(path, path.name, filter=anonymous)


def main(release):
    if not enter_own_network():
        sys.exit("a network namespace cannot be made here")
    kept = HERE / release
    kept.mkdir(exist_ok=True)
    for earlier in HERE.glob("*/interface.txt"):
        earlier.unlink()
    with running(1) as nodes:
        (kept / "interface.txt").write_text("".join(f"{item}\n" for item in sorted(offered(nodes))))
    # A later release has to recover the logs of a crash, and to trust the files of a clean stop.
    for name, size, end in (("one-node", 1, signal.SIGKILL), ("three-nodes", 3, signal.SIGTERM)):
        with running(size, has_bucket=size == 1, **QUICK) as nodes:
            _open_transaction = fill(nodes)
            # One archive has a bucket, and its metadata in a snapshot. The other has its metadata in the log.
            if size == 1:
                snapshot_metadata(nodes)
                fill_tier(nodes)
                nodes.klamm("storage", "sync")
            (kept / f"{name}.json").write_text(json.dumps(look(nodes), indent=1, sort_keys=True) + "\n")
            nodes.end(end, PATIENCE)
            tables = {b"".join(map(Path.read_bytes, sorted(log.glob("*.log")))) for log in nodes.folder.glob("*/table-0")}
            assert len(tables) == 1, "the replicas are compacted differently, so what is read depends on the leader"
            pack(nodes.folder, kept / f"{name}.tar.xz")


if __name__ == "__main__":
    main(*sys.argv[1:])
