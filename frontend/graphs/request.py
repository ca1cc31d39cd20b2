"""A training job as plain data (model graph, dataset URI and hyperparameters), for job files and the gateway."""

from __future__ import annotations

import re
import warnings
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from ...protocol.causes import shortened
from ...protocol.errors import LocalError
from ..ipfs.uri import is_ipfs
from ..limits import GRAPH_MAX_BYTES, JOB_DOCUMENT_MAX_BYTES
from .documents import parse_json, parse_toml, read_text
from .reader import FIELD

SUFFIXES = (".json", ".toml")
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


class GraphJobRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to train a model graph.

    `payment_amount` limits the job's total cost, and `budget` limits only the workers' prices. Both are in CYX.
    """

    model_definition: dict[str, Any] | str
    dataset_uri: str
    job_type: str = "training"
    hyperparameters: dict[str, Any] = {}
    payment_amount: str | float | None = None
    budget: str | float | None = None
    required_device: str = "any"
    memory_mb: int = 0
    region: str = ""
    instalment: str | None = None


def read_request(path: Path) -> GraphJobRequest:
    """Read a request from a JSON or TOML file. Graph and data paths are relative to that file. Raises LocalError."""
    text = read_text(path, "job", JOB_DOCUMENT_MAX_BYTES)
    is_toml = path.suffix.lower() == ".toml"
    fields = parse_toml(text, "job") if is_toml else parse_json(text, "job", JOB_DOCUMENT_MAX_BYTES)
    if not isinstance(fields, dict) or "nodes" in fields:
        fix = 'write {"model_definition": GRAPH, "dataset_uri": DATA}; see docs/graph.md'
        raise LocalError("is not a job", field="job", fix=fix)
    request = _to_request(_from_tables(fields) if is_toml and FIELD not in fields else fields)
    graph = request.model_definition
    data = request.dataset_uri
    if isinstance(graph, str) and not graph.lstrip().startswith("{"):
        graph = read_text(path.parent / graph, FIELD, GRAPH_MAX_BYTES)
    if not is_ipfs(data) and re.match(r"\w+://", data):
        raise LocalError("has an unsupported URI scheme", field="dataset_uri", fix="give ipfs://CID or a path")
    if not is_ipfs(data) and data != "digits" and (Path(data).suffix or "/" in data or (path.parent / data).exists()):
        data = str(path.parent / data)
    return msgspec.structs.replace(request, model_definition=graph, dataset_uri=data)


def _to_request(fields: Mapping[str, Any]) -> GraphJobRequest:
    field_names = GraphJobRequest.__struct_fields__
    for name in fields:
        if name not in field_names:
            raise LocalError("is not known", field=ascii(name[:60])[1:-1], fix=f"one of {', '.join(field_names)}")
    for name in (FIELD, "dataset_uri"):
        if not fields.get(name):
            raise LocalError("is missing", field=name, fix="add it; see docs/graph.md")
    try:
        return msgspec.convert({name: value for name, value in fields.items() if value is not None}, GraphJobRequest)
    except msgspec.ValidationError as error:
        message, _, field_path = str(error).partition(" - at `$.")
        raise LocalError(
            shortened(message, 200), field=field_path.rstrip("`") or "job", fix="see docs/graph.md"
        ) from None


def _from_tables(order: dict[str, Any]) -> dict[str, Any]:
    """Convert the TOML layout with [model], [data], [training], [job] and [verification] to a request's fields."""
    if order.pop("kind", None) != "train":
        raise LocalError('is missing, or is not "train"', field="kind", fix='write kind = "train"')
    for table, values in order.items():
        if table not in (*_TOML_KEYS, "training") or not isinstance(values, dict):
            raise LocalError("is not a known table", field=ascii(table[:60])[1:-1], fix="see docs/graph.md")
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
    if type(terms.get("region")) in (int, float):
        terms["region"] = str(terms["region"])
    sources = {FIELD: order["model"]["graph"], "dataset_uri": order["data"]["source"]}
    return {**sources, "hyperparameters": {"loss": "cross_entropy"} | order.get("training", {}), **terms}
