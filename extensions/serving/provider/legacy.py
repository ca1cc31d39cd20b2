"""Migrates a model that release 0.1.0 registered. It keeps its id, its name and its price for generated tokens.

The graph of a torch model is captured as a program, in a child process, so that a node does not load torch itself.
The old record is kept beside the new one, which is written last.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterable, Sequence
from hashlib import sha256
from pathlib import Path

import msgspec

from ....common.files import write_atomically
from ....protocol.causes import cause_of, cause_of_exit
from ....protocol.envelope.cid import cid_of
from ....protocol.errors import LocalError
from ....protocol.language_model import ModelManifest, model_id
from ....protocol.stored import FIRST_RELEASE
from ..models.record import (
    NOT_CONVERTED,
    ModelRecord,
    RegisteredModel,
    UnreadableRecord,
    locate_file,
    read_registry,
    short_id,
    write_record,
)

CAPTURE_TIMEOUT_S = 600


class _OldRecord(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    version: int = 1
    manifest: ModelManifest
    prompt_rate: int
    generated_rate: int
    path: str = ""
    server: str = ""
    server_model: str = ""
    tokens_per_s_micro: int = 0


def migrate_models(folders: Iterable[Path]) -> dict[Path, str]:
    """Convert the old records in these registry folders. Returns those that cannot be converted, with the reason."""
    failures = {}
    for path in (fault.path for fault in read_registry(folders)[1] if fault.reason == NOT_CONVERTED):
        try:
            _migrate_record(path, path.read_bytes())
        except (LocalError, OSError, ValueError) as error:
            failures[path] = cause_of(error)
    return failures


def read_migrated(folders: Sequence[Path]) -> tuple[tuple[RegisteredModel, ...], tuple[UnreadableRecord, ...]]:
    """Migrate and read the registry. A record that cannot be migrated is reported as unreadable, with the cause."""
    failures = migrate_models(folders)
    models, faults = read_registry(folders)
    return models, tuple(UnreadableRecord(fault.path, failures.get(fault.path, fault.reason)) for fault in faults)


def _migrate_record(path: Path, data: bytes) -> None:
    """Replace the old record `data` at `path`. Raises ValueError, without any change, if that is impossible."""
    old = msgspec.json.decode(data, type=_OldRecord)
    manifest = msgspec.structs.replace(old.manifest, graph_cid=old.manifest.graph_cid or None)
    program = b""
    if path.stem != short_id(model_id(manifest)):
        raise ValueError(f"is the record of the model {short_id(model_id(manifest))}, and has another file name")
    if manifest.kind == "torch":
        program, problem = _convert_graph(manifest, path.with_suffix(".graph"), path.with_suffix(".safetensors"))
        if problem:
            raise ValueError(f"is a model of release {FIRST_RELEASE} that cannot be converted: {problem}")
        manifest = msgspec.structs.replace(manifest, program_cid=cid_of(program))
    record = ModelRecord(
        manifest=manifest,
        price=max(1, old.generated_rate),  # 0 was free, and now means a price that follows the speed
        former_prompt_price=old.prompt_rate,
        path=locate_file(old.path, path.parent),
        server=old.server,
        server_model=old.server_model,
        tokens_per_s_micro=old.tokens_per_s_micro,
    )
    write_atomically(path.with_name(f"{path.name}.{FIRST_RELEASE}"), data)
    write_record(path.parent, record, program=program)


def _convert_graph(manifest: ModelManifest, graph: Path, weights: Path) -> tuple[bytes, str]:
    """Capture an old model graph. Returns (captured graph, "") on success, and (b"", reason) on failure."""
    if cid_of(graph.read_bytes()) != manifest.graph_cid or sha256(weights.read_bytes()).digest() != manifest.digest:
        return b"", f"{graph.name} or {weights.name} has changed since the model was added"
    command = [sys.executable, "-P", "-m", __name__, str(graph), str(weights)]
    try:
        process = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=CAPTURE_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        return b"", f"capturing it took more than {CAPTURE_TIMEOUT_S} s"
    if process.returncode:
        return b"", cause_of_exit(process.returncode, process.stderr)
    return process.stdout, ""


if __name__ == "__main__":
    from ..export.text_model import capture_graph

    try:
        sys.stdout.buffer.write(capture_graph(Path(sys.argv[1]), Path(sys.argv[2])))
    except LocalError as error:
        sys.exit(str(error))
