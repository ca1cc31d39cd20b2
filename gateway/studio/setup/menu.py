"""The studio's entry in the application menu of a Linux desktop."""

from __future__ import annotations

import os
import sys
from pathlib import Path

from ....common.desktop_entry import entry_path, quote_argument
from ....common.files import write_atomically
from ....protocol.errors import file_errors


def set_menu_entry(folder: Path, *, enabled: bool) -> None:
    """Add or remove the entry that opens the studio of the identity in `folder`. Raises LocalError."""
    options = ("--home", str(folder.parent), "--name", folder.name)
    command = " ".join(map(quote_argument, (sys.executable, "-P", "-m", "cyxnode.cli.main", "studio", *options)))
    entry = (
        "[Desktop Entry]\nType=Application\nName=cyxnode studio\nComment=Fine-tune models on your group's GPUs\n"
        f"Exec={command}\nIcon=applications-science\nTerminal=false\nCategories=Science;\n"
    )
    path = entry_path()
    with file_errors(path, field="menu", fix="check the folder's owner and mode"):
        if enabled:
            path.parent.mkdir(parents=True, exist_ok=True)
            write_atomically(path, os.fsencode(entry))
        else:
            path.unlink(missing_ok=True)
