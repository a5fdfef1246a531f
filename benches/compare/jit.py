"""The CPU time of a JVM's JIT compiler. Klamm has none."""

import contextlib
import os
from collections.abc import Iterable, Iterator
from pathlib import Path


class CompilerClock:
    """Counts the CPU time of HotSpot's compiler threads in these processes, from when it is made."""

    def __init__(self, pids: Iterable[int]) -> None:
        self.pids = list(pids)
        self.before = self.threads()

    def seconds(self) -> float:
        return sum(ns - self.before.get(thread, 0) for thread, ns in self.threads().items()) / 1e9

    def threads(self) -> dict[Path, int]:
        """Nanoseconds by thread, because a JVM starts and ends compiler threads as it needs them."""
        found = {}
        for thread in (thread for pid in self.pids for thread in Path(f"/proc/{pid}/task").iterdir()):
            with contextlib.suppress(OSError):  # The thread has ended.
                # The kernel keeps 15 characters of "C2 CompilerThread0".
                if "CompilerThre" in (thread / "comm").read_text():
                    found[thread] = int((thread / "schedstat").read_text().split()[0])
        return found


@contextlib.contextmanager
def hurried_compiler(pids: Iterable[int]) -> Iterator[None]:
    """Raises the compiler's priority for a warm-up, if the user may: it competes with a hundred threads of broker and client."""
    usual = {}
    for thread in (int(path.name) for path in CompilerClock(pids).threads()):
        with contextlib.suppress(OSError):
            usual[thread] = os.getpriority(os.PRIO_PROCESS, thread)
            os.setpriority(os.PRIO_PROCESS, thread, usual[thread] - 10)
    try:
        yield
    finally:
        for thread, niceness in usual.items():
            with contextlib.suppress(OSError):
                os.setpriority(os.PRIO_PROCESS, thread, niceness)
