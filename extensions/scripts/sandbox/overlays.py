"""The program that mounts read-only views of lent folders, and then becomes the script's bubblewrap (`lent_view.py`).

A read-only bind mount is not enough: a script could connect to a Unix socket in it, write to a FIFO, and enter every
mount below it. So each view is an overlayfs without an upper layer. Its sockets and FIFOs are inodes of its own, which
no process of the owner's listens on, its devices cannot be opened, and it never crosses into another mount.

The kernel refuses an overlay of a folder that already has a mount below it, since that would uncover what the mount
hides. Such a folder is rebuilt entry by entry, with an empty folder in place of the mount.

It imports nothing of cyxnode. Its errors reach the buyer, so they name no path of the owner's.
"""

from __future__ import annotations

import ctypes
import json
import os
import re
import stat
import sys
from contextlib import suppress

_MS_RDONLY = 0x1
_MS_NOSUID_NODEV = 0x6
_MS_NOEXEC = 0x8
_MS_BIND = 0x1000
_MS_PRIVATE = 0x40000
_EMPTY_LAYER = "empty"  # An overlay without an upper layer needs two lower ones.
_libc = ctypes.CDLL(None, use_errno=True)


class Unmountable(Exception):
    """A folder cannot be shown. The text continues a sentence about it."""


class _Views:
    """Mounts below the current folder, which is a tmpfs of this mount namespace."""

    def __init__(self, entries_max: int) -> None:
        self._entries_max = entries_max
        self._entry_count = 0
        os.mkdir(_EMPTY_LAYER)
        with open("/proc/self/mountinfo", "rb") as file:
            self._mount_points = {_unescaped(line.split(b" ")[4]) for line in file}

    def show(self, path: str, target: str) -> None:
        """Show the folder at `path`, which must have no link in it."""
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            if os.readlink(f"/proc/self/fd/{descriptor}") != path:
                raise Unmountable("has been replaced by a symbolic link")
            self._entry_count = 0
            os.mkdir(target)
            self._show_folder(descriptor, path, target)
        finally:
            os.close(descriptor)

    def _show_folder(self, descriptor: int, path: str, target: str) -> None:
        source = f"/proc/self/fd/{descriptor}"
        if not any(mount_point.startswith(f"{path}/") for mount_point in self._mount_points):
            try:
                _mount("overlay", target, "overlay", _MS_RDONLY | _MS_NOSUID_NODEV, f"lowerdir={source}:{_EMPTY_LAYER}")
            except OSError as error:
                needs = "Linux 5.11 or later, and a file system that tells upper from lower case"
                raise Unmountable(f"cannot be mounted with overlayfs ({error.strerror}), which needs {needs}") from None
            return
        names = os.listdir(source)
        self._entry_count += len(names)
        if self._entry_count > self._entries_max:
            raise Unmountable(f"has a mount below it, and more than {self._entries_max} entries on the way there")
        for name in names:
            if f"{path}/{name}" in self._mount_points:
                os.mkdir(f"{target}/{name}")
            else:
                with suppress(FileNotFoundError, PermissionError):  # It is gone, or the node may not read it either.
                    self._show_entry(descriptor, f"{path}/{name}", f"{target}/{name}")

    def _show_entry(self, folder_descriptor: int, path: str, target: str) -> None:
        descriptor = os.open(os.path.basename(path), os.O_PATH | os.O_NOFOLLOW, dir_fd=folder_descriptor)
        try:
            mode = os.fstat(descriptor).st_mode
            if stat.S_ISDIR(mode):
                os.mkdir(target)
                self._show_folder(descriptor, path, target)
            elif stat.S_ISLNK(mode):
                os.symlink(os.readlink("", dir_fd=descriptor), target)
            elif stat.S_ISREG(mode):
                os.mknod(target)
                _mount(f"/proc/self/fd/{descriptor}", target, "", _MS_BIND)
                _mount("", target, "", _MS_PRIVATE)  # Else a later mount on that file would appear here too.
        finally:
            os.close(descriptor)


def _mount(source: str, target: str, file_system: str, flags: int, options: str = "") -> None:
    texts = map(os.fsencode, (source, target, file_system))
    if _libc.mount(*texts, ctypes.c_ulong(flags), os.fsencode(options)):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def _unescaped(field: bytes) -> str:
    """Return a path of /proc/self/mountinfo, which writes a space as \\040."""
    return os.fsdecode(re.sub(rb"\\([0-7]{3})", lambda match: bytes([int(match[1], 8)]), field))


def main() -> None:
    """Take a request and a command. A failure is written to standard input, which is the socket to the node."""
    request = json.loads(sys.argv[1])
    # bubblewrap's --proc covers parts of it, and the kernel would then refuse the script a /proc of its own.
    _mount("proc", "/proc", "proc", _MS_NOSUID_NODEV | _MS_NOEXEC)
    os.chdir(request["staging"])  # So no path with a comma or a colon gets into the options of a mount.
    views = _Views(request["entries_max"])
    for name, path in request["folders"].items():
        try:
            views.show(path, f"view-{name}")
        except (Unmountable, OSError) as error:
            problem = f"cannot be opened ({error.strerror})" if isinstance(error, OSError) else str(error)
            os.write(0, json.dumps({"folder": name, "problem": problem}).encode())
            while os.read(0, 1):  # A socket that closes with unread data resets its other end.
                pass
            sys.exit(1)
    os.execv(sys.argv[2], sys.argv[2:])


if __name__ == "__main__":
    main()
