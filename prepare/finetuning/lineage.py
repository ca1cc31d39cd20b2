"""Reads and stores the two files in which an adapter says where it comes from. This module needs no torch.

They travel with the adapter, so that they hold through several generations, on another machine, and after its run was
deleted. They are never sent to a node or pushed to the hub, since the hashes would confirm a guessed prompt.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from ...common.records import read_json
from ...protocol.errors import DamagedRecord
from ..datasets.eval_cases import KEY_BYTES
from .adapter_files import store_tokenizer
from .settings import CONFIG, ORIGIN_FILE, TRAINED_FILE


class LearntPrompts(msgspec.Struct, frozen=True):
    """The hashes of the prompts that an adapter and its ancestors were trained on."""

    keys: bytes = b""  # see `TrainedPrompts`
    is_complete: bool = True  # False if one of them came from another tool, or learnt data that was already tokenized
    classes: tuple[str, ...] = ()  # the answers of the last training, if they are a few classes

    def store(self) -> Path:
        """Keep the file until the adapter is written, and return its folder. Raises LocalError."""
        return store_tokenizer({TRAINED_FILE: msgspec.json.encode(self)})


class RunOrigin(msgspec.Struct, frozen=True):
    run: str = ""  # the id of the run that has trained the adapter


def learnt_prompts(folder: Path | None) -> LearntPrompts:
    """Return what the adapter in a folder has learnt. Without an adapter, that is nothing. Raises LocalError."""
    if folder is None:
        return LearntPrompts()
    learnt = read_json(folder / TRAINED_FILE, LearntPrompts) or LearntPrompts(is_complete=False)
    if len(learnt.keys) % KEY_BYTES:
        raise DamagedRecord(str(folder / TRAINED_FILE), "its keys are cut off", fix="copy it again, or delete it")
    return learnt


def run_of_adapter(folder: Path) -> str:
    """Return the id of the run that has trained an adapter, or "" if it names none. Raises LocalError."""
    return (read_json(folder / ORIGIN_FILE, RunOrigin) or RunOrigin()).run


def starting_folder(settings: Mapping[str, Any]) -> Path | None:
    """Return the folder of the adapter that a fine-tuning continues, which is its `adapter` or its `model`."""
    folders = (os.path.expanduser(settings[name]) for name in ("adapter", "model") if settings.get(name))
    return next((Path(folder) for folder in folders if os.path.isfile(os.path.join(folder, CONFIG))), None)
