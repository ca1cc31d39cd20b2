"""Finds the base model of an adapter that was trained from a local folder, and checks that it is unchanged."""

from __future__ import annotations

import os
from pathlib import Path

import msgspec

from .....common.text import plain
from .....prepare.finetuning.base_files import RENAME_FIX, TEXT_NAMES, BaseFile, BaseFiles, changed_error, describe_file
from .....prepare.finetuning.saved_adapter import adapter_error
from .....prepare.finetuning.settings import BASE_FILES
from .....protocol.errors import LocalError
from .....protocol.messages.hosting import UploadedModel

LOCAL_BASE_NAME = "local-base-model"  # Nodes never learn the folder's name.


def read_local_base(folder: Path, files: BaseFiles) -> tuple[UploadedModel, dict[str, Path]]:
    """Return a base as nodes are told of it, and its paths by CID. Raises LocalError unless it is as in training."""
    uploads = {name: {"cid": file.cid, "size": file.size} for name, file in sorted(files.items()) if file.size}
    texts = {name: uploads.pop(name) for name in TEXT_NAMES if name in uploads}
    try:
        model = msgspec.convert({"texts": texts, "shards": list(uploads.values())}, UploadedModel)
    except msgspec.ValidationError as error:
        raise adapter_error(f"{BASE_FILES} is invalid", error) from None
    if not os.path.isdir(folder):
        problem = f"the folder of its base model, {plain(str(folder))[:200]}, does not exist"
        raise LocalError(problem, field="adapter", fix=f"move it back, or {RENAME_FIX} its new place")
    for name, file in files.items():
        if not _is_unchanged(folder / name, file):
            raise changed_error(folder / name)
    return model, {file.cid: folder / name for name, file in files.items() if file.size}


def _is_unchanged(path: Path, file: BaseFile) -> bool:
    try:
        status = path.stat()
        if status.st_size != file.size or not path.is_file():
            return False
        return status.st_mtime_ns == file.modified_ns or describe_file(path).cid == file.cid
    except OSError:
        return False
