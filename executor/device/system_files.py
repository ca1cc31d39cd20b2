"""Reads the kernel's files under /proc and /sys, any of which may be missing or unreadable."""

from pathlib import Path


def read_value(path: Path) -> str:
    """Return a file's text without surrounding white space, or "" if it cannot be read."""
    try:
        return path.read_text().strip()
    except OSError:
        return ""
