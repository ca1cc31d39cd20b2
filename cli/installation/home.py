"""`--purge`: recognizes a home, says what would be lost with it, and deletes it."""

from __future__ import annotations

import re
import shutil
import sys
from pathlib import Path

from ...common.flock import is_flocked
from ...common.installer import InstallError, shell_line

# What any release puts into a home, besides the folders of identities.
HOME_ENTRIES = re.compile(
    r"(home|members|program)\.json|config\.toml|bootstrap\.addresses|.*\.log|\.nodes|chain(\.\w+)?|datasets|gguf|models|"
    r"local-(homes|network)|network(\.(addresses|invite|members|peers|token|toml|replaced-\d+))?|results|tokenizers"
    r"|captures"
)
KEY_TEXT = re.compile(rb"\s*\[(\s*\d+\s*,){63}\s*\d+\s*\]\s*")


def require_home(home: Path) -> None:
    """Raise InstallError unless the folder is `.cyxnode`, or holds a key and nothing that cyxnode does not write."""
    folder = home.resolve()
    fix = "check CYXNODE_HOME, or leave out --purge and delete the files yourself"
    if any(path.resolve().is_relative_to(folder) for path in (Path.home(), Path(sys.prefix))):
        raise InstallError(f"--purge: {folder} holds your user folder or this Python environment", fix=fix)
    if folder.name == ".cyxnode" and folder.is_dir():
        return
    identities = {path.parent for path in folder.glob("*/key.json") if _is_key(path)}
    if not identities and not _is_key(folder / "home.json"):
        raise InstallError(f"--purge: {folder} is not a cyxnode home", fix=fix)
    for path in sorted(folder.iterdir()):
        if path not in identities and not HOME_ENTRIES.fullmatch(path.name):
            raise InstallError(f"--purge: {folder} also holds {path.name}, which may not be cyxnode's", fix=fix)


def confirm_purge(home: Path, *, confirmed: bool) -> None:
    """Warn of what is lost, and raise InstallError unless the user agrees. The chain is not asked: it may be off."""
    warnings = [f"{home} will be deleted with its results, models and keys. The keys' money cannot be recovered."]
    if (home / "network" / "chain").exists():
        warnings.append(
            "This home holds the chain of a network that you founded. The network ends, and all its members lose their "
            "balances. `cyxnode network backup` saves it."
        )
    for lock in sorted(home.glob("*/run/node.lock")):
        name = lock.parents[1].name
        command = shell_line("cyxnode", "down", "--unstake", "--name", name)
        warnings.append(
            f"The provider {name!r} may have locked stake. `{command}` shows it and withdraws what is free."
        )
    for text in warnings:
        print(f"warning: {text}", file=sys.stderr)
    if confirmed:
        return
    if not sys.stdin.isatty():
        raise InstallError("--purge needs a confirmation", fix="run it in a terminal, or add --yes")
    print("Delete the home? [y/N] ", end="", flush=True)
    if sys.stdin.readline().strip().lower() not in ("y", "yes"):
        raise InstallError("--purge was not confirmed, so nothing was removed")


def delete_home(home: Path) -> None:
    """Delete a home, unless a script or another installation is using it."""
    if any(is_flocked(path) for pattern in ("*/*.lock", "*/run/*.lock") for path in home.glob(pattern)):
        raise InstallError(f"--purge: another program is using {home}", fix="stop it, then run this again")
    shutil.rmtree(home.resolve())
    home.unlink(missing_ok=True)  # It may have been a link to the folder.


def _is_key(path: Path) -> bool:
    return path.is_file() and KEY_TEXT.fullmatch(path.read_bytes()) is not None
