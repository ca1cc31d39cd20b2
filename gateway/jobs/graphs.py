"""Training jobs that are submitted as a model graph and a `dataset_uri`.

The URI names one of the key's own uploads, a CID for the operator's IPFS server, or the built-in digits. It never
names a path or a host.
"""

from __future__ import annotations

import re
import tempfile
from dataclasses import dataclass, field
from pathlib import Path

import msgspec
import trio

from ...common.files import link_or_copy
from ...frontend.graphs.reader import parse_graph
from ...frontend.graphs.request import GraphJobRequest
from ...frontend.ipfs.uri import is_ipfs, parse_uri
from ...protocol.errors import ExecutionFailed, LocalError
from ...scheduler.buyer.request import JobRequest
from ..capture import capture
from ..files.files import Files

GRAPH_JOB_TIMEOUT_S = 300.0  # for fetching the dataset and packing the job


@dataclass(frozen=True, slots=True)
class GraphPacker:
    """Packs one request at a time, since each may take gigabytes."""

    _lock: trio.Lock = field(default_factory=trio.Lock)

    async def pack(self, request: GraphJobRequest, files: Files) -> tuple[JobRequest, list[str]]:
        """Capture a graph job, and return its request with notes on how its data was adjusted. Raises LocalError."""
        from ...executor.data import scratch  # loads numpy, which an idle gateway does without

        parse_graph(request.model_definition)
        with tempfile.TemporaryDirectory(
            prefix="cyxnode-graph-", dir=scratch.folder(), ignore_cleanup_errors=True
        ) as name:
            folder = Path(name)
            source = _resolve_dataset(request.dataset_uri, files, folder)
            cause = f"it took more than {GRAPH_JOB_TIMEOUT_S:.0f} s"
            try:
                async with self._lock:
                    with trio.move_on_after(GRAPH_JOB_TIMEOUT_S):
                        job, notes = await capture(msgspec.structs.replace(request, dataset_uri=source), folder)
                        return job, [note.replace(source, request.dataset_uri) for note in notes]
            except LocalError as error:
                error_parts = (error.message, error.field, error.fix)
                message, where, fix = (text.replace(source, request.dataset_uri) for text in error_parts)
                raise LocalError(
                    message, field="dataset_uri" if where == request.dataset_uri else where, fix=fix
                ) from None
            except ExecutionFailed as error:
                cause = str(error)
        fix = "make model or data smaller, or pack the job with `cyxnode submit train JOB --pack FILE`"
        raise LocalError(f"could not be prepared: {cause}", field="model_definition", fix=fix)


def _resolve_dataset(uri: str, files: Files, folder: Path) -> str:
    if is_ipfs(uri):
        try:
            parse_uri(uri)
        except LocalError as error:
            raise LocalError(error.message, field="dataset_uri", fix=error.fix) from None
        return uri
    if uri == "digits":
        return uri
    if not re.fullmatch(r"file-[0-9a-f]+", uri):
        fix = "give ipfs://CID, the id of a file from POST /v1/files, or digits"
        raise LocalError("is not a dataset source that the gateway supports", field="dataset_uri", fix=fix)
    file = files.records.get(uri)
    link = folder / ("data" + "".join(re.findall(r"\.[A-Za-z]{1,10}\Z", file.filename)))
    link_or_copy(files.path(file).absolute(), link)
    return str(link)
