"""Records the files of a base model that lies in a local folder, so that a node can serve its adapter later.

`adapter_config.json` only names the folder, and anybody can write one. The record has the files' content ids, which
only somebody who has the files can know. So a stranger's adapter cannot make this machine send anything new, and a
base that has changed since the training is noticed. This module needs no torch.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Annotated, get_args

import msgspec

from ...common.files import read_or_map
from ...common.text import plain
from ...protocol.envelope.cid import cid_of
from ...protocol.errors import LocalError, file_errors
from ...protocol.messages.hosting import ModelTextName
from .settings import CONFIG

RENAME_FIX = f"set base_model_name_or_path in the adapter's {CONFIG} to"
TEXT_NAMES: tuple[ModelTextName, ...] = get_args(ModelTextName)
_NAME_PATTERN = rf"^({'|'.join(map(re.escape, TEXT_NAMES))}|[^/\\\x00]+\.safetensors)\Z"
_FileName = Annotated[str, msgspec.Meta(pattern=_NAME_PATTERN)]


class BaseFile(msgspec.Struct, frozen=True):
    """One file as it was in training. While its size and time stay the same, a chat need not hash it again."""

    cid: str
    size: int
    modified_ns: int


BaseFiles = dict[_FileName, BaseFile]


def describe_file(path: Path) -> BaseFile:
    """Hash a file. Raises OSError."""
    modified_ns = path.stat().st_mtime_ns
    content = read_or_map(path)
    return BaseFile(cid_of(content), len(content), modified_ns)


def describe_base(folder: Path) -> BaseFiles:
    """Hash the configuration, tokenizer and weights of a model. Raises LocalError unless it is in safetensors."""
    from ..jobs.hub_index import read_folder_index

    shard_names = sorted({tensor.file.path for tensor in read_folder_index(folder).values()})
    names = [*(name for name in TEXT_NAMES if (folder / name).is_file()), *shard_names]
    with file_errors(folder, field="model", fix="make its files readable"):
        return {name: describe_file(folder / name) for name in names}


def changed_error(path: Path) -> LocalError:
    problem = f"{plain(str(path))[:200]} of its base model is unreadable, or has changed since the training"
    return LocalError(problem, field="adapter", fix=f"restore that file, or {RENAME_FIX} an unchanged copy")
