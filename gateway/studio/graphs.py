"""The model editor's endpoints: its catalogue, live checks, job files, PyTorch code and example data."""

from __future__ import annotations

from base64 import b64decode
from contextlib import suppress
from pathlib import PureWindowsPath
from typing import Annotated, Any

import msgspec
import trio
from msgspec import UNSET, Struct, UnsetType
from msgspec.structs import replace
from starlette.requests import Request

from ...prepare.graphs.catalogue import GraphOperation, describe_operations
from ...prepare.graphs.code import pytorch_code
from ...prepare.graphs.inspection import GraphReport, inspect_graph
from ...prepare.graphs.reader import ID_PATTERN, parse_graph
from ...prepare.graphs.templates import EXAMPLES, TEMPLATES, Template
from ...prepare.limits import JOB_DOCUMENT_MAX_BYTES
from ...prepare.readers.data_file import split_options
from ...prepare.spec.command import in_home
from ...prepare.spec.graph_draft import GraphDraft, read_draft, write_draft
from ...protocol.errors import LocalError
from ..files.files import File, Files
from ..refusals import Refused
from ..routes.body import Body
from ..routes.declaration import route
from ..runs.stored import KeyRuns


class GraphFields(msgspec.Struct, kw_only=True):
    """A model graph."""

    model_definition: dict[str, Any]


class GraphCodeFields(GraphFields, kw_only=True):
    """A model graph. With `auto_preprocess`, its code also has the class `Predictor`, which takes raw examples."""

    auto_preprocess: bool = False


class GraphFileFields(msgspec.Struct, kw_only=True):
    """The content of each file in Base64, by its name: a graph, a job file, or both."""

    files: Annotated[dict[str, str], msgspec.Meta(min_length=1)]


class GraphExample(Struct, kw_only=True):
    """An example dataset. `file_bytes` is null if it needs no generated file."""

    name: str
    title: str
    description: str
    input: dict[str, Any]
    file_bytes: int | None


class GraphCatalogue(Struct, kw_only=True):
    operations: list[GraphOperation]
    templates: tuple[Template, ...]
    examples: list[GraphExample]
    id_pattern: str
    file_max_bytes: int


class GraphCode(Struct, kw_only=True):
    code: str


class GraphJobFile(Struct, kw_only=True):
    text: str
    data_file: str | None
    command: str  # trains the file, once it is saved as model.json


class ExampleSettings(Struct, kw_only=True):
    dataset_uri: str
    target: str | UnsetType = UNSET


_GRAPH = Body(GraphFields, max_bytes=JOB_DOCUMENT_MAX_BYTES)
_CODE = Body(GraphCodeFields, max_bytes=JOB_DOCUMENT_MAX_BYTES)
_DRAFT = Body(GraphDraft, max_bytes=JOB_DOCUMENT_MAX_BYTES)
_FILES = Body(GraphFileFields, max_bytes=3 * JOB_DOCUMENT_MAX_BYTES)


@route("GET", "/v1/studio/graphs/catalogue")
async def show_catalogue() -> GraphCatalogue:
    """Get the operations of a model graph, the templates and the example datasets."""
    examples = [
        GraphExample(
            name=name,
            title=example.title,
            description=example.description,
            input=example.input,
            file_bytes=len(example.generate().encode()) if example.generate else None,
        )
        for name, example in EXAMPLES.items()
    ]
    return GraphCatalogue(
        operations=describe_operations(),
        templates=TEMPLATES,
        examples=examples,
        id_pattern=ID_PATTERN.pattern,
        file_max_bytes=JOB_DOCUMENT_MAX_BYTES,
    )


@route("POST", "/v1/studio/graphs/check", _GRAPH)
async def check_graph(request: Request) -> GraphReport:
    """Get the shape, parameter count and problems of each node of a graph, which may be unfinished."""
    body = await _GRAPH.read(request)
    return await trio.to_thread.run_sync(inspect_graph, body.model_definition)


@route("POST", "/v1/studio/graphs/code", _CODE)
async def export_code(request: Request) -> GraphCode:
    """Get a graph as the source code of a PyTorch module."""
    body = await _CODE.read(request)
    code = await trio.to_thread.run_sync(
        lambda: pytorch_code(parse_graph(body.model_definition), with_predictor=body.auto_preprocess)
    )
    return GraphCode(code=code)


@route("POST", "/v1/studio/graphs/save", _DRAFT)
async def save_graph(files: Files, runs: KeyRuns, request: Request) -> GraphJobFile:
    """Convert the editor's draft to a job file, which expects uploaded data beside it as `data_file`."""
    draft = await _DRAFT.read(request)
    upload_id, query = split_options(str(draft.settings.get("dataset_uri")))
    upload = _find_upload(files, upload_id)
    if upload:
        draft = replace(draft, settings=draft.settings | {"dataset_uri": _file_name(upload) + query})
    text = await trio.to_thread.run_sync(write_draft, draft, upload.id if upload else "")
    command = in_home("cyxnode submit train model.json", runs.command_home)
    return GraphJobFile(text=text, data_file=_file_name(upload) if upload else None, command=command)


@route("POST", "/v1/studio/graphs/open", _FILES)
async def open_graph(files: Files, request: Request) -> GraphDraft:
    """Convert a graph or a job file to a draft for the editor."""
    body = await _FILES.read(request)
    try:
        contents = {name: b64decode(text, validate=True) for name, text in body.files.items()}
    except ValueError:
        raise LocalError("has content that is not Base64", field="files", fix="encode each file's bytes") from None
    draft, upload_id = await trio.to_thread.run_sync(read_draft, contents)
    upload = _find_upload(files, upload_id)
    file_name, query = split_options(str(draft.settings.get("dataset_uri")))
    if upload and _file_name(upload) == file_name:
        draft = replace(draft, settings=draft.settings | {"dataset_uri": upload.id + query})
    return draft


@route("POST", "/v1/studio/graphs/examples/{name}")
async def use_example(files: Files, request: Request) -> ExampleSettings:
    """Get the settings that select an example dataset. A generated one is added to the key's files, once."""
    name = request.path_params["name"]
    if name not in EXAMPLES:
        raise Refused(404, "is not an example dataset", field="name", fix=f"one of {', '.join(EXAMPLES)}")
    example = EXAMPLES[name]
    uri = name
    if example.generate is not None:
        uri = (await trio.to_thread.run_sync(files.add_once, name, "training", example.generate().encode())).id
    return ExampleSettings(dataset_uri=uri, **example.settings)


def _find_upload(files: Files, file_id: str) -> File | None:
    with suppress(LocalError):  # It is another kind of source, or a file that this key does not have.
        return files.records.get(file_id)
    return None


def _file_name(file: File) -> str:
    return PureWindowsPath(file.filename).name
