"""The endpoints that describe a graph's data, and that try and export a trained graph.

Uploads are untrusted, so a capture process reads them, within the limits of a graph job.
"""

from __future__ import annotations

from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Literal

import msgspec
import trio
from msgspec import UNSET, Struct, UnsetType, to_builtins
from starlette.requests import Request

from ...common.files import read_or_map
from ...prepare.editor.reports import GraphData, ModelTrial
from ...prepare.graphs.code import pytorch_code
from ...prepare.graphs.reader import parse_graph
from ...prepare.limits import JOB_DOCUMENT_MAX_BYTES
from ...prepare.spec import GraphSpec
from ...protocol.errors import LocalError
from ..capture.process import CaptureProcess
from ..files.files import Files
from ..limits import PREVIEW_PROCESSES_MAX
from ..routes.body import Body
from ..routes.declaration import route
from ..runs.sources import with_local_paths
from ..runs.stored import KeyRuns
from ..runs.training import Training
from .runs.outputs import find_output
from .wording import without_flags


class GraphDataFields(Struct, kw_only=True):
    """The settings of a graph job, of which only `dataset_uri` is required."""

    settings: dict[str, Any]


class FileKind(Struct, kw_only=True):
    """Texts suit a fine-tuning, while images and values, which are numbers and categories, suit a graph."""

    kind: Literal["texts", "values", "images", "unclear"]


class TrialFields(Struct, kw_only=True):
    """Either a table's row, or the id of an uploaded image or dataset."""

    row: dict[str, str | float | bool | None] | None = None
    file: str | None = None


class TrainedDate(Struct, kw_only=True):
    """How a column of dates is read: "ymd", "dmy", "mdy", or "time" for times without a date."""

    order: str


class TrainedNumber(Struct, kw_only=True):
    """How the training file wrote a column's numbers."""

    decimal_mark: str
    units: tuple[str, ...]


class TrainedColumn(Struct, kw_only=True):
    """A column's categories, or else the mean and the standard deviation of its training rows, for dates in days."""

    name: str
    categories: tuple[str, ...]
    mean: float
    scale: float
    number: TrainedNumber | UnsetType = UNSET
    date: TrainedDate | UnsetType = UNSET


class TrainedPreprocessing(Struct, kw_only=True):
    target: TrainedColumn
    columns: tuple[TrainedColumn, ...]
    image_shape: tuple[int, ...] | None


class TrainedGraph(Struct, kw_only=True):
    """What a trained graph takes and predicts, and the PyTorch code that uses its weights."""

    preprocessing: TrainedPreprocessing
    code: str


_DATA = Body(GraphDataFields, max_bytes=JOB_DOCUMENT_MAX_BYTES)
_TRIAL = Body(TrialFields, max_bytes=JOB_DOCUMENT_MAX_BYTES)


class GraphProcesses:
    """Starts one process for each call, and limits how many run concurrently."""

    def __init__(self) -> None:
        self._limiter = trio.CapacityLimiter(PREVIEW_PROCESSES_MAX)

    async def call(self, request: Request, runs: KeyRuns, method: str, spec: GraphSpec, *arguments: object) -> Any:
        """Call a method of `ModelService` with a spec whose sources the key may read. Raises LocalError."""
        try:
            local_spec = await trio.to_thread.run_sync(with_local_paths, spec, runs)
            async with self._limiter:
                if await request.is_disconnected():  # The page drops its request with each further edit.
                    raise LocalError("was cancelled", field="request", fix="send it again")
                with TemporaryDirectory(prefix="cyxnode-graph-", ignore_cleanup_errors=True) as folder:
                    process = CaptureProcess(Path(folder, "process"), lambda note: None)
                    return await process.call_once(method, local_spec, *arguments)
        except LocalError as error:
            raise runs.public_error(error, spec.given()) from None


@route("POST", "/v1/studio/graphs/data", _DATA)
async def describe_graph_data(runs: KeyRuns, processes: GraphProcesses, request: Request) -> GraphData:
    """Get a dataset's first rows, the roles of its columns, and the shapes that it has with `auto_preprocess`."""
    spec = GraphSpec.parse((await _DATA.read(request)).settings)
    spec.check_complete(["model_definition"])
    report: GraphData = await processes.call(request, runs, "describe_data", spec)
    report.problem = without_flags(runs.without_paths(report.problem))
    for notes in (report.notes, report.preparation_notes, report.warnings):
        notes[:] = _for_page(notes, runs)
    return report


@route("GET", "/v1/studio/files/{name}/kind")
async def show_file_kind(runs: KeyRuns, files: Files, processes: GraphProcesses, request: Request) -> FileKind:
    """Get whether an upload's first rows hold texts for a fine-tuning, or values or images for a graph."""
    spec = GraphSpec.parse({"dataset_uri": files.records.get(request.path_params["name"]).id})
    return FileKind(kind=await processes.call(request, runs, "read_kind", spec))


@route("GET", "/v1/studio/graphs/trained/{name}")
async def show_trained_graph(training: Training) -> TrainedGraph:
    """Get the columns, classes and PyTorch code of a run that has trained a graph with `auto_preprocess`."""
    definition, _, preprocessing = await _trained_graph(training)
    code = await trio.to_thread.run_sync(lambda: pytorch_code(parse_graph(definition), with_predictor=True))
    return TrainedGraph(preprocessing=preprocessing, code=code)


@route("POST", "/v1/studio/graphs/trained/{name}/predictions", _TRIAL)
async def try_trained_graph(processes: GraphProcesses, request: Request, training: Training) -> ModelTrial:
    """Run such a graph on a row, an image or a file. The gateway's machine computes this, at no cost.

    Every image of a ZIP is predicted, and named by its path. A category that differs from exactly one known category
    only in case or surrounding spaces counts as that one. Other unknown values are ignored and reported.
    """
    body = await _TRIAL.read(request)
    if (body.row is None) == (not body.file):
        raise LocalError("needs either a row or a file", field="body", fix="give exactly one of the two")
    definition, weights, _ = await _trained_graph(training)
    row = {name: "" if cell is None else str(cell) for name, cell in (body.row or {}).items()}
    try:
        spec = GraphSpec.parse({"model_definition": definition, "dataset_uri": body.file or None})
        trial: ModelTrial = await processes.call(request, training.runs, "try_model", spec, weights, row)
    except LocalError as error:
        if error.field != "dataset_uri":
            raise
        raise LocalError(error.message, field="file", fix=without_flags(error.fix)) from None
    for notes in (trial.notes, trial.category_notes):
        notes[:] = _for_page(notes, training.runs)
    return trial


def _for_page(notes: list[str], runs: KeyRuns) -> list[str]:
    return [without_flags(runs.without_paths(note)) for note in notes]


async def _trained_graph(training: Training) -> tuple[str, Path, TrainedPreprocessing]:
    """Return a run's graph, the path of its weights and their preprocessing. Raises LocalError."""
    # An idle gateway does not load NumPy.
    from ...executor.data.tensors import BadTensors, read_saved_tensors
    from ...prepare.datasets.preprocessing import recorded_preprocessing

    definition = training.settings.spec.get("model_definition") if training.settings else None
    if definition:
        path = find_output(training, None).path.absolute()
        try:
            weights = await trio.to_thread.run_sync(lambda: read_saved_tensors(read_or_map(path))[0])
        except (OSError, BadTensors):
            raise LocalError("its result cannot be read", field="run_id", fix="restore the run's files") from None
        if preprocessing := recorded_preprocessing(weights):
            return definition, path, msgspec.convert(to_builtins(preprocessing), TrainedPreprocessing)
    raise LocalError("has not trained a graph with auto_preprocess", field="run_id", fix="train one in the editor")
