"""Decides which models and data a key may name in a specification, and finds its files on this machine.

An added key names its own uploads and adapters, CIDs, and models on the hub. Every other value of a setting that can
be a path is refused, so a new setting of that kind is safe by default.
"""

from __future__ import annotations

import json
import os
import re
from pathlib import Path
from threading import Lock

from ...common.files import link_or_copy
from ...prepare.graphs.reader import parse_graph
from ...prepare.ipfs.uri import is_ipfs, parse_uri
from ...prepare.readers.data_file import EXCEL_SUFFIXES, JSON_SUFFIXES, data_suffix, split_options
from ...prepare.readers.file_options import parse_options
from ...prepare.spec import FinetuneSpec, GraphSpec, JobSpec
from ...protocol.errors import LocalError
from ...protocol.hub import REPOSITORY_PATTERN
from ..files.files import File, Files
from ..refusals import Refused
from .adapters import PREFIX, find_adapter, unpack_adapter
from .stored import KeyRuns

MODEL_SETTINGS = ("model", "adapter")
DATA_SETTINGS = ("data", "validation", "dataset_uri")
_FILE_ID = re.compile(r"file-[0-9a-f]+")
_REVISION = re.compile(r"\w[\w.+-]*(/\w[\w.+-]*)*")
_JSON_START = re.compile(r'(\s*(```|#|//).*\n)*\s*(\[\s*)?\{\s*"')  # Comments do not make records a plain text.
_JSON_LINE = re.compile(r'^([\[{]|"([^"\\\n]|\\.)*"\r?$)', re.MULTILINE)  # Bad lines above it may be skipped.
_SNIFFED_BYTES = 32_768
_LINK_LOCK = Lock()  # A preview and a capture may link the same upload concurrently.


def check_spec(spec: JobSpec, runs: KeyRuns) -> dict[str, File]:
    """Raise LocalError unless the key may order `spec`. Returns the key's files that it names, by setting."""
    spec.check_complete()
    return check_sources(spec, runs)


def check_sources(spec: JobSpec, runs: KeyRuns) -> dict[str, File]:
    """Check a spec as `check_spec` does, but allow required settings to be missing."""
    if isinstance(spec, GraphSpec) and spec.model_definition:
        parse_graph(spec.value("model_definition"))
    files = {}
    for name, value in spec.given().items():
        setting = spec.settings()[name]
        if setting.is_local and value not in (False, [], ["none"]):
            fix = "leave it out, and download the run's result and curves"
            raise LocalError("would act on the gateway's machine", field=name, fix=fix)
        if setting.is_path and isinstance(value, str) and (file := _check_source(name, value, runs)) is not None:
            files[name] = file
    if isinstance(spec, FinetuneSpec):
        if spec.revision and not _REVISION.fullmatch(spec.revision):
            raise LocalError("is not a revision", field="revision", fix="give a branch, a tag or a commit")
        if "data" in files and not (spec.validation or spec.hold_out):
            for name in filter(spec.value, ("eval_steps", "best", "patience")):
                raise LocalError("needs a validation set", field=name, fix="give a validation file or fraction")
    return files


def with_local_paths(spec: JobSpec, runs: KeyRuns) -> JobSpec:
    """Check a spec, and return it with paths in place of the key's files. This blocks, and raises LocalError."""
    settings = spec.given()
    for name, file in check_sources(spec, runs).items():
        if name in MODEL_SETTINGS:
            settings[name] = unpack_adapter(file, runs.files, name)
        else:
            settings[name] = f"{_link_data(file, runs.files, spec)}{split_options(settings[name])[1]}"
    return type(spec)(**settings)


def _check_source(name: str, value: str, runs: KeyRuns) -> File | None:
    if name in MODEL_SETTINGS and (value.startswith(PREFIX) or _FILE_ID.fullmatch(value)):
        return find_adapter(runs, value, name)
    if name in DATA_SETTINGS:
        return _check_data(name, value, runs)
    if runs.key.sees_all:
        return None
    if name != "model":
        raise LocalError("is a local path", field=name, fix="give the ft: name or result file of one of your runs")
    # An existing path would take precedence over a name on the hub.
    if not re.match(REPOSITORY_PATTERN, value) or value.endswith(".gguf") or os.path.lexists(value):
        raise LocalError("is a local path", field=name, fix="give a Hugging Face model, as owner/name")
    return None


def _check_data(name: str, value: str, runs: KeyRuns) -> File | None:
    file_id, query = split_options(value)
    try:
        if _FILE_ID.fullmatch(file_id):
            file = runs.files.records.get(file_id)
            if data_suffix(file.filename) not in EXCEL_SUFFIXES and parse_options(query[1:], name).sheet is not None:
                raise LocalError("is not an Excel file, so it has no sheets", fix="give the file's id alone")
            return file
        if is_ipfs(value):
            parse_uri(value)
            return None
    except LocalError as error:
        raise Refused(getattr(error, "status", 400), error.message, field=name, fix=error.fix) from None
    if (name, value) == ("dataset_uri", "digits") or (runs.key.sees_all and value.startswith("hf://datasets/")):
        return None
    sources = "the id of a file from POST /v1/files, ipfs://CID, or with the owner's key hf://datasets/OWNER/NAME"
    fix = f"give a fraction such as 0.1, {sources}" if name == "validation" else f"give {sources}"
    raise LocalError("is not a dataset source that the gateway supports", field=name, fix=fix)


def upload_suffix(file: File, files: Files, spec: JobSpec) -> str:
    """Return the suffix that tells the readers an upload's format."""
    suffix = data_suffix(file.filename)
    if isinstance(spec, GraphSpec):
        suffix = suffix or "".join(re.findall(r"\.[A-Za-z]{1,10}\Z", file.filename))
    elif not suffix and _holds_table(files.path(file)):
        suffix = ".csv"
    elif not suffix or (suffix not in JSON_SUFFIXES and _JSON_START.match(_first_text(files.path(file)))):
        suffix = ".jsonl"  # OpenAI's API takes JSON lines under any name.
    return suffix


def _link_data(file: File, files: Files, spec: JobSpec) -> Path:
    link = files.readable_path(file, upload_suffix(file, files, spec))
    with _LINK_LOCK:
        if not link.exists():
            link.parent.mkdir(exist_ok=True)
            link.unlink(missing_ok=True)  # A symbolic link breaks when the home is moved.
            link_or_copy(files.path(file), link)
    return link


def _holds_table(path: Path) -> bool:
    from ...prepare.readers.layout.prose import holds_table  # It imports NumPy, which only training needs.

    text = _first_text(path)
    return "\0" not in text and not _JSON_LINE.search(text) and holds_table(text.splitlines(keepends=True))


def _first_text(path: Path) -> str:
    with path.open("rb") as file:
        head = file.read(_SNIFFED_BYTES)
    return head.decode(json.detect_encoding(head), "replace")
