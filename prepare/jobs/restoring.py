"""Puts back the files that a job file replaces or deletes when it runs a second time.

They belong to the first run: its random test split, for example, is the one that the job has not trained on. New files
stay, and writes from native code or from other processes are not seen.
"""

from __future__ import annotations

import builtins
import io
import os
import secrets
import shutil
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import wraps
from inspect import signature
from typing import Any

import safetensors.torch
import torch

from ..attributes import temporary_attributes
from ..capture.places import is_user_file

_Selector = Callable[[dict[str, Any]], object]
"""Returns the path that a call with these arguments will change, or None."""


@contextmanager
def restoring_files() -> Iterator[None]:
    """Undo on exit what this thread does to existing files through the usual functions for saving and deleting."""
    thread: int | None = threading.get_ident()
    seen = set[str]()

    def watched(function: Callable[..., Any], select: _Selector, *, deletes: bool = False) -> Callable[..., Any]:
        parameters = list(signature(function).parameters)

        @wraps(function)
        def wrapper(*args: Any, **options: Any) -> Any:
            path = select(dict(zip(parameters, args, strict=False)) | options)
            if threading.get_ident() == thread and isinstance(path, str | os.PathLike):
                if not deletes:
                    keep(os.path.realpath(path), os.path.isfile)
                # Libraries delete only their own temporary files.
                elif is_user_file(sys._getframe(1).f_code.co_filename) and not os.path.islink(path):
                    keep(os.path.realpath(path), os.path.exists)
            return function(*args, **options)

        return wrapper

    def keep(path: str, exists: Callable[[str], bool]) -> None:
        """Move the original aside and leave a copy, since the first run may have it open or mapped."""
        if path in seen:
            return
        seen.add(path)
        if exists(path):
            original = os.path.join(os.path.dirname(path), f".cyxnode-{secrets.token_hex(8)}")
            os.rename(path, original)
            originals.callback(_put_back, original, path)
            if os.path.isdir(original):
                os.mkdir(path)
            else:
                shutil.copy2(original, path)

    watched_open = watched(open, lambda given: given.get("file") if set(given.get("mode", "")) & set("wa+") else None)
    patches = [
        ((builtins, io), "open", watched_open),
        ((torch,), "save", watched(torch.save, lambda given: given.get("f"))),
        ((safetensors.torch,), "save_file", watched(safetensors.torch.save_file, lambda given: given.get("filename"))),
        ((shutil,), "rmtree", watched(shutil.rmtree, lambda given: given.get("path"), deletes=True)),
        ((os,), "remove", watched(os.remove, lambda given: given.get("path"), deletes=True)),
    ]
    with ExitStack() as originals, ExitStack() as stack:
        for owners, name, replacement in patches:
            stack.enter_context(temporary_attributes(owners, **{name: replacement}))
        try:
            yield
        finally:
            thread = None  # A module may have imported a wrapper by name.


def _put_back(original: str, path: str) -> None:
    if os.path.isdir(original):
        shutil.rmtree(path, ignore_errors=True)
    os.replace(original, path)
