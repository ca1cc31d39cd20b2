"""Reads a request to train a model graph, from an HTTP body or a JSON or TOML job file, into a `GraphSpec`."""

from __future__ import annotations

import json
import re
import warnings
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from ...protocol.errors import LocalError
from ..graphs.documents import parse_json, parse_toml, read_text
from ..graphs.reader import FIELD
from ..ipfs.uri import is_ipfs
from ..limits import GRAPH_MAX_BYTES, JOB_DOCUMENT_MAX_BYTES
from .schema import json_schema
from .terms import TERM_SETTINGS
from .train import GraphSpec
from .value_types import Schema

SUFFIXES = (".json", ".toml")
EDITOR_FIELD = "editor"  # The model editor's own state, such as the nodes' positions. Training ignores it.
_TOML_TERMS = {
    "budget_cyx": "budget",
    "device": "required_device",
    "memory_mb": "memory_mb",
    "region": "region",
    "instalment": "instalment",
}
_TOML_KEYS = {
    "model": {"graph"},
    "data": {"source"},
    "job": {*_TOML_TERMS, "work_seconds", "wait_seconds", "unsandboxed_ok"},
    "verification": {"k", "segments", "samples"},
}
_TEXT_SETTINGS = ("target", "inputs", "categorical", "region", "run_name")
_DEVICES = {"any": None, "": None, "cpu": "cpu", "cuda": "cuda", "gpu": "cuda"}


def graph_spec(request: Mapping[str, Any]) -> GraphSpec:
    """Parse a request, whose settings may also stand under `hyperparameters`. Raises LocalError, and reads no file."""
    spec = partial_graph_spec(request)
    spec.check_complete()
    return spec


def partial_graph_spec(request: Mapping[str, Any]) -> GraphSpec:
    """Parse a request that may still lack its graph or its data. Raises LocalError."""
    fields = {name: value for name, value in request.items() if value is not None or name == "clip"}
    if not isinstance(fields.pop(EDITOR_FIELD, {}), Mapping):
        raise LocalError("is not an object", field=EDITOR_FIELD, fix="leave it out")
    if str(fields.pop("job_type", "training")).lower() not in ("training", "train"):
        raise LocalError("is not a job type that a model graph supports", field="job_type", fix='write "training"')
    if (device := str(fields.get("required_device", "")).lower()) not in _DEVICES:
        raise LocalError("is not a device type", field="required_device", fix="cpu, cuda or any")
    fields["required_device"] = _DEVICES[device]
    hyperparameters = fields.pop("hyperparameters", {})
    if isinstance(hyperparameters, Mapping):
        hyperparameters = {
            name: value if name in _TEXT_SETTINGS else _parse_string(value) for name, value in hyperparameters.items()
        }
    return GraphSpec.parse_sections({"": fields, "hyperparameters": hyperparameters})


def graph_request_schema() -> Schema:
    """Return the JSON Schema of the requests that a remote caller may give to `graph_spec`."""
    schema = json_schema(GraphSpec, remote=True)
    schema["properties"] |= {
        "job_type": {"type": "string", "enum": ["training", "train"]},
        "hyperparameters": {"type": "object", "description": "Settings, as at the top level."},
        EDITOR_FIELD: {"type": "object", "description": "The model editor's state, which training ignores."},
        "payment_amount": TERM_SETTINGS["max_cost"].type.schema | {"description": "The same as max_cost."},
        "required_device": schema["properties"]["required_device"] | {"enum": list(_DEVICES)},
    }
    return schema


def read_request(path: Path) -> GraphSpec:
    """Read a request from a JSON or TOML file. Graph and data paths are relative to that file. Raises LocalError."""
    text = read_text(path, "job", JOB_DOCUMENT_MAX_BYTES)
    is_toml = path.suffix.lower() == ".toml"
    fields = parse_toml(text, "job") if is_toml else parse_json(text, "job", JOB_DOCUMENT_MAX_BYTES)
    if not isinstance(fields, dict) or isinstance(fields.get("nodes"), list | dict):
        fix = 'write {"model_definition": GRAPH, "dataset_uri": DATA}; see docs/reference/graph.md'
        raise LocalError("is not a job", field="job", fix=fix)
    if any(isinstance(fields.get(name), str) for name in ("job", "model")):
        raise LocalError("is a settings file, not a job file", field="job", fix=f"give it as --config {path}")
    request = graph_spec(fields_of_tables(fields) if is_toml and FIELD not in fields else fields)
    graph = str(request.model_definition)
    data = str(request.dataset_uri)
    if not graph.lstrip().startswith("{"):
        graph = read_text(path.parent / graph, FIELD, GRAPH_MAX_BYTES)
    is_remote = is_ipfs(data) or data.startswith("hf://")
    if not is_remote and re.match(r"\w+://", data):
        fix = "give hf://datasets/OWNER/NAME, ipfs://CID or a path"
        raise LocalError("has an unsupported URI scheme", field="dataset_uri", fix=fix)
    if not is_remote and data != "digits" and (Path(data).suffix or "/" in data or (path.parent / data).exists()):
        data = str(path.parent / data)
    for name in request.given().keys() & {"output", "tensorboard", "pin"}:
        raise LocalError(
            "is not a setting of a job file", field=name, fix=f"give --{name}, or write it in a --config file"
        )
    return request.updated({FIELD: graph, "dataset_uri": data})


def fields_of_tables(order: dict[str, Any]) -> dict[str, Any]:
    """Convert the TOML layout with [model], [data], [training], [job] and [verification] to a request's fields."""
    if order.pop("kind", None) != "train":
        raise LocalError('is missing, or is not "train"', field="kind", fix='write kind = "train"')
    for table, values in order.items():
        if table not in (*_TOML_KEYS, "training") or not isinstance(values, dict):
            raise LocalError("is not a known table", field=ascii(table[:60])[1:-1], fix="see docs/reference/graph.md")
        for name in sorted(values.keys() - _TOML_KEYS.get(table, values.keys())):
            fix = f"one of {', '.join(sorted(_TOML_KEYS[table]))}"
            raise LocalError("is not known", field=f"{table}.{ascii(name[:60])[1:-1]}", fix=fix)
    for table, name in (("model", "graph"), ("data", "source")):
        if not isinstance(order.get(table, {}).get(name), str):
            raise LocalError("is missing", field=f"{table}.{name}", fix=f'write {name} = "…" under [{table}]')
    job = order.get("job", {})
    unused = [f"job.{name}" for name in job if name not in _TOML_TERMS]
    unused += [f"verification.{name}" for name in order.get("verification", {})]
    if unused:
        message = f"ignored, because the network sets jurors, deadlines and sandboxes: {', '.join(unused)}"
        warnings.warn_explicit(message, UserWarning, "cyxnode", 0)
    terms = {_TOML_TERMS[name]: value for name, value in job.items() if name in _TOML_TERMS}
    if "budget" in terms:  # In this layout, the budget covers the jurors' fees too.
        terms["max_cost"] = terms["budget"]
    if type(terms.get("region")) in (int, float):
        terms["region"] = str(terms["region"])
    sources = {FIELD: order["model"]["graph"], "dataset_uri": order["data"]["source"]}
    return {**sources, "hyperparameters": {"loss": "cross_entropy"} | order.get("training", {}), **terms}


def _parse_string(value: Any) -> Any:
    """Parse a string as JSON if possible, since clients with string-only maps send "0.001" and "true"."""
    if isinstance(value, str):
        with suppress(ValueError, RecursionError):
            return json.loads(value)
    return value
