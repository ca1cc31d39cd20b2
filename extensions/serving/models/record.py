"""The local model registry on disk: a folder with one small JSON record per model.

A record is named `<short id>.json`, after the first 16 hex digits of the model's id. A torch model's graph and weights
are stored beside it. For a GGUF model it holds the file's path, and for a model server the URL. The folder's content is
untrusted: an invalid file is reported with its reason and does not affect the other records.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from ....common.files import write_atomically
from ....executor.limits import GGUF_SHARDS_MAX, MODEL_RECORD_MAX_BYTES, REGISTERED_MODELS_MAX
from ....protocol.causes import cause_of, shortened
from ....protocol.errors import LocalError
from ....protocol.inference import LOCAL_KINDS
from ....protocol.language_model import ModelManifest, check_manifest, model_id
from ....protocol.limits.compute import DIMENSIONS_MAX, MODEL_NAME_MAX_CHARS, TOKENS_PER_S_ASSUMED
from ....protocol.limits.conversation import CONVERSATIONS_MAX
from ....protocol.limits.shared import MICRO
from ....protocol.limits.trade import REFERENCE_MICRO_PER_S
from ....protocol.messages.fields import Amount
from ....protocol.units import MicroCyx
from ..gguf.location import FILES
from ..gguf.shards import shard_names

SHORT_ID_CHARS = 16
NOT_CONVERTED = "is a record of release 0.1.0 (fix: `cyxnode models list` converts it, or says why it cannot)"
FINE_TUNE_NAME = re.compile(r"ft:[^:]+:[^:]+:[0-9a-f]{8}")  # as a gateway names its fine-tunes
_RECORD = ".json"
_PROGRAM = ".program"
_WEIGHTS = ".safetensors"
_MIGRATION_SUFFIXES = (".graph", ".json.0.1.0")  # what the migration of a model leaves beside it


class ModelRecord(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A registered model's manifest, price and location."""

    version: Literal[1] = 1
    manifest: ModelManifest
    price: Amount = 0  # micro-CYX per 1,000 output tokens (input tokens for embeddings); 0: see `price_at`
    path: Annotated[str, Meta(max_length=4_096)] = ""
    """The file of a GGUF model, or its first shard. It is absolute in memory, and may be relative on disk."""
    shards: Annotated[int, Meta(ge=2, le=GGUF_SHARDS_MAX)] | UnsetType = UNSET
    """The number of files of a sharded GGUF model. Their names follow from `path`."""
    projector: Annotated[str, Meta(min_length=1, max_length=4_096)] | UnsetType = UNSET
    """The vision projector of a GGUF model, stored like `path`."""
    server: Annotated[str, Meta(max_length=512, pattern=r"^(https?://[^\s]+)?\Z")] = ""
    """The URL of an Ollama or OpenAI-compatible server."""
    server_model: Annotated[str, Meta(max_length=MODEL_NAME_MAX_CHARS)] = ""
    """The model's name on that server."""
    dimensions: Annotated[int, Meta(ge=0, le=DIMENSIONS_MAX)] = 0
    """The embedding size of an OpenAI-compatible server's model, or 0 for a generative one."""
    at_once: Annotated[int, Meta(ge=1, le=CONVERSATIONS_MAX)] = 1
    """The number of conversations that the model's server handles concurrently."""
    tokens_per_s_micro: Annotated[int, Meta(ge=0, le=2**53)] = 0
    """The throughput measured when the model was added, or 0 if it was not measured."""
    extends_context: bool | UnsetType = UNSET
    """Whether conversations may have a longer context than the manifest's, because the owner has not chosen one."""
    former_prompt_price: Amount | None = None  # release 0.1.0's price per 1,000 prompt tokens; only displayed
    private: bool | UnsetType = UNSET
    """See `is_private`. Earlier gateways registered their fine-tunes without it, so those are told by their names."""

    @property
    def is_private(self) -> bool:
        """Whether the model is a gateway's fine-tune, which nodes sell only to the identities of their own home."""
        return bool(FINE_TUNE_NAME.fullmatch(self.manifest.name)) if self.private is UNSET else self.private

    def price_at(self, tokens_per_s_micro: int) -> MicroCyx:
        """Return the price per 1,000 tokens at a given throughput.

        Unless the operator set a price, it is chosen so that all concurrent conversations together earn the reference
        rate.
        """
        total_throughput = (tokens_per_s_micro or TOKENS_PER_S_ASSUMED * MICRO) * self.at_once
        return MicroCyx(self.price or max(1, REFERENCE_MICRO_PER_S * 1_000 * MICRO // total_throughput))


@dataclass(frozen=True, slots=True)
class RegisteredModel:
    """A validated record and the folder that contains it."""

    record: ModelRecord
    folder: Path

    @property
    def id(self) -> bytes:
        """The model's id, computed from its manifest."""
        return model_id(self.record.manifest)

    @property
    def short_id(self) -> str:
        """The first hex digits of the model's id."""
        return short_id(self.id)

    def with_context(self, context: int) -> RegisteredModel:
        """Return the model as its back end loads it for a context, or unchanged for 0. The result has another id."""
        manifest = self.record.manifest
        manifest = msgspec.structs.replace(manifest, context_length=context or manifest.context_length)
        return RegisteredModel(msgspec.structs.replace(self.record, manifest=manifest), self.folder)

    @property
    def program_path(self) -> Path:
        """The file with a torch model's captured graph."""
        return self.folder / f"{self.short_id}{_PROGRAM}"

    @property
    def weights_path(self) -> Path:
        """The safetensors file with a torch model's weights."""
        return self.folder / f"{self.short_id}{_WEIGHTS}"

    @property
    def gguf_paths(self) -> tuple[Path, ...]:
        """A GGUF model's file, or its shards in order."""
        if self.record.shards is not UNSET:
            return tuple(map(Path, shard_names(self.record.path)))
        return (Path(self.record.path),) if self.record.path else ()

    @property
    def projector_path(self) -> Path | None:
        """A GGUF model's vision projector, if it has one."""
        return None if self.record.projector is UNSET else Path(self.record.projector)

    @property
    def files(self) -> tuple[Path, ...]:
        """The local files that are needed to serve the model."""
        if self.record.manifest.kind == "torch":
            return (self.program_path, self.weights_path)
        return (*self.gguf_paths, self.projector_path) if self.projector_path else self.gguf_paths


@dataclass(frozen=True, slots=True)
class UnreadableRecord:
    """A file in the registry that is not a valid record, and the reason."""

    path: Path
    reason: str


def short_id(model: bytes) -> str:
    """Return the prefix of a model's id that is displayed and that names its files."""
    return model.hex()[:SHORT_ID_CHARS]


def read_registry(folders: Iterable[Path]) -> tuple[tuple[RegisteredModel, ...], tuple[UnreadableRecord, ...]]:
    """Return the valid records sorted by name, and the invalid files. For duplicates, the earlier folder wins."""
    models: dict[bytes, RegisteredModel] = {}
    faults = []
    for folder in folders:
        try:
            paths = sorted(path for path in folder.iterdir() if path.suffix == _RECORD)
        except FileNotFoundError:
            continue
        except OSError as error:
            faults.append(UnreadableRecord(folder, error.strerror or "cannot be read"))
            continue
        faults += [
            UnreadableRecord(path, f"the folder has more than {REGISTERED_MODELS_MAX} records")
            for path in paths[REGISTERED_MODELS_MAX:]
        ]
        for path in paths[:REGISTERED_MODELS_MAX]:
            try:
                model = RegisteredModel(_read_record(path), folder)
            except (LocalError, OSError, ValueError) as error:
                faults.append(UnreadableRecord(path, cause_of(error)))
            else:
                models.setdefault(model.id, model)
    return tuple(sorted(models.values(), key=lambda model: (model.record.manifest.name, model.id))), tuple(faults)


def _read_record(path: Path) -> ModelRecord:
    # Reading a named pipe would block.
    if not path.is_file():
        raise ValueError("is not a file")
    with path.open("rb") as file:
        data = file.read(MODEL_RECORD_MAX_BYTES + 1)
    if len(data) > MODEL_RECORD_MAX_BYTES:
        raise ValueError(f"has more than {MODEL_RECORD_MAX_BYTES} bytes")
    if b'"generated_rate":' in data:  # release 0.1.0 also wrote `"version": 1`
        raise ValueError(NOT_CONVERTED)
    record = msgspec.json.decode(data, type=ModelRecord)
    record = _with_paths(record, locate_file, path.parent)
    check_record(record)
    if path.stem != short_id(model_id(record.manifest)):
        raise ValueError(
            f"describes the model {short_id(model_id(record.manifest))}, which does not match its file name"
        )
    return record


def _with_paths(record: ModelRecord, convert: Callable[[str, Path], str], folder: Path) -> ModelRecord:
    projector = UNSET if record.projector is UNSET else convert(record.projector, folder)
    return msgspec.structs.replace(record, path=convert(record.path, folder), projector=projector)


def locate_file(stored: str, folder: Path) -> str:
    """Return the current absolute path of the file that a record in `folder` names.

    Earlier releases stored absolute paths even inside the home. If the home has moved, the file is found by the end of
    its path. Its digest is checked when it is loaded.
    """
    path = Path(stored)
    if not path.is_absolute():
        return stored and os.path.normpath(folder.resolve() / path)
    if os.path.exists(path) and path.parent.name != FILES:
        return stored
    tails = (Path(*path.parts[first:]) for first in range(1, len(path.parts)))
    return str(next((base / tail for tail in tails for base in _homes(folder) if os.path.isfile(base / tail)), path))


def _stored_path(path: str, folder: Path) -> str:
    """Return the path to store: relative to `folder` if the file is inside the home, so that the home can be moved."""
    inside = path and any(Path(path).is_relative_to(base) for base in _homes(folder))
    return os.path.relpath(path, folder.resolve()) if inside else path


def _homes(folder: Path) -> tuple[Path, ...]:
    """Return the parent of the models' folder and, if that is an identity's folder, the home above it."""
    parent = folder.resolve().parent
    is_identity = os.path.exists(parent / "key.json") or os.path.isdir(parent.parent / FILES)
    return (parent, parent.parent) if is_identity else (parent,)


def check_record(record: ModelRecord) -> None:
    """Raise LocalError if a record's fields are inconsistent with its kind of model."""
    check_manifest(record.manifest)
    kind = record.manifest.kind
    uses_server = kind not in LOCAL_KINDS
    required_fields = {"path": not uses_server and kind != "torch", "server": uses_server, "server_model": uses_server}
    for name, needed in required_fields.items():
        if bool(getattr(record, name)) != needed:
            message = "is missing" if needed else f"does not apply to {kind}"
            raise LocalError(message, field=f"model.{name}", fix="cyxnode models remove, then add it again")
    if record.dimensions and (not uses_server or kind == "ollama"):
        raise LocalError(f"does not apply to {kind}", field="model.dimensions", fix="remove it")
    if record.at_once > 1 and not uses_server:
        raise LocalError(
            f"must be 1 for {kind}, whose concurrency the node sets", field="model.at_once", fix="remove it"
        )
    for name in ("shards", "projector"):
        if getattr(record, name) is not UNSET and not record.path:
            raise LocalError(f"does not apply to {kind}", field=f"model.{name}", fix="remove it")
    for name, path in (("path", record.path), ("projector", record.projector)):
        if path and not Path(path).is_absolute():
            raise LocalError("is not absolute", field=f"model.{name}", fix="give an absolute path")
    if record.shards is not UNSET and not record.path.endswith(f"-00001-of-{record.shards:05}.gguf"):
        problem = f"is not the first of {record.shards} shards"
        raise LocalError(problem, field="model.path", fix="cyxnode models remove, then add it again")


def write_record(folder: Path, record: ModelRecord, *, program: bytes = b"", weights: bytes = b"") -> RegisteredModel:
    """Put a model in the registry, or change its record there. A torch model's blobs are written when they are given.

    A reader sees the old record or the new one, and never one without its blobs. Raises LocalError, field 'home'.
    """
    check_record(record)
    registered = RegisteredModel(record, folder)
    try:
        folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        for path, data in ((registered.program_path, program), (registered.weights_path, weights)):
            if data:
                write_atomically(path, data)
        stored = _with_paths(record, _stored_path, folder)
        write_atomically(folder / f"{registered.short_id}{_RECORD}", msgspec.json.format(msgspec.json.encode(stored)))
    except OSError as error:
        raise LocalError(f"{folder}: {error.strerror}", field="home", fix="choose a writable --home") from None
    return registered


def remove_record(registered: RegisteredModel) -> None:
    """Delete a model's record, and a torch model's graph and weights. Raises LocalError if that fails."""
    model_files = registered.files if registered.record.manifest.kind == "torch" else ()
    model_files += tuple(registered.folder / f"{registered.short_id}{suffix}" for suffix in _MIGRATION_SUFFIXES)
    try:
        for path in (registered.folder / f"{registered.short_id}{_RECORD}", *model_files):
            path.unlink(missing_ok=True)
    except OSError as error:
        raise LocalError(
            f"{registered.folder}: {error.strerror}", field="home", fix="choose a writable --home"
        ) from None


def find_registered(registered: Iterable[RegisteredModel], text: str) -> RegisteredModel:
    """Return the model with this name or id prefix (6 digits or more). Raises LocalError unless exactly one matches."""
    models = tuple(registered)
    id_prefix = text.lower() if len(text) >= 6 else "-"
    matches = [model for model in models if model.record.manifest.name == text or model.id.hex().startswith(id_prefix)]
    if len(matches) == 1:
        return matches[0]
    names = ", ".join(model.record.manifest.name for model in models)
    if matches:
        ids = ", ".join(model.short_id for model in matches)
        raise LocalError(f"{text!r} is ambiguous: it matches {ids}", field="model", fix="give the id")
    fix = f"the registered models are {shortened(names)}" if names else "no models are registered: cyxnode models add"
    raise LocalError(f"{text[:96]!r} is not in the local model registry", field="model", fix=fix)
