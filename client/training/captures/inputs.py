"""Describes, by content, all that a fine-tuning's capture depends on besides its settings."""

from __future__ import annotations

import hashlib
import os
import sys
import time
from functools import cache
from pathlib import Path
from typing import Any

import msgspec
import psutil

from .... import __version__
from ....common.files import default_home
from ....prepare.datasets.store import resolve_source
from ....prepare.finetuning.lineage import starting_folder
from ....prepare.finetuning.saved_adapter import SavedAdapter
from ....prepare.readers.data_file import split_options
from ....prepare.readers.sources import source_hash, source_name, walk_once
from ....prepare.spec import FinetuneSpec
from ....protocol.errors import CyxError
from .limits import CACHED_CAPTURE_MAX_BYTES

_PACKAGE = Path(__file__).parents[3]
_CODE_FOLDERS = ("client", "common", "executor", "extensions", "prepare", "protocol", "scheduler")
_VARIABLE_PREFIXES = ("HF_ENDPOINT", "TRANSFORMERS_", "PEFT_", "TORCH_", "PYTORCH_", "ATEN_", "ONEDNN_")


class Inputs(msgspec.Struct, frozen=True):
    """The inputs of a capture. Names count too, since a suffix selects a reader, and an adapter names its base."""

    base_model: str  # a repository or an absolute path
    commit: str | None  # None for a local model
    is_gated: bool
    sources: dict[str, tuple[str | None, str]]  # by role, the name and the hash of the content


def inputs_of(spec: FinetuneSpec) -> Inputs | None:
    """Read and hash the inputs of a fine-tuning. Return None if that is not possible, or would take too long.

    The capture then reports whatever is wrong with them.
    """
    try:
        return _inputs_of(spec)
    except (CyxError, OSError, ValueError):
        return None


def _inputs_of(spec: FinetuneSpec) -> Inputs | None:
    sources = {
        name: resolve_source(value) for name in ("data", "validation") if isinstance(value := spec.value(name), str)
    }
    model = spec.value("model")
    revision = spec.value("revision")
    if (adapter := starting_folder(spec.given())) is not None:
        sources["adapter"] = adapter
        config = SavedAdapter(adapter).peft_settings
        base_model = str(config.get("base_model_name_or_path") or "")
        if spec.adapter and base_model not in ("", model, str(Path(model).expanduser().absolute())):
            return None  # The capture may read that other model too.
        model = model if spec.adapter else base_model
        revision = revision or config.get("revision")
    path = Path(model).expanduser().absolute()
    if not model or path.is_file():  # A GGUF file is loaded together with other files of its folder.
        return None
    if path.is_dir():
        sources["model"] = path
    if sum(map(_local_bytes, sources.values())) > CACHED_CAPTURE_MAX_BYTES:
        return None
    hashes = {role: (source_name(source), source_hash(source) or "") for role, source in sources.items()}
    if not all(content_hash for _, content_hash in hashes.values()):  # A pipe can be read only once.
        return None
    if "model" in sources:
        return Inputs(str(path), None, False, hashes)
    from ....prepare.jobs.hub_index import read_commit

    return Inputs(model, *read_commit(model, revision), hashes)


def _local_bytes(source: str | Path) -> int:
    path = Path(split_options(source)[0])
    files = [path, *(Path(folder, name) for folder, _, names in walk_once(path) for name in names)]
    return sum(file.stat().st_size for file in files if file.is_file())


def environment() -> dict[str, Any] | None:
    """Describe the code that captures, or return None if this process may run other code than is installed now."""
    if (code := _installed_code()) is None:
        return None
    variables = {name: value for name, value in os.environ.items() if name.startswith(_VARIABLE_PREFIXES)}
    return {"code": code, "variables": variables, "tokenizer store": str(default_home().absolute())}


@cache
def _installed_code() -> str | None:
    """Hash the versions of Python and of all packages, and cyxnode's source, which changes within a version."""
    try:
        packages = [path for folder in sys.path if folder for path in sorted(Path(folder).glob("*.*-info"))]
        modules = [path for folder in _CODE_FOLDERS for path in sorted((_PACKAGE / folder).rglob("*.py"))]
        digest = hashlib.sha256(repr((sys.version, __version__, [path.name for path in packages])).encode())
        for path in modules:
            digest.update(hashlib.sha256(path.read_bytes()).digest())
        start_s = psutil.Process().create_time()
        is_changed = any(start_s < path.stat().st_mtime <= time.time() for path in (*packages, *modules))
    except (OSError, psutil.Error):
        return None
    return None if is_changed else digest.hexdigest()
