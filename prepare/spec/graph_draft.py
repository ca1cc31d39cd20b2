"""Converts between the model editor's drafts and the job files that `cyxnode submit train` takes."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import PureWindowsPath
from typing import Annotated, Any

import msgspec

from ...protocol.errors import LocalError
from ..graphs.documents import decode_text, parse_json, parse_toml
from ..graphs.inspection import as_draft, inspect_graph
from ..graphs.reader import FIELD
from ..limits import JOB_DOCUMENT_MAX_BYTES
from .graph_request import EDITOR_FIELD, fields_of_tables, partial_graph_spec

_Coordinate = Annotated[int, msgspec.Meta(ge=-(10**7), le=10**7)]


class EditorState(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a job file holds only for the editor: the nodes' positions, and the id of the uploaded data."""

    positions: dict[str, tuple[_Coordinate, _Coordinate]] = {}
    upload: str = ""


class GraphDraft(msgspec.Struct, frozen=True, kw_only=True):
    """A graph that may be unfinished, with its training settings and the position of each node on the canvas."""

    graph: dict[str, Any]
    settings: dict[str, Any] = {}
    positions: dict[str, tuple[_Coordinate, _Coordinate]] = {}


def write_draft(draft: GraphDraft, upload: str = "") -> str:
    """Return the text of a job file. `upload` is the id under which the gateway has the data. Raises LocalError."""
    document = {
        "job_type": "training",
        **partial_graph_spec(draft.settings).given(),
        FIELD: inspect_graph(draft.graph).model_definition,
        EDITOR_FIELD: msgspec.to_builtins(EditorState(positions=draft.positions, upload=upload), order="deterministic"),
    }
    return _format(document) + "\n"


def read_draft(files: Mapping[str, bytes]) -> tuple[GraphDraft, str]:
    """Read a graph, a job file, or a job file and the graph that it names. Raises LocalError.

    Returns the draft and the `upload` that it was written with.
    """
    documents = {name: _parse_file(name, content) for name, content in files.items()}
    name = next((name for name, document in documents.items() if FIELD in document), next(iter(documents)))
    fields = documents.pop(name)
    if FIELD not in fields:
        fields = {FIELD: fields}
    definition = fields.pop(FIELD)
    if isinstance(definition, str) and not definition.lstrip().startswith("{"):
        graph_name = PureWindowsPath(definition).name
        if graph_name not in documents:
            raise LocalError(f"has its graph in {definition!r:.80}", field=name, fix="select both files together")
        definition = documents.pop(graph_name)
    for other_name in documents:
        raise LocalError(f"does not belong to {name}", field=other_name, fix="open one model at a time")
    settings = partial_graph_spec(fields).given()
    try:
        state = msgspec.convert(fields.get(EDITOR_FIELD) or {}, EditorState)
    except msgspec.ValidationError as error:
        raise LocalError(str(error), field=EDITOR_FIELD, fix="remove it; the editor then arranges the nodes") from None
    return GraphDraft(graph=as_draft(definition), settings=settings, positions=state.positions), state.upload


def _parse_file(name: str, content: bytes) -> dict[str, Any]:
    fix = "open a JSON or TOML file as in docs/reference/graph.md"
    if len(content) > JOB_DOCUMENT_MAX_BYTES:
        raise LocalError(f"has more than {JOB_DOCUMENT_MAX_BYTES:,} bytes", field=name, fix=fix)
    try:
        text = decode_text(content)
    except ValueError:
        raise LocalError("is not text in UTF-8", field=name, fix=fix) from None
    if name.lower().endswith(".toml"):
        document = parse_toml(text, name)
        if FIELD not in document:
            document = fields_of_tables(document)
    else:
        document = parse_json(text, name, JOB_DOCUMENT_MAX_BYTES)
    if not isinstance(document, dict) or not document.keys() & {FIELD, "nodes"}:
        raise LocalError("is neither a model graph nor a job with a model_definition", field=name, fix=fix)
    try:
        json.dumps(document, allow_nan=False, ensure_ascii=False).encode()
    except (TypeError, ValueError) as error:
        raise LocalError(f"has a value that a job cannot hold: {error}", field=name, fix=fix) from None
    return document


def _format(value: Any, depth: int = 0) -> str:
    """Return JSON with one line for each setting and each node, which keeps diffs short."""
    indent = "\n" + "  " * depth
    if isinstance(value, dict) and value and depth < 2:
        lines = [f"{indent}  {json.dumps(name)}: {_format(item, depth + 1)}" for name, item in value.items()]
        return "{" + ",".join(lines) + indent + "}"
    if isinstance(value, list) and value and isinstance(value[0], dict):
        return "[" + ",".join(f"{indent}  {json.dumps(item)}" for item in value) + indent + "]"
    return json.dumps(value, ensure_ascii=False)
