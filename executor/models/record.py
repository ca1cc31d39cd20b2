"""What a node keeps of each model that it serves: a folder with one small file a model, its record.

`<short id>.json` is the record, where the short id is the first 16 hex digits of the model's id. The program and the
weights of a torch model lie beside it; a GGUF file stays where it is; of a model server there is the URL. Everything in
the folder is somebody's until it has been checked: what cannot be served is told apart, with the reason, and hides
nothing else.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from ...protocol.causes import cause_of, shortened
from ...protocol.errors import LocalError
from ...protocol.inference import LOCAL_KINDS
from ...protocol.limits.compute import DIMENSIONS_MAX, MODEL_NAME_MAX_CHARS, TOKENS_PER_S_ASSUMED
from ...protocol.limits.conversation import TALKS_MAX
from ...protocol.limits.shared import MICRO
from ...protocol.limits.trade import REFERENCE_MICRO_PER_S
from ...protocol.messages.fields import Amount
from ...protocol.units import MicroCyx
from ..limits import MODEL_RECORD_MAX_BYTES, REGISTERED_MODELS_MAX
from ..text.model import ModelManifest, check_manifest, model_id
from .hub.location import FILES

SHORT_ID_CHARS = 16
NOT_CONVERTED = "is a record of release 0.1.0 (fix: `cyxnode models list` converts it, or says why it cannot)"
_RECORD = ".json"
_PROGRAM = ".program"
_WEIGHTS = ".safetensors"
_OF_FIRST_RELEASE = (".graph", ".json.0.1.0")  # what the migration of a model leaves beside it


class ModelRecord(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One model, its price, and where it is."""

    version: Literal[1] = 1
    manifest: ModelManifest
    price: Amount = 0  # Micro-CYX for 1,000 tokens that are written, or read for a vector; 0: see `price_at`
    path: Annotated[str, Meta(max_length=4_096)] = ""  # gguf: the file; absolute, except on disk
    server: Annotated[str, Meta(max_length=512, pattern=r"^(https?://[^\s]+)?\Z")] = ""  # ollama, server: URL
    server_model: Annotated[str, Meta(max_length=MODEL_NAME_MAX_CHARS)] = ""  # ollama, server: what it is called there
    dimensions: Annotated[int, Meta(ge=0, le=DIMENSIONS_MAX)] = 0
    """server: of the vector that it makes of a text; 0: it answers in words."""
    at_once: Annotated[int, Meta(ge=1, le=TALKS_MAX)] = 1  # ollama, server: conversations that it takes side by side
    tokens_per_s_micro: Annotated[int, Meta(ge=0, le=2**53)] = 0
    """As it was measured when it was put here; 0: it was not."""
    former_prompt_price: Amount | None = None  # that release 0.1.0 charged for 1,000 prompt tokens; now only shown

    def price_at(self, tokens_per_s_micro: int) -> MicroCyx:
        """For 1,000 tokens at a speed. Unless the operator names a price, all conversations together earn as much as
        other work does."""
        pace = (tokens_per_s_micro or TOKENS_PER_S_ASSUMED * MICRO) * self.at_once
        return MicroCyx(self.price or max(1, REFERENCE_MICRO_PER_S * 1_000 * MICRO // pace))


@dataclass(frozen=True, slots=True)
class RegisteredModel:
    """A checked record and the folder that it lies in."""

    record: ModelRecord
    folder: Path

    @property
    def id(self) -> bytes:
        """`model_id` of the manifest."""
        return model_id(self.record.manifest)

    @property
    def short_id(self) -> str:
        """Its beginning, in hex."""
        return short_id(self.id)

    @property
    def program_path(self) -> Path:
        """torch: the program."""
        return self.folder / f"{self.short_id}{_PROGRAM}"

    @property
    def weights_path(self) -> Path:
        """torch: safetensors."""
        return self.folder / f"{self.short_id}{_WEIGHTS}"

    @property
    def files(self) -> tuple[Path, ...]:
        """What must be readable here for the model to be served."""
        if self.record.manifest.kind == "torch":
            return (self.program_path, self.weights_path)
        return (Path(self.record.path),) if self.record.path else ()


@dataclass(frozen=True, slots=True)
class UnreadableRecord:
    """A file of the folder that is no record, and why."""

    path: Path
    reason: str


def short_id(model: bytes) -> str:
    """How a model's id is shown and its files are named."""
    return model.hex()[:SHORT_ID_CHARS]


def read_registry(folders: Iterable[Path]) -> tuple[tuple[RegisteredModel, ...], tuple[UnreadableRecord, ...]]:
    """All records by name, and what is none. Of two records of one model, that of the earlier folder counts."""
    found: dict[bytes, RegisteredModel] = {}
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
            UnreadableRecord(path, f"the folder has more than {REGISTERED_MODELS_MAX}")
            for path in paths[REGISTERED_MODELS_MAX:]
        ]
        for path in paths[:REGISTERED_MODELS_MAX]:
            try:
                one = RegisteredModel(_read_record(path), folder)
            except (LocalError, OSError, ValueError) as error:
                faults.append(UnreadableRecord(path, cause_of(error)))
            else:
                found.setdefault(one.id, one)
    return tuple(sorted(found.values(), key=lambda one: (one.record.manifest.name, one.id))), tuple(faults)


def _read_record(path: Path) -> ModelRecord:
    # a pipe in its place would keep its reader waiting
    if not path.is_file():
        raise ValueError("is not a file")
    with path.open("rb") as file:
        data = file.read(MODEL_RECORD_MAX_BYTES + 1)
    if len(data) > MODEL_RECORD_MAX_BYTES:
        raise ValueError(f"has more than {MODEL_RECORD_MAX_BYTES} bytes")
    if b'"generated_rate":' in data:  # release 0.1.0 also wrote `"version": 1`
        raise ValueError(NOT_CONVERTED)
    record = msgspec.json.decode(data, type=ModelRecord)
    record = msgspec.structs.replace(record, path=locate_file(record.path, path.parent))
    check_record(record)
    if path.stem != short_id(model_id(record.manifest)):
        raise ValueError(
            f"describes the model {short_id(model_id(record.manifest))}, which does not match its file name"
        )
    return record


def locate_file(stored: str, folder: Path) -> str:
    """Where the file that a record in `folder` names is now. Earlier releases stored absolute paths also inside the
    home; if that has moved, the file is found by the end of its path. Its digest is checked when it is loaded."""
    path = Path(stored)
    if not path.is_absolute():
        return stored and os.path.normpath(folder.resolve() / path)
    if os.path.exists(path) and path.parent.name != FILES:
        return stored
    tails = (Path(*path.parts[first:]) for first in range(1, len(path.parts)))
    return str(next((base / tail for tail in tails for base in _homes(folder) if os.path.isfile(base / tail)), path))


def _stored_path(path: str, folder: Path) -> str:
    """Relative to the record's folder if the file is inside the home, so that both can be moved."""
    inside = path and any(Path(path).is_relative_to(base) for base in _homes(folder))
    return os.path.relpath(path, folder.resolve()) if inside else path


def _homes(folder: Path) -> tuple[Path, ...]:
    """The folder above that of the models and, if that is an identity's, the home above it."""
    above = folder.resolve().parent
    of_identity = os.path.exists(above / "key.json") or os.path.isdir(above.parent / FILES)
    return (above, above.parent) if of_identity else (above,)


def check_record(record: ModelRecord) -> None:
    """Refuse a record whose parts do not fit its kind. Raises LocalError with field 'model.…'."""
    check_manifest(record.manifest)
    kind = record.manifest.kind
    served = kind not in LOCAL_KINDS
    wanted = {"path": not served and kind != "torch", "server": served, "server_model": served}
    for name, needed in wanted.items():
        if bool(getattr(record, name)) != needed:
            what = "is missing" if needed else f"does not apply to {kind}"
            raise LocalError(what, field=f"model.{name}", fix="cyxnode models remove, then add it again")
    if record.dimensions and (not served or kind == "ollama"):
        raise LocalError(f"does not apply to {kind}", field="model.dimensions", fix="remove it")
    if record.at_once > 1 and not served:
        raise LocalError(
            f"must be 1 for {kind}, which serves one request at a time", field="model.at_once", fix="remove it"
        )
    if record.path and not Path(record.path).is_absolute():
        raise LocalError("is not absolute", field="model.path", fix="give an absolute path")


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
                _replace(path, data)
        stored = msgspec.structs.replace(record, path=_stored_path(record.path, folder))
        _replace(folder / f"{registered.short_id}{_RECORD}", msgspec.json.format(msgspec.json.encode(stored)))
    except OSError as error:
        raise LocalError(f"{folder}: {error.strerror}", field="home", fix="choose a writable --home") from None
    return registered


def _replace(path: Path, data: bytes) -> None:
    draft = path.with_name(f".{path.name}.{os.getpid()}")
    try:
        draft.write_bytes(data)
        draft.replace(path)
    finally:
        draft.unlink(missing_ok=True)


def remove_record(registered: RegisteredModel) -> None:
    """Remove a model's record and, of a torch model, its blobs. Raises LocalError, field 'home'."""
    own = registered.files if registered.record.manifest.kind == "torch" else ()
    own += tuple(registered.folder / f"{registered.short_id}{suffix}" for suffix in _OF_FIRST_RELEASE)
    try:
        for path in (registered.folder / f"{registered.short_id}{_RECORD}", *own):
            path.unlink(missing_ok=True)
    except OSError as error:
        raise LocalError(
            f"{registered.folder}: {error.strerror}", field="home", fix="choose a writable --home"
        ) from None


def find_registered(registered: Iterable[RegisteredModel], text: str) -> RegisteredModel:
    """The one model with this name, or whose id begins so, with at least 6 digits. Raises LocalError, field 'model'."""
    everything = tuple(registered)
    begins = text.lower() if len(text) >= 6 else "-"
    matches = [one for one in everything if one.record.manifest.name == text or one.id.hex().startswith(begins)]
    if len(matches) == 1:
        return matches[0]
    names = ", ".join(one.record.manifest.name for one in everything)
    if matches:
        ids = ", ".join(one.short_id for one in matches)
        raise LocalError(f"{text!r} is ambiguous: it matches {ids}", field="model", fix="give the id")
    there = f"the registered models are {shortened(names)}" if names else "no models are registered: cyxnode models add"
    raise LocalError(f"{text[:96]!r} is not in the local model registry", field="model", fix=there)
