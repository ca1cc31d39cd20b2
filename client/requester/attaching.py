"""Adds a table's preprocessing to a job's weights on the buyer's machine.

That of `auto_preprocess` becomes a tensor. Any other is an `InputRecord`, and becomes metadata, so that the file still
suits a strict `load_state_dict`.

Either has the names of the columns, categories and classes, which no node needs. It waits in the run's record, so that
any later process can attach it. A receipt's hash covers the weights without it.
"""

from __future__ import annotations

import json
from pathlib import Path

from ...common.files import write_atomically
from ...protocol.errors import file_errors
from ...scheduler.buyer.log.job_log import JobLog
from ...scheduler.buyer.request import JobRequest
from ..record.entries import RunLink
from ..record.store import RunRecord

_FILE = "preprocessing.json"
_TENSOR = "cyxnode:preprocessing"
_HEADER_MAX_BYTES = 100_000_000  # the limit of the safetensors format
_UINT8_ENTRY = b'"cyxnode:preprocessing":{"dtype":"U8"'
"""How a header lists an attached tensor. The one that nodes delivered up to release 0.8.0 is float32."""
_INPUT_RECORD = b'{"type":"cyxnode:inputs"'
_METADATA_START = b'{"__metadata__":{"cyxnode:inputs":'
_METADATA_END = b'"}\n,'  # No text in JSON has a line break.


def store_preprocessing(request: JobRequest, identity: Path) -> None:
    """Keep a request's preprocessing, if it has one, in its run's record. Raises LocalError."""
    if request.preprocessing:
        path = _path(request.run, identity)
        with file_errors(path, field="home", fix="free some disk space"):
            path.parent.mkdir(parents=True, exist_ok=True)
            write_atomically(path, request.preprocessing, mode=0o600)


def stored_preprocessing(job_log: JobLog, identity: Path) -> bytes:
    """Return what `store_preprocessing` has kept for a job, which may be nothing. Raises LocalError."""
    if job_log.placed is None or not job_log.placed.run:
        return b""
    path = _path(job_log.placed.run, identity)
    with file_errors(path, field="home", fix="check its owner and mode"):
        return path.read_bytes() if path.exists() else b""


def with_preprocessing(weights: bytes | memoryview, preprocessing: bytes) -> bytes | memoryview:
    """Return a weights file with the preprocessing, if there is one."""
    if not preprocessing:
        return weights
    import numpy as np  # It takes 11 MB, and most jobs have no preprocessing.

    from ...executor.data.tensors import BadTensors, read_tensors, write_tensors

    try:
        tensors = read_tensors(weights)
        if preprocessing.startswith(_INPUT_RECORD):
            return _with_metadata(weights, preprocessing) if tensors else weights
        return write_tensors(tensors | {_TENSOR: np.frombuffer(preprocessing, np.uint8)})
    except BadTensors:  # Unverified work can be any bytes. They are kept as evidence, and fail when they are loaded.
        return weights


def _with_metadata(weights: bytes | memoryview, record: bytes) -> bytes:
    """Insert the record at the start of the header. Spaces keep the tensors aligned."""
    text = json.dumps(record.decode(), ensure_ascii=False).encode().removesuffix(b'"') + _METADATA_END
    start = _METADATA_START + b" " * ((1 - len(_METADATA_START) - len(text)) % 8) + text
    return _with_header_start(weights, 1, start)


def _with_header_start(weights: bytes | memoryview, replaced_bytes: int, start: bytes) -> bytes:
    length = int.from_bytes(weights[:8], "little") - replaced_bytes + len(start)
    return b"".join([length.to_bytes(8, "little"), start, memoryview(weights)[8 + replaced_bytes :]])


def as_delivered(weights: bytes | memoryview) -> bytes | memoryview:
    """Return the bytes that a worker delivered, by undoing `with_preprocessing`. Other files are unchanged."""
    header = bytes(weights[8 : 8 + int.from_bytes(weights[:8], "little")][:_HEADER_MAX_BYTES])
    if header.startswith(_METADATA_START) and _METADATA_END in header:
        return _with_header_start(weights, header.index(_METADATA_END) + len(_METADATA_END), b"{")
    if _UINT8_ENTRY not in header:
        return weights
    from ...executor.data.tensors import BadTensors, read_tensors, write_tensors

    try:
        return write_tensors({name: tensor for name, tensor in read_tensors(weights).items() if name != _TENSOR})
    except BadTensors:  # The caller finds that its hash is wrong.
        return weights


def _path(run: str, identity: Path) -> Path:
    return RunRecord.open(identity, RunLink.decode(run).id).folder / _FILE
