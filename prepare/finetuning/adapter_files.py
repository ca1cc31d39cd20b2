"""Names the files of an adapter's folder, and keeps a job's tokenizer until its adapter is written.

A tokenizer has up to tens of megabytes, which is too much for a job's journal. So each distinct one is stored once in
the home folder, and the adapter's configuration refers to it. This module needs no torch.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from pathlib import Path

from ...common.files import default_home, make_home, write_atomically
from ...protocol.errors import LocalError
from ..readers.prompting import PROMPTING_FILE
from .settings import (
    BASE_FILES,
    CONFIG,
    LIMITATIONS_FILE,
    ORIGIN_FILE,
    QUANTIZATION_FILE,
    TEMPLATE,
    TRAINED_FILE,
    WEIGHTS,
)

GENERATION_CONFIG = "generation_config.json"
TOKENIZER_CONFIG = "tokenizer_config.json"
VOCABULARY_FILE = re.compile(r"tokenizer\.json|tekken\.json|vocab\.(json|txt)|\w[\w.-]*\.(model|tiktoken|spm)")

# These extra keys of an adapter's configuration hold the contents of JSON files by name, and folders to copy from.
DOCUMENTS_KEY = "adapter_documents"
SOURCE_KEY = "adapter_source"
TRAINED_KEY = "adapter_trained_prompts"

_STORE = "tokenizers"
_NAMED_TEMPLATES = "additional_chat_templates"
_NAMED_TEMPLATE_FILE = re.compile(rf"{_NAMED_TEMPLATES}/\w[\w.-]*\.jinja")
_FIXED_NAMES = frozenset([
    CONFIG, WEIGHTS, TEMPLATE, QUANTIZATION_FILE, PROMPTING_FILE, GENERATION_CONFIG, TOKENIZER_CONFIG,
    LIMITATIONS_FILE, "special_tokens_map.json", "added_tokens.json", "merges.txt", "bpe.codes", "emoji.json",
    TRAINED_FILE, ORIGIN_FILE, BASE_FILES,
])  # fmt: skip


def is_adapter_file(name: str) -> bool:
    """Return whether a relative path names a part of an adapter. Such a path never leaves the adapter's folder."""
    return name in _FIXED_NAMES or bool(VOCABULARY_FILE.fullmatch(name) or _NAMED_TEMPLATE_FILE.fullmatch(name))


def adapter_files(folder: Path) -> list[str]:
    """Return the relative paths of an adapter's files, without its checkpoints and any unrelated files."""
    paths = [*folder.glob("*"), *folder.glob(f"{_NAMED_TEMPLATES}/*")]
    names = [path.relative_to(folder).as_posix() for path in paths if path.is_file()]
    return sorted(filter(is_adapter_file, names))


def write_files(files: Mapping[str, bytes], folder: Path) -> None:
    """Write files below `folder`, except for those that already have the right content. Raises OSError."""
    for name, content in files.items():
        path = folder / name
        if not path.is_file() or path.read_bytes() != content:
            path.parent.mkdir(parents=True, exist_ok=True)
            write_atomically(path, content)


def tokenizer_folder(home: Path, digest: str) -> Path:
    return home / _STORE / digest


def store_tokenizer(files: Mapping[str, bytes]) -> Path:
    """Keep a tokenizer's files in a folder that is named after their content, and return it. Raises LocalError."""
    digest = hashlib.sha256()
    for name, content in sorted(files.items()):
        digest.update(name.encode() + hashlib.sha256(content).digest())
    folder = tokenizer_folder(default_home().absolute(), digest.hexdigest()[:32])
    try:
        make_home(default_home())
        write_files(files, folder)
    except OSError as error:
        fix = "free some disk space, or set CYXNODE_HOME to a writable folder"
        raise LocalError(f"{folder}: {error.strerror}", field="home", fix=fix) from None
    return folder


def read_source(source: Path) -> dict[str, bytes]:
    """Return the files that an adapter copies from `source`, also if the home folder has moved. Raises OSError."""
    folder = source if source.is_dir() else tokenizer_folder(default_home(), source.name)
    return {name: (folder / name).read_bytes() for name in adapter_files(folder) if name != WEIGHTS}
