"""Opens pages in the user's web browser."""

from __future__ import annotations

import os
import shutil
import sys
import threading
import webbrowser
from contextlib import suppress

from ..common.wsl import is_wsl2


def is_remote_shell() -> bool:
    return "SSH_CONNECTION" in os.environ


def has_browser() -> bool:
    """Return whether a browser can be opened. Without a display, Python would start a text browser in this terminal."""
    if os.environ.get("BROWSER"):
        return True
    has_display = sys.platform != "linux" or any(map(os.environ.get, ("DISPLAY", "WAYLAND_DISPLAY")))
    return not is_remote_shell() and (has_display or _windows_opener() is not None)


def open_in_browser(url: str) -> None:
    """Open `url` from a thread, because `webbrowser.open` may block until the browser exits."""

    def open_page() -> None:
        with suppress(webbrowser.Error, OSError):  # The commands print their address in any case.
            if not os.environ.get("BROWSER") and (opener := _windows_opener()):
                webbrowser.BackgroundBrowser(opener).open(url)
            else:
                webbrowser.open(url)

    threading.Thread(target=open_page, daemon=True).start()


def _windows_opener() -> str | None:
    """Return the program that opens the browser of Windows from inside WSL."""
    return shutil.which("explorer.exe") if is_wsl2() else None
