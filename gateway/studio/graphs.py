"""The model editor's endpoints: its catalogue, live checks, job files, PyTorch code and example data."""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Awaitable, Callable
from contextlib import suppress
from io import BytesIO
from pathlib import PureWindowsPath
from typing import Annotated, Any

import msgspec
import trio
from msgspec.structs import replace
from starlette.requests import Request
from starlette.responses import Response

from ...frontend.graphs.catalogue import describe_operations
from ...frontend.graphs.code import pytorch_code
from ...frontend.graphs.inspection import inspect_graph
from ...frontend.graphs.reader import ID_PATTERN, parse_graph
from ...frontend.graphs.templates import EXAMPLES, TEMPLATES
from ...frontend.limits import JOB_DOCUMENT_MAX_BYTES
from ...frontend.spec.graph_draft import GraphDraft, read_draft, write_draft
from ...protocol.errors import LocalError
from ..dialects.fields import Body
from ..dialects.reply import json_response
from ..files.files import File, Files
from ..refusals import Refused


class GraphFields(msgspec.Struct, kw_only=True):
    """A model graph."""

    model_definition: dict[str, Any]


class GraphFileFields(msgspec.Struct, kw_only=True):
    """The content of each file in Base64, by its name: a graph, a job file, or both."""

    files: Annotated[dict[str, str], msgspec.Meta(min_length=1)]


_GRAPH = Body(GraphFields, max_bytes=JOB_DOCUMENT_MAX_BYTES)
_DRAFT = Body(GraphDraft, max_bytes=JOB_DOCUMENT_MAX_BYTES)
_FILES = Body(GraphFileFields, max_bytes=3 * JOB_DOCUMENT_MAX_BYTES)


async def show_catalogue(_: Files, request: Request) -> Response:
    """Get the operations of a model graph, the templates and the example datasets."""
    examples = [
        {
            "name": name,
            "title": example.title,
            "description": example.description,
            "input": example.input,
            "file_bytes": len(example.generate().encode()) if example.generate else None,
        }
        for name, example in EXAMPLES.items()
    ]
    limits = {"id_pattern": ID_PATTERN.pattern, "file_max_bytes": JOB_DOCUMENT_MAX_BYTES}
    return json_response({"operations": describe_operations(), "templates": TEMPLATES, "examples": examples, **limits})


async def check_graph(_: Files, request: Request) -> Response:
    """Get the shape, parameter count and problems of each node of a graph, which may be unfinished."""
    body = await _GRAPH.read(request)
    return json_response(await trio.to_thread.run_sync(inspect_graph, body.model_definition))


async def export_code(_: Files, request: Request) -> Response:
    """Get a graph as the source code of a PyTorch module."""
    body = await _GRAPH.read(request)
    code = await trio.to_thread.run_sync(lambda: pytorch_code(parse_graph(body.model_definition)))
    return json_response({"code": code})


async def save_graph(files: Files, request: Request) -> Response:
    """Convert the editor's draft to a job file, which expects uploaded data beside it as `data_file`."""
    draft = await _DRAFT.read(request)
    upload = _find_upload(files, str(draft.settings.get("dataset_uri")))
    if upload:
        draft = replace(draft, settings=draft.settings | {"dataset_uri": _file_name(upload)})
    text = await trio.to_thread.run_sync(write_draft, draft, upload.id if upload else "")
    return json_response({"text": text, "data_file": _file_name(upload) if upload else None})


async def open_graph(files: Files, request: Request) -> Response:
    """Convert a graph or a job file to a draft for the editor."""
    body = await _FILES.read(request)
    try:
        contents = {name: b64decode(text, validate=True) for name, text in body.files.items()}
    except ValueError:
        raise LocalError("has content that is not Base64", field="files", fix="encode each file's bytes") from None
    draft, upload_id = await trio.to_thread.run_sync(read_draft, contents)
    upload = _find_upload(files, upload_id)
    if upload and _file_name(upload) == draft.settings.get("dataset_uri"):
        draft = replace(draft, settings=draft.settings | {"dataset_uri": upload.id})
    return json_response(draft)


async def use_example(files: Files, request: Request) -> Response:
    """Get the settings that select an example dataset. A generated one is added to the key's files, once."""
    name = request.path_params["name"]
    if name not in EXAMPLES:
        raise Refused(404, "is not an example dataset", field="name", fix=f"one of {', '.join(EXAMPLES)}")
    example = EXAMPLES[name]
    uri = name
    if example.generate is not None:
        uri = (await trio.to_thread.run_sync(_store_once, files, name, example.generate().encode())).id
    return json_response({"dataset_uri": uri, **example.settings})


def _store_once(files: Files, name: str, content: bytes) -> File:
    for file in files.records.all():
        if file.filename == name and file.bytes == len(content) and files.path(file).read_bytes() == content:
            return file
    return files.add(name, "training", BytesIO(content))


def _find_upload(files: Files, file_id: str) -> File | None:
    with suppress(LocalError):  # It is another kind of source, or a file that this key does not have.
        return files.records.get(file_id)
    return None


def _file_name(file: File) -> str:
    return PureWindowsPath(file.filename).name


GRAPH_ROUTES: dict[tuple[str, str], Callable[[Files, Request], Awaitable[Response]]] = {
    ("GET", "/v1/studio/graphs/catalogue"): show_catalogue,
    ("POST", "/v1/studio/graphs/check"): check_graph,
    ("POST", "/v1/studio/graphs/code"): export_code,
    ("POST", "/v1/studio/graphs/save"): save_graph,
    ("POST", "/v1/studio/graphs/open"): open_graph,
    ("POST", "/v1/studio/graphs/examples/{name}"): use_example,
}
GRAPH_BODIES: dict[Callable[..., Any], Body[Any]] = {
    check_graph: _GRAPH,
    export_code: _GRAPH,
    save_graph: _DRAFT,
    open_graph: _FILES,
}
