"""The endpoints under `/v1/studio/runs` and `/v1/studio/exports`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from io import StringIO
from typing import Annotated, Literal
from urllib.parse import quote

import msgspec
import trio
from msgspec import UNSET, Struct, UnsetType
from starlette.requests import Request
from starlette.responses import FileResponse, Response, StreamingResponse

from ....client.limits import JOBS_LISTED_MAX
from ....client.record.curve_reader import LOSSES, CurveReader
from ....client.record.entries import Curve, RunEvent
from ....client.record.views import journal_curves, write_csv
from ....protocol.bounded_dict import BoundedDict
from ....protocol.errors import CyxError, LocalError
from ....protocol.units import JobId
from ....scheduler.wire.supervision import supervised
from ...auth.gate import is_owner
from ...refusals import Refused
from ...routes.body import Body
from ...routes.declaration import BINARY, OwnerOnly, route
from ...routes.query import WholeNumber
from ...routes.responses import Deleted, Listing
from ...runs.catalogue import Catalogue
from ...runs.objects import CurvePoints
from ...runs.runner import Runner
from ...runs.serving import NodeQuery
from ...runs.training import KeyRun, Training
from .claims import NodeNames
from .drafts import draft_of, remaining_steps
from .evaluations import EvaluationFields, Evaluations
from .exports import WEIGHT_TYPES, Export, Exporter, ExportFields, tar_chunks
from .managing import delete_training, rename_training
from .objects import (
    CurvePage,
    EvaluationState,
    RunDetail,
    RunDraft,
    RunId,
    RunRow,
)
from .outputs import find_output
from .views import export_name, file_stem, run_detail, run_row

RUNS_SHOWN = 50


class RunDraftFields(msgspec.Struct, kw_only=True):
    """Chooses between duplicating a run and continuing it, from its result or from the checkpoint of `step`."""

    continues: bool = False
    step: Annotated[int, msgspec.Meta(ge=1)] | None = None


class RunNameFields(Struct, kw_only=True):
    name: str


class RunListQuery(Struct, kw_only=True):
    limit: WholeNumber = RUNS_SHOWN
    sweep: str = ""


class CurveQuery(NodeQuery, kw_only=True):
    part: Literal["losses", "others"] = "losses"
    cursor: str = ""


class OutputQuery(Struct, kw_only=True):
    step: WholeNumber | UnsetType = UNSET


class ExportList(Struct, kw_only=True):
    """A training's exports, and the weight types of each format."""

    data: list[Export]
    weight_types: Mapping[str, Sequence[str]]


_MAY_EXPORT = OwnerOnly(
    "may not export, because that uses the owner's disk and Hugging Face token",
    "download the adapter, and run cyxnode export on it",
)
_MAY_DOWNLOAD = replace(_MAY_EXPORT, needs_header=False)  # A download link needs an export's random id instead.

_DRAFT = Body(RunDraftFields)
_NAME = Body(RunNameFields)
_EVALUATION = Body(EvaluationFields)
_EXPORT = Body(ExportFields)


class RunsScreen:
    """The state that these endpoints share."""

    def __init__(self, runner: Runner, evaluations: Evaluations) -> None:
        self.evaluations = evaluations
        self.runner = runner
        self.session = runner.orders.session
        self.fetch_errors = BoundedDict[str, str](JOBS_LISTED_MAX)  # by training
        # SQLite releases the GIL for each row, so concurrent readers of long curves would slow each other down.
        self.curve_limiter = trio.CapacityLimiter(1)
        self.exporter = Exporter(self.session.folder / "exports", self.session.nursery)

    def catalogue(self, request: Request) -> Catalogue:
        return Catalogue(self.session, self.runner.runs_of(request.scope["key"]), is_owner(request.scope))

    def find(self, request: Request) -> Training:
        return self.catalogue(request).find(request.path_params["name"])


@route("GET", "/v1/studio/runs")
async def list_trainings(screen: RunsScreen, request: Request, query: RunListQuery) -> Listing[RunRow]:
    """List the key's runs and its other training jobs, or those of a `sweep`, newest first. All active ones follow."""
    catalogue = screen.catalogue(request)
    limit = query.limit or RUNS_SHOWN
    selection = catalogue.visible(kind="train", is_deleted=False, sweep=query.sweep or None)
    newest = screen.session.job_index.newest(selection, limit + 1)
    open_entries = screen.session.job_index.newest(replace(selection, is_open=True), JOBS_LISTED_MAX)
    entries = {entry.id: entry for entry in (*newest[:limit], *open_entries)}
    await screen.session.record_summaries(list(entries.values()))  # It asks the workers of detached jobs.
    trainings = enumerate(map(catalogue.training, entries.values()))
    names = NodeNames(screen.session)
    rows = [run_row(training, names) for index, training in trainings if index < limit or training.is_active]
    return Listing(data=rows, has_more=len(newest) > limit)


@route("GET", "/v1/studio/runs/{name}")
async def show_training(screen: RunsScreen, training: Training) -> RunDetail:
    """Get a training's settings, checkpoints, claims, jobs and events."""
    await screen.session.record_summaries([training.entry])
    events = []
    try:
        if training.record is not None:
            events = await trio.to_thread.run_sync(partial(training.record.events, metrics=False))
    except LocalError as error:
        events = [RunEvent(at_ms=training.entry.created_at_ms, kind="note", level="warn", detail=str(error))]
    detail = run_detail(training, events)
    if "follow" in detail.actions:
        detail.error = screen.fetch_errors.get(training.id, "")
    return detail


@route("GET", "/v1/studio/runs/{name}/curves")
async def show_training_curves(screen: RunsScreen, query: CurveQuery, training: Training) -> CurvePage:
    """Get a training's `losses`, or its `others` metrics. With the last response's `cursor`, old steps are left out."""

    def read() -> CurvePage:
        first_step = 0
        cursor = ""
        if training.record is None:
            curves = _thinned_curves(training)
            curves = {name: curve for name, curve in curves.items() if (name in LOSSES) == (query.part == "losses")}
        else:
            reader = CurveReader(training.record, query.node)
            cursor = reader.cursor() if training.is_active else ""
            first_step = reader.first_unread_step(query.cursor)
            curves = reader.losses(first_step) if query.part == "losses" else reader.others(first_step)
        points = {
            name: CurvePoints(steps=curve.steps, values=curve.values)
            for name, curve in curves.items()
            if name != "epoch"  # It only counts upwards, so it gets no chart.
        }
        return CurvePage(
            curves=points,
            first_step=first_step,
            cursor=cursor,
            is_active=training.is_active,
            is_thinned=training.record is None,
        )

    return await trio.to_thread.run_sync(read, limiter=screen.curve_limiter)


@route("GET", "/v1/studio/runs/{name}/metrics", media=("text/csv",))
async def download_metrics(screen: RunsScreen, query: NodeQuery, training: Training) -> Response:
    """Download a training's metrics as CSV, with one row per step."""

    def read() -> str:
        text = StringIO()
        write_csv(
            _thinned_curves(training) if training.record is None else training.record.curves(node=query.node), text
        )
        return text.getvalue()

    content = await trio.to_thread.run_sync(read, limiter=screen.curve_limiter)
    return Response(content, headers=_attachment(f"{file_stem(training)}-metrics.csv"), media_type="text/csv")


@route("GET", "/v1/studio/runs/{name}/output", media=(BINARY,))
async def download_output(query: OutputQuery, training: Training) -> Response:
    """Download a training's result, or its checkpoint of `step`: an adapter as ZIP, other weights as safetensors."""
    step = None if query.step is UNSET else query.step
    output = find_output(training, step)
    headers = _attachment(file_stem(training, step) + (".zip" if output.chat_model else ".safetensors"))
    if output.chat_model and not output.file_id:
        return Response(await trio.to_thread.run_sync(output.adapter_zip), headers=headers, media_type=BINARY)
    return FileResponse(output.path, headers=headers, media_type=BINARY)


@route("POST", "/v1/studio/runs/{name}/cancel", works_offline=False)
async def cancel_training(screen: RunsScreen, training: Training) -> RunId:
    """Cancel a training. Completed work is paid."""
    if isinstance(training, KeyRun):
        await screen.runner.cancel(training)
    elif training.has_rounds or not training.job_logs:
        problem = "is a run on several nodes" if training.has_rounds else "has no job"
        raise Refused(409, problem, field="run_id", fix="stop it in the program that started it")
    else:
        await screen.session.cancel(training.job_logs[-1].name)
    return RunId(id=training.id)


@route("PUT", "/v1/studio/runs/{name}/name", _NAME)
async def change_name(screen: RunsScreen, request: Request) -> RunId:
    """Rename a training, for the commands and the chat too."""
    screen.find(request)  # An unknown run is reported before a faulty body.
    name = (await _NAME.read(request)).name
    training = screen.find(request)  # It may have got a job while the body arrived.
    rename_training(training, name, screen.catalogue(request).used_names())
    return RunId(id=training.id)


@route("DELETE", "/v1/studio/runs/{name}")
async def remove_training(screen: RunsScreen, request: Request) -> Deleted:
    """Delete a training that has ended, with its result, checkpoints, exports and record. Its receipts stay."""
    if screen.runner.remove_if_damaged(screen.catalogue(request), request.path_params["name"]):
        return Deleted(request.path_params["name"])
    training = screen.find(request)
    await screen.evaluations.stop(training)
    await delete_training(training, screen.runner, screen.exporter)
    return Deleted(training.id)


@route("POST", "/v1/studio/runs/{name}/follow", status=202)
async def follow_training(screen: RunsScreen, training: Training) -> RunId:
    """Follow a detached job in the background, and fetch its metrics and result as `cyxnode job result` does."""
    if training.stored is not None or training.has_rounds or not training.job_logs:
        raise Refused(409, "is not a detached job", field="run_id", fix="wait for its result")

    async def fetch() -> None:
        try:
            await screen.session.result(training.job_logs[-1].name)
        except CyxError as error:
            screen.fetch_errors[training.id] = str(error)

    if screen.fetch_errors.get(training.id) != "" or not training.is_active:  # An empty error marks a waiting task.
        screen.fetch_errors[training.id] = ""
        screen.session.nursery.start_soon(supervised, JobId(b""), fetch)
    return RunId(id=training.id)


@route("POST", "/v1/studio/runs/{name}/draft", _DRAFT)
async def draft_from_training(screen: RunsScreen, request: Request, training: Training) -> RunDraft:
    """Get the settings of a run that duplicates or continues a training. Nothing is ordered."""
    body = await _DRAFT.read(request)
    if body.step is not None and not body.continues:
        raise LocalError("applies only to a continued run", field="step", fix="set continues to true")
    adapter = find_output(training, body.step, is_adapter=True) if body.continues else None
    steps_left = remaining_steps(training, body.step)
    names = screen.catalogue(request).used_names()
    return await trio.to_thread.run_sync(draft_of, training, adapter, names, steps_left)


@route("POST", "/v1/studio/runs/{name}/evaluation", _EVALUATION, status=202, works_offline=False)
async def start_evaluation(screen: RunsScreen, request: Request, training: Training) -> RunId:
    """Score a run's adapter and what it started from on its validation prompts, or on `data`. Responses are paid."""
    screen.evaluations.start(training, await _EVALUATION.read(request))
    return RunId(id=training.id)


@route("GET", "/v1/studio/runs/{name}/evaluation")
async def show_evaluation(screen: RunsScreen, training: Training) -> EvaluationState:
    """Get the progress of a training's evaluation, and its last result."""
    return screen.evaluations.state(training)


@route("POST", "/v1/studio/runs/{name}/evaluation/stop")
async def stop_evaluation(screen: RunsScreen, training: Training) -> RunId:
    """Stop a training's evaluation. The responses so far are paid."""
    await screen.evaluations.stop(training)
    return RunId(id=training.id)


@route("POST", "/v1/studio/runs/{name}/exports", _EXPORT, status=202, access=_MAY_EXPORT)
async def create_export(screen: RunsScreen, request: Request, training: Training) -> Export:
    """Merge a training's adapter into its base model, as a transformers folder or a GGUF file."""
    options = await _EXPORT.read(request)
    adapter = find_output(training, options.step, is_adapter=True)
    return await screen.exporter.add(training.id, export_name(training, options.step), adapter, options)


@route("GET", "/v1/studio/runs/{name}/exports", access=_MAY_EXPORT)
async def list_exports(screen: RunsScreen, training: Training) -> ExportList:
    """List a training's exports, and the weight types of each format."""
    exports = screen.exporter.records.all()
    return ExportList(data=[export for export in exports if export.run == training.id], weight_types=WEIGHT_TYPES)


@route("GET", "/v1/studio/exports/{name}/content", media=(BINARY,), access=_MAY_DOWNLOAD)
async def download_export(screen: RunsScreen, request: Request) -> Response:
    """Download the files of an export as a tar archive."""
    export = screen.exporter.records.get(request.path_params["name"])
    if export.status != "completed" or not (files := screen.exporter.files(export)):
        raise Refused(409, "has no files", field="export_id", fix="wait until it is completed, or export again")
    return StreamingResponse(tar_chunks(files), headers=_attachment(f"{export.name}.tar"), media_type=BINARY)


@route("DELETE", "/v1/studio/exports/{name}", access=_MAY_EXPORT)
async def remove_export(screen: RunsScreen, request: Request) -> Deleted:
    """Stop an export, and delete its files."""
    export_id = request.path_params["name"]
    screen.exporter.records.get_for_removal(export_id)
    await screen.exporter.remove(export_id)
    return Deleted(id=export_id)


def _thinned_curves(training: Training) -> dict[str, Curve]:
    return journal_curves(training.job_logs[-1]) if training.job_logs else {}


def _attachment(filename: str) -> dict[str, str]:
    name = f'filename="{filename}"' if filename.isascii() else f"filename*=UTF-8''{quote(filename)}"
    return {"content-disposition": f"attachment; {name}"}
