"""Keeps layers of packages in the cache of the buyer's home, each under a hash of all that went into it."""

from __future__ import annotations

import fcntl
import hashlib
import itertools
import json
import os
import shutil
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, TypeVar, cast

from . import CACHE, HOME
from .environment import say

T = TypeVar("T")
_COMPLETE = "complete.json"
_PROVISIONAL = "provisional"  # the file that marks a layer which no later job may use
_SHARED_MIN_BYTES = 2**20
_passing_failures = list[str]()


def cached_layer(inputs: object, build: Callable[[Path], T], *, is_reusable: bool = True, renews: bool = False) -> T:
    """Return what `build` has returned for these inputs, which must be JSON. It gets a new folder to fill.

    A layer that is not reusable lies in the job's home, where only a restart finds it again. With `renews`, a
    new layer takes the place of a cached one.
    """
    key = _key(inputs)
    folder = Path(CACHE, "environments", key) if is_reusable else Path(HOME, ".environments", key)
    folder.parent.mkdir(exist_ok=True)
    with folder.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        # A running job may still use a provisional layer, so the next one gets a new folder.
        folders = (folder.with_name(f"{key}-{number}" if number else key) for number in itertools.count())
        folder = next(each for each in folders if not all((each / name).exists() for name in (_PROVISIONAL, _COMPLETE)))
        if renews and (folder / _COMPLETE).exists():
            (folder / _PROVISIONAL).touch()
            folder = next(folders)
        if not (folder / _COMPLETE).exists():
            shutil.rmtree(folder, ignore_errors=True)
            folder.mkdir()
            failures_before = len(_passing_failures)
            (folder / "complete.new").write_text(json.dumps(build(folder)))
            _unshare_small_files(folder)
            if len(_passing_failures) > failures_before:
                say("The package index has failed meanwhile, so the next job installs these packages again.")
                (folder / _PROVISIONAL).write_text("\n".join(_passing_failures[failures_before:]))
            (folder / "complete.new").replace(folder / _COMPLETE)
        return cast(T, json.loads((folder / _COMPLETE).read_text()))


def keep_shortcut(inputs: object, layers: Sequence[str]) -> None:
    """Remember that these layers also serve other inputs, unless only this job has one of them."""
    is_shared = all(layer.startswith(CACHE) for layer in layers)
    file = Path(CACHE if is_shared else HOME, "environments" if is_shared else ".environments", f"{_key(inputs)}.json")
    (new_file := file.with_suffix(f".{os.urandom(4).hex()}")).write_text(json.dumps(list(layers)))
    new_file.replace(file)


def find_shortcut(inputs: object) -> list[str]:
    """Return the layers that `keep_shortcut` has named for these inputs, or none if one is gone."""
    for folder in (Path(HOME, ".environments"), Path(CACHE, "environments")):
        if (file := folder / f"{_key(inputs)}.json").is_file():
            layers: list[str] = json.loads(file.read_text())
            return layers if all(map(os.path.isdir, layers)) else []
    return []


def _key(inputs: object) -> str:
    return hashlib.sha256(json.dumps([inputs, sys.version], default=str).encode()).hexdigest()[:32]


def _unshare_small_files(folder: Path) -> None:
    """Replace hard links into uv's cache with copies, so that a script's patch of a source file changes one layer.

    Large files stay shared, because compiled libraries take most of the space.
    """
    copy = folder / "copy.new"
    for parent, _, names in os.walk(folder):
        for path in (os.path.join(parent, name) for name in names):
            status = os.lstat(path)
            if status.st_nlink > 1 and status.st_size < _SHARED_MIN_BYTES:
                shutil.copy2(path, copy, follow_symlinks=False)
                copy.replace(path)


def note_passing_failure(message: str) -> None:
    """Keep later jobs from reusing the layer that is being built, whose versions may be the result of this failure."""
    _passing_failures.append(message)


def installer_inputs(layers: Sequence[str]) -> list[Any]:
    """Return what an installation depends on besides its requirements: the layers below, and pip's and uv's options."""
    variables = sorted(item for item in os.environ.items() if item[0].startswith(("PIP_", "UV_")))
    options = [item for item in variables if item[0] != "UV_RUN_RECURSION_DEPTH"]
    return [options, layers, [sorted(set(os.listdir(layer)) - {"__pycache__"}) for layer in layers]]


def file_digest(path: Path) -> str:
    """Return the hash of a file's content, or "" if there is no such file."""
    if not path.is_file():
        return ""
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
