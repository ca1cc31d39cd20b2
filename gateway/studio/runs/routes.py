"""The endpoints under `/v1/studio/runs` and `/v1/studio/exports`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from io import StringIO
from typing import Annotated, Any

import msgspec
import trio
from starlette.requests import Request
from starlette.responses import FileResponse, Response, StreamingResponse

from ....client.limits import JOBS_LISTED_MAX
from ....client.record.curve_reader import LOSSES, CurveReader
from ....client.record.entries import Curve, RunEvent
from ....client.record.views import journal_curves, write_csv
from ....protocol.bounded_dict import BoundedDict
from ....protocol.errors import CyxError, LocalError
from ....protocol.units import JobId
from ....scheduler.buyer.log.job_log import read_submissions
from ....scheduler.wire.supervision import supervised
from ...auth.owner import is_owner
from ...dialects.fields import Body
from ...dialects.reply import json_response
from ...refusals import Refused
from ...runs.runner import Runner
from ...runs.serving import query_number
from .catalogue import Catalogue, Training
from .claims import NodeNames
from .drafts import draft_of
from .exports import WEIGHT_TYPES, Exporter, ExportFields, tar_chunks
from .outputs import find_output
from .views import file_stem, run_detail, run_row, summaries_of

RUNS_SHOWN = 50
_BINARY = "application/octet-stream"
_CLOCK_METRICS = ("epoch", "total_time_ms")  # They only count upwards, so they get no chart.


class RunDraftFields(msgspec.Struct, kw_only=True):
    """Chooses between duplicating a run and continuing it, from its result or from the checkpoint of `step`."""

    continues: bool = False
    step: Annotated[int, msgspec.Meta(ge=1)] | None = None


_DRAFT = Body(RunDraftFields)
_EXPORT = Body(ExportFields)


class RunsScreen:
    """The state that these endpoints share."""

    def __init__(self, runner: Runner) -> None:
        self.runner = runner
        self.session = runner.orders.session
        self.fetch_errors = BoundedDict[str, str](JOBS_LISTED_MAX)  # by training
        # SQLite releases the GIL for each row, so concurrent readers of long curves would slow each other down.
        self.curve_limiter = trio.CapacityLimiter(1)
        self._exporter = Exporter(self.session.folder / "exports", self.session.nursery)

    def resume_exports(self) -> None:
        self._exporter.resume()

    def catalogue(self, request: Request) -> Catalogue:
        return Catalogue(self.session, self.runner.runs_of(request.scope["key"]), is_owner(request.scope))

    def find(self, request: Request) -> Training:
        return self.catalogue(request).find(request.path_params["name"])

    def exporter(self, request: Request, *, is_download: bool = False) -> Exporter:
        """Return the exporter to the owner. A download link presents no key, but needs an export's random id."""
        if not (request.scope["key"].sees_all if is_download else is_owner(request.scope)):
            message = "may not export, because that uses the owner's disk and Hugging Face token"
            raise Refused(403, message, field="api_key", fix="download the adapter, and run cyxnode export on it")
        return self._exporter


async def list_trainings(screen: RunsScreen, request: Request) -> Response:
    """List the key's runs and its other training jobs, newest first."""
    trainings, has_more = screen.catalogue(request).newest(query_number(request, "limit") or RUNS_SHOWN)
    names = NodeNames(screen.session)
    rows = [run_row(training, await summaries_of(training), names) for training in trainings]
    return json_response({"object": "list", "data": rows, "has_more": has_more})


async def show_training(screen: RunsScreen, request: Request) -> Response:
    """Get a training's settings, checkpoints, claims, jobs and events."""
    training = screen.find(request)
    summaries = await summaries_of(training)
    events = []
    try:
        if training.record is not None:
            events = await trio.to_thread.run_sync(partial(training.record.events, metrics=False))
    except LocalError as error:
        events = [RunEvent(at_ms=training.created_at_ms, kind="note", level="warn", detail=str(error))]
    detail = run_detail(training, summaries, events)
    if "follow" in detail["actions"]:
        detail["error"] = screen.fetch_errors.get(training.id, "")
    return json_response(detail)


async def show_training_curves(screen: RunsScreen, request: Request) -> Response:
    """Get a training's `losses`, or its `others` metrics. With the last response's `cursor`, old steps are left out."""
    training = screen.find(request)
    part = request.query_params.get("part", "losses")
    if part not in ("losses", "others"):
        raise LocalError(f"is {part[:32]!r}", field="part", fix="give losses or others")

    def read() -> Response:
        first_step = 0
        cursor = ""
        if training.record is None:
            curves = _thinned_curves(training)
            curves = {name: curve for name, curve in curves.items() if (name in LOSSES) == (part == "losses")}
        else:
            reader = CurveReader(training.record, query_number(request, "node"))
            cursor = reader.cursor() if training.is_active else ""
            first_step = reader.first_unread_step(request.query_params.get("cursor", ""))
            curves = reader.losses(first_step) if part == "losses" else reader.others(first_step)
        points = {name: curve._asdict() for name, curve in curves.items() if name not in _CLOCK_METRICS}
        state = {"is_active": training.is_active, "is_thinned": training.record is None}
        return json_response({"curves": points, "first_step": first_step, "cursor": cursor, **state})

    return await trio.to_thread.run_sync(read, limiter=screen.curve_limiter)


async def download_metrics(screen: RunsScreen, request: Request) -> Response:
    """Download a training's metrics as CSV, with one row per step."""
    training = screen.find(request)
    node = query_number(request, "node")

    def read() -> str:
        text = StringIO()
        write_csv(_thinned_curves(training) if training.record is None else training.record.curves(node=node), text)
        return text.getvalue()

    content = await trio.to_thread.run_sync(read, limiter=screen.curve_limiter)
    return Response(content, headers=_attachment(f"{file_stem(training)}-metrics.csv"), media_type="text/csv")


async def download_output(screen: RunsScreen, request: Request) -> Response:
    """Download a training's result, or its checkpoint of `step`: an adapter as ZIP, other weights as safetensors."""
    training = screen.find(request)
    step = query_number(request, "step") if "step" in request.query_params else None
    output = find_output(training, step)
    headers = _attachment(file_stem(training, step) + (".zip" if output.chat_model else ".safetensors"))
    if output.chat_model and not output.file_id:
        return Response(await trio.to_thread.run_sync(output.adapter_zip), headers=headers, media_type=_BINARY)
    return FileResponse(output.path, headers=headers, media_type=_BINARY)


async def cancel_training(screen: RunsScreen, request: Request) -> Response:
    """Cancel a training. Completed work is paid."""
    training = screen.find(request)
    if training.stored is not None:
        await screen.runner.cancel(training.stored)
    elif training.has_rounds:
        raise Refused(409, "is a run on several nodes", field="run_id", fix="stop it in the program that started it")
    else:
        await screen.session.cancel(training.job_logs[-1].name)
    return json_response({"id": training.id})


async def follow_training(screen: RunsScreen, request: Request) -> Response:
    """Follow a detached job in the background, and fetch its metrics and result as `cyxnode job result` does."""
    training = screen.find(request)
    if training.stored is not None or training.has_rounds:
        raise Refused(409, "is not a detached job", field="run_id", fix="wait for its result")

    async def fetch() -> None:
        try:
            await screen.session.result(training.job_logs[-1].name)
        except CyxError as error:
            screen.fetch_errors[training.id] = str(error)

    if screen.fetch_errors.get(training.id) != "" or not training.is_active:  # An empty error marks a waiting task.
        screen.fetch_errors[training.id] = ""
        screen.session.nursery.start_soon(supervised, JobId(b""), fetch)
    return json_response({"id": training.id}, status=202)


async def draft_from_training(screen: RunsScreen, request: Request) -> Response:
    """Get the settings of a run that duplicates or continues a training. Nothing is ordered."""
    training = screen.find(request)
    body = await _DRAFT.read(request)
    if body.step is not None and not body.continues:
        raise LocalError("applies only to a continued run", field="step", fix="set continues to true")
    adapter = find_output(training, body.step, is_adapter=True) if body.continues else None
    names = {run.spec.get("run_name", "") for run in training.runs.records.all()}
    if training.runs.key.sees_all:
        names |= {submission.name for _, submission in read_submissions(screen.session.service.party.journal)}
    return json_response(await trio.to_thread.run_sync(draft_of, training, adapter, names))


async def create_export(screen: RunsScreen, request: Request) -> Response:
    """Merge a training's adapter into its base model, as a transformers folder or a GGUF file."""
    exporter = screen.exporter(request)
    training = screen.find(request)
    options = await _EXPORT.read(request)
    adapter = find_output(training, options.step, is_adapter=True)
    export = await exporter.add(training.id, file_stem(training, options.step), adapter, options)
    return json_response(export, status=202)


async def list_exports(screen: RunsScreen, request: Request) -> Response:
    """List a training's exports, and the weight types of each format."""
    exports = screen.exporter(request).records.all()
    run_id = screen.find(request).id
    return json_response({"data": [export for export in exports if export.run == run_id], "weight_types": WEIGHT_TYPES})


async def download_export(screen: RunsScreen, request: Request) -> Response:
    """Download the files of an export as a tar archive."""
    exporter = screen.exporter(request, is_download=True)
    export = exporter.records.get(request.path_params["name"])
    if export.status != "completed" or not (files := exporter.files(export)):
        raise Refused(409, "has no files", field="export_id", fix="wait until it is completed, or export again")
    return StreamingResponse(tar_chunks(files), headers=_attachment(f"{export.name}.tar"), media_type=_BINARY)


async def remove_export(screen: RunsScreen, request: Request) -> Response:
    """Stop an export, and delete its files."""
    exporter = screen.exporter(request)
    export = exporter.records.get(request.path_params["name"])
    await exporter.remove(export)
    return json_response({"id": export.id, "deleted": True})


def _thinned_curves(training: Training) -> dict[str, Curve]:
    return journal_curves(training.job_logs[-1]) if training.job_logs else {}


def _attachment(filename: str) -> dict[str, str]:
    return {"content-disposition": f'attachment; filename="{filename}"'}


_Endpoint = Callable[[RunsScreen, Request], Awaitable[Response]]
TRAINING_ROUTES: dict[tuple[str, str], _Endpoint] = {
    ("GET", "/v1/studio/runs"): list_trainings,
    ("GET", "/v1/studio/runs/{name}"): show_training,
    ("GET", "/v1/studio/runs/{name}/curves"): show_training_curves,
    ("GET", "/v1/studio/runs/{name}/metrics"): download_metrics,
    ("GET", "/v1/studio/runs/{name}/output"): download_output,
    ("POST", "/v1/studio/runs/{name}/cancel"): cancel_training,
    ("POST", "/v1/studio/runs/{name}/follow"): follow_training,
    ("POST", "/v1/studio/runs/{name}/draft"): draft_from_training,
    ("POST", "/v1/studio/runs/{name}/exports"): create_export,
    ("GET", "/v1/studio/runs/{name}/exports"): list_exports,
    ("GET", "/v1/studio/exports/{name}/content"): download_export,
    ("DELETE", "/v1/studio/exports/{name}"): remove_export,
}
TRAINING_BODIES: dict[_Endpoint, Body[Any]] = {draft_from_training: _DRAFT, create_export: _EXPORT}
TRAINING_MEDIA_TYPES: dict[_Endpoint, tuple[str, ...]] = {
    download_metrics: ("text/csv",),
    download_output: (_BINARY,),
    download_export: (_BINARY,),
}
