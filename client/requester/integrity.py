"""Finds result files that were truncated or changed after they were saved, so that they can be fetched again."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from ...common.files import read_or_map, set_aside
from ...protocol.envelope.cid import cid_of
from ...protocol.errors import file_errors
from .attaching import as_delivered
from .saved_checkpoints import read_index
from .script_results import read_stored_result

DAMAGED_SUFFIX = ".damaged"
_LENGTH_BYTES = 8
_HEADER_MAX_BYTES = 100_000_000  # the limit of the safetensors format


def set_aside_damaged(files: Mapping[str, str]) -> list[str]:
    """Rename a job's damaged files, and return a description of each problem. Nothing is deleted."""
    receipt = json_object(Path(files["receipt"])) if "receipt" in files else None
    result = (receipt or {}).get("result")
    notes = []
    for kind, name in files.items():
        path = Path(name)
        with file_errors(path, field="output", fix="check owner and mode"):
            if kind in ("receipt", "answers"):
                problem = "" if json_object(path) is not None else "is not complete JSON"
            elif kind in ("folder", "log", "environment"):  # The user may edit a script's files.
                problem = ""
            elif kind == "manifest":
                problem = "" if read_stored_result(path) is not None else "is not a script's result"
            else:
                best = read_index(path.parent, path.name.partition(".")[0]).best
                problem = _tensors_problem(path, best or (result if isinstance(result, dict) else {}))
            if problem:
                new_path = set_aside(path, DAMAGED_SUFFIX)
                notes.append(f"{path} {problem}; it was renamed to {new_path.name}")
    return notes


def json_object(path: Path) -> dict[str, Any] | None:
    """Return the JSON object in a file, or None if the file holds none."""
    try:
        value = json.loads(path.read_bytes())
    except (OSError, ValueError, RecursionError):
        return None
    return value if isinstance(value, dict) else None


def _tensors_problem(path: Path, result: Mapping[str, Any]) -> str:
    """Describe the damage to a safetensors file, or return "" if it is intact.

    The file is checked against the size and hash in the receipt, or without one against the size in its own header.
    """
    size = path.stat().st_size
    expected = result.get("bytes")
    if not isinstance(expected, int):
        return "is truncated" if size != _size_by_header(path) else ""
    delivered = as_delivered(read_or_map(path))
    if len(delivered) != expected:
        return f"has {len(delivered)} bytes instead of {expected}"
    return "" if f"ipfs://{cid_of(delivered)}" == result.get("uri") else "does not match its receipt's hash"


def _size_by_header(path: Path) -> int | None:
    with path.open("rb") as file:
        length = int.from_bytes(file.read(_LENGTH_BYTES), "little")
        try:
            header = json.loads(file.read(min(length, _HEADER_MAX_BYTES)))
            ends = [int(entry["data_offsets"][1]) for name, entry in header.items() if name != "__metadata__"]
        except (ValueError, TypeError, LookupError, AttributeError, RecursionError):
            return None
    return _LENGTH_BYTES + length + max(ends, default=0)
