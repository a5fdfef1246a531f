"""A disk that can lose power or fill up: an ext4 image, in a mount namespace that ends with the test."""

import errno
import fcntl
import os
import struct
import subprocess
from pathlib import Path

import pytest

EXT4_IOC_SHUTDOWN = 0x8004587D
EXT4_GOING_FLAGS_NOLOGFLUSH = 2


class DiskImage:
    def __init__(self, path):
        if os.getuid() != 0 or not Path("/dev/loop-control").exists():
            pytest.skip("disk images need root and loop devices")
        self.path = path
        self.image = path.with_suffix(".ext4")
        path.mkdir()
        subprocess.run(["mkfs.ext4", "-q", "-m", "0", self.image, "1G"], check=True, stdout=subprocess.DEVNULL)
        # It holds the namespace until its input is closed.
        self.keeper = subprocess.Popen(["unshare", "--mount", "sh", "-c", "echo; cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.keeper.stdout.readline(), "no mount namespace can be made"
        self.inside = Path(f"/proc/{self.keeper.pid}/root{path}")
        self._mount()

    def enter(self):
        return ["nsenter", f"--target={self.keeper.pid}", "--mount"]

    def write_back(self, dice):
        """Syncs some of the segments, as the kernel may at any time. Their writer has to be paused."""
        if segments := [file for file in sorted(self.inside.glob("data/*/*.log")) if dice.random() < 0.5]:
            subprocess.run(["sync", *segments], check=True)

    def cut_power(self):
        """Nothing reaches the image any more, not even the journal."""
        self._assert_mounted()
        root = os.open(self.inside, os.O_RDONLY)
        try:
            fcntl.ioctl(root, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
        finally:
            os.close(root)

    def restore_power(self):
        subprocess.run([*self.enter(), "umount", self.path], check=True)
        self._mount()

    def fill(self):
        self._assert_mounted()
        with open(self.inside / "ballast", "ab") as ballast:
            size = 1 << 28
            while size >= 4096:
                try:
                    os.posix_fallocate(ballast.fileno(), os.fstat(ballast.fileno()).st_size, size)
                except OSError as error:
                    if error.errno != errno.ENOSPC:
                        raise
                    size //= 2

    def make_room(self):
        (self.inside / "ballast").unlink()

    def remove(self):
        self.keeper.communicate()
        self.image.unlink()

    def _mount(self):
        """The machine keeps its power, so a sync need not go on from the image to its disk."""
        subprocess.run([*self.enter(), "mount", "-o", "loop,nobarrier,noinit_itable", self.image, self.path], check=True)

    def _assert_mounted(self):
        """Without the mount, a fault would hit the machine's own disk."""
        device = self.inside.stat().st_dev
        backing_file = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file")
        assert self.image.samefile(backing_file.read_text().strip())
