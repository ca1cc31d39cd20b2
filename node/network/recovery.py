"""Backs up a network's folder, and puts a backup in its place. Both prepare a checked copy, and then rename it."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from itertools import count
from pathlib import Path

from msgspec.structs import replace

from ...client.network.member_file import MEMBERS_FILE, read_list
from ...client.profile import load_key
from ...common.files import replace_file, sync_folder
from ...ledger.local.store import ChainStore
from ...ledger.private.chain import CHAIN_FOLDER
from ...ledger.private.restoring import mark_restored
from ...protocol.errors import LocalError
from ...protocol.units import base58, parse_id
from .archive import MANIFEST, copy_folder, make_private_and_durable, read_archive, write_archive
from .registry import LIST_FILE
from .state import NetworkFolder, NetworkState, write_private

_BOOTSTRAP_KEY = "bootstrap/key.json"


def back_up(folder: NetworkFolder, file: Path, *, overwrite: bool) -> NetworkState:
    """Write a backup of a running or stopped network, and return its settings."""
    folder.require()
    if file.resolve().is_relative_to(folder.path.resolve()):
        raise LocalError(f"{file} is inside the network's folder", field="file", fix="choose a path on another disk")
    if file.exists() and not overwrite:
        raise LocalError(f"{file} exists", field="file", fix="choose another path, or add --replace")
    with _scratch_folder(folder.path.parent, "home") as scratch:
        copy = NetworkFolder(scratch / "network")
        copy_folder(folder.path, copy.path)
        state = _check_and_mark(copy, folder.path)
        with _scratch_folder(file.parent, "file") as output:
            write_archive(copy.path, output / "backup")
            replace_file(output / "backup", file)
    sync_folder(file.parent)
    return state


def restore_into(folder: NetworkFolder, source: Path, *, replaces: bool) -> tuple[NetworkState, Path | None]:
    """Restore a backup file or a copied folder. Return its settings, and where an existing network was moved."""
    home = folder.path.parent
    if source.is_dir() and (home.resolve().is_relative_to(source.resolve()) or NetworkFolder(source).load() is None):
        raise LocalError(f"{source} is not a network's folder", field="file", fix="give the copy of `network` itself")
    with _scratch_folder(home, "file", create=True) as scratch:
        copy = NetworkFolder(scratch / "network")
        with folder.locked():
            is_occupied = any(path.suffix != ".lock" for path in folder.path.iterdir())
            if is_occupied and not replaces:
                fix = "give another --home, or add --replace, which moves that network aside"
                raise LocalError(f"{folder.path} already holds a network", field="home", fix=fix)
            unpack = copy_folder if source.is_dir() else read_archive
            unpack(source, copy.path)
            (copy.path / MANIFEST).unlink(missing_ok=True)  # The user may have unpacked a backup.
            state = _check_and_mark(copy, source, folder)
            if not folder.invite_path(state).parent.is_dir():  # It was a path on another machine.
                state = replace(state, invite_path="network.invite")
                copy.save(state)
            _keep_newest_list(copy, state, folder)
            for path in (*copy.path.rglob("*"), copy.path):
                sync = sync_folder if path.is_dir() else make_private_and_durable
                sync(path)
        # Windows cannot rename a folder whose lock file is open.
        candidates = (home / f"network.replaced-{number}" for number in count(1))
        moved_to = next(path for path in candidates if not path.exists()) if is_occupied else None
        folder.path.rename(moved_to or scratch / "empty")
        copy.path.rename(folder.path)
    sync_folder(home)
    return state, moved_to


def _check_and_mark(copy: NetworkFolder, source: Path, replaced: NetworkFolder | None = None) -> NetworkState:
    """Check that a copy of `source` holds a network's settings, keys and chain, and mark that chain as restored."""
    fix = "use another backup" if replaced else "see whether `cyxnode network run` can start it"
    for path in copy.path.rglob("*"):
        path.chmod(0o700 if path.is_dir() else 0o600)
    try:
        if (state := copy.load()) is None:
            raise LocalError("settings.json is missing", field="file")
        copy.key("program")
        load_key(copy.path / _BOOTSTRAP_KEY)
        if not state.cluster_rpc:
            with closing(ChainStore(copy.path / CHAIN_FOLDER)) as store:
                if base58(store.genesis() or b"") != state.genesis or not list(store.accounts()):
                    raise LocalError(f'it does not hold the chain of "{state.name}"', field="file")
                mark_restored(store, _next_slot(replaced, state) if replaced else 0)
    except LocalError as error:
        cause = error.message.replace(f"{copy.path}{os.sep}", "")
        raise LocalError(f"{source} cannot be used: {cause}", field="file" if replaced else "home", fix=fix) from None
    return state


def _next_slot(folder: NetworkFolder, state: NetworkState) -> int:
    """Return a slot that the chain in `folder` has not reached, or 0 if it is missing, damaged or another chain."""
    with suppress(LocalError):
        if (folder.path / CHAIN_FOLDER).is_dir() and folder.require().genesis == state.genesis:
            with closing(ChainStore(folder.path / CHAIN_FOLDER)) as store:
                return max((slot + 2 for slot, _, _ in store.slots()), default=0)
    return 0


def _keep_newest_list(copy: NetworkFolder, state: NetworkState, replaced: NetworkFolder) -> None:
    """Take over a newer member list that has survived in this home, so that no member has to supply it."""
    genesis = parse_id(state.genesis, field="genesis")
    signer = load_key(copy.path / _BOOTSTRAP_KEY).node_id
    newest = read_list(copy.path / LIST_FILE, genesis, signer)
    for path in (replaced.path / LIST_FILE, replaced.path.parent / MEMBERS_FILE):
        with suppress(LocalError):  # The file may be what was damaged.
            signed = read_list(path, genesis, signer)
            if signed is not None and (newest is None or signed.version > newest.version):
                newest = signed
    if newest is not None:
        write_private(copy.path / LIST_FILE, newest.raw, "home")


@contextmanager
def _scratch_folder(parent: Path, field: str, *, create: bool = False) -> Iterator[Path]:
    """Yield a private temporary folder in `parent`, and turn file system errors into a LocalError for `field`."""
    try:
        if create:
            parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        with tempfile.TemporaryDirectory(prefix=".cyxnode-backup-", dir=parent, ignore_cleanup_errors=True) as name:
            yield Path(name)
    except OSError as error:
        fix = "check the path, its permissions and the free disk space"
        raise LocalError(f"{error.filename or parent}: {error.strerror or error}", field=field, fix=fix) from None
