"""A network namespace for this process. A cluster's metadata has its controllers' ports, so no free ones can be taken."""

import ctypes
import fcntl
import os
import socket
import struct
from pathlib import Path

CLONE_NEWUSER, CLONE_NEWNET = 0x1000_0000, 0x4000_0000
SIOCSIFFLAGS, IFF_UP = 0x8914, 1


def enter_own_network():
    """From here on, this thread and what it starts have only a loopback of their own. False if the system forbids it."""
    unshare, user, group = getattr(ctypes.CDLL(None), "unshare", lambda _: -1), os.getuid(), os.getgid()
    if unshare(CLONE_NEWNET) != 0:
        # Without privileges it takes a user namespace too, which only a process without further threads can enter.
        if unshare(CLONE_NEWUSER | CLONE_NEWNET) != 0:
            return False
        for name, text in (("setgroups", "deny"), ("uid_map", f"{user} {user} 1"), ("gid_map", f"{group} {group} 1")):
            Path("/proc/self", name).write_text(text)
    with socket.socket() as handle:
        fcntl.ioctl(handle, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))
    return True
