"""Runs fine-tuning jobs: captures each in a subprocess, submits it for training, and stores its adapter.

A restarted gateway resumes the unfinished jobs.
"""

from __future__ import annotations

import dataclasses
import shutil
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import msgspec
import trio
from msgspec.structs import replace

from ...client.local.models import is_model_registered, register_model
from ...client.requester.adapter import CONFIG, AdapterPlan, export_checkpoint
from ...client.requester.finishing import SAVED
from ...client.requester.result import Result
from ...client.requester.session import JobSession
from ...common.files import read_or_map, write_atomically
from ...frontend.finetuning.settings import DPO_LEARNING_RATE, EPOCHS, LEARNING_RATE
from ...protocol.errors import CyxError, ExecutionFailed, LocalError
from ...protocol.order import TrainOrder
from ...protocol.units import JobId
from ...scheduler.buyer.auction.sellers import Sellers
from ...scheduler.buyer.log.phases import stage_label
from ...scheduler.buyer.request import JobUpdate, Measured
from ...scheduler.buyer.terms import terms_of
from ...scheduler.wire.supervision import supervised
from ..auth.keys import Key, Keys
from ..auth.orders import Orders
from ..capture import TuningRequest, capture
from ..files.files import Files
from ..files.record_store import RecordStore
from ..limits import EVENTS_MAX
from ..refusals import Refused
from ..routing.market import Market
from .adapters import (
    final_checkpoints,
    job_named,
    model_name,
    store_adapter,
    store_checkpoint,
    stored_adapter,
    unpack_adapter,
    with_metrics,
)
from .tuning import ENDED, Event, Hyperparameters, Tuning, TuningCheckpoint

OFFER_TIMEOUT_S = 60  # for a local node to offer a newly registered model


@dataclass(slots=True)
class Tuner:
    """Runs the fine-tuning jobs of all keys.

    Only one model is loaded at a time, since it may need most of the memory.
    """

    market: Market
    orders: Orders
    _scopes: dict[str, trio.CancelScope] = field(default_factory=dict)
    _model_lock: trio.Lock = field(default_factory=trio.Lock)

    @property
    def session(self) -> JobSession:
        return self.orders.session

    @property
    def keys(self) -> Keys:
        return self.orders.budgets.keys

    def jobs(self, key: Key) -> RecordStore[Tuning]:
        """Return the key's fine-tuning records."""
        return RecordStore(self.keys.folder_of(key) / "tunings", Tuning, "fine_tuning_job_id")

    def resume(self) -> None:
        """Restart all unfinished jobs."""
        for key in self.keys.owners():
            for job in self.jobs(key).all():
                if job.status not in ENDED:
                    self.begin(key, job)

    def begin(self, key: Key, job: Tuning) -> None:
        """Start running a job in the background."""
        self._scopes[job.id] = trio.CancelScope()
        give_up = partial(self._fail, key, job, ExecutionFailed("internal error in the gateway; see its log"))
        run = partial(supervised, JobId(b""), self._run, key, job, on_defect=give_up)
        self.session.nursery.start_soon(run)

    async def cancel(self, key: Key, job: Tuning) -> Tuning:
        """Cancel a job. Completed work is paid for."""
        if job.status in ENDED:
            return job
        if job.contract is not None:
            await self.session.cancel(job.contract)
        elif job.id in self._scopes:
            self._scopes[job.id].cancel()
        return self._update(key, job, status="cancelled", finished_at=int(time.time()))

    def events(self, key: Key, job: Tuning) -> list[Event]:
        """Return a job's events, newest first."""
        try:
            lines = self._path(key, job, "events").read_bytes().splitlines()
        except OSError:
            return []
        return [msgspec.json.decode(line, type=Event) for line in reversed(lines)]

    def checkpoints(self, key: Key, job: Tuning) -> list[TuningCheckpoint]:
        """Return a job's checkpoints, last step first."""
        try:
            return msgspec.json.decode(self._path(key, job, "checkpoints").read_bytes(), type=list[TuningCheckpoint])
        except FileNotFoundError:
            return []

    def adapter_file(self, key: Key, model: str) -> str:
        """Return the file id of one of the key's fine-tuned models or checkpoints. Raises LocalError if it has none."""
        file_ids = dict[str, str]()
        if (job := job_named(model, self.jobs(key).all())) is not None:
            file_ids = {
                checkpoint.fine_tuned_model_checkpoint: checkpoint.result_file
                for checkpoint in self.checkpoints(key, job)
            }
            file_ids |= {model_name(job): file for file in job.result_files}
        if model not in file_ids:
            fix = "give the fine_tuned_model of a job, or the fine_tuned_model_checkpoint of one of its checkpoints"
            raise Refused(404, f"this key has not fine-tuned {model[:128]!r}", field="model", fix=fix)
        stored_adapter(file_ids[model], Files(self.keys.folder_of(key)))
        return file_ids[model]

    async def _run(self, key: Key, job: Tuning) -> None:
        folder = self._path(key, job, "order")
        try:
            with self._scopes[job.id]:
                if job.contract is None:
                    job = await self._order(key, job, folder)
                await self._follow(key, job, folder)
        except CyxError as error:
            self._fail(key, job, error)
        finally:
            self._scopes.pop(job.id, None)
        if self.jobs(key).get(job.id).status in ENDED:
            shutil.rmtree(folder, ignore_errors=True)

    async def _order(self, key: Key, job: Tuning, folder: Path) -> Tuning:
        self._add_event(key, job, Event(created_at=int(time.time()), message="reading model and files"))
        async with self._model_lock:
            await trio.Path(folder).mkdir(parents=True, exist_ok=True, mode=0o700)
            spec = await trio.to_thread.run_sync(_tuning_request, job, Files(self.keys.folder_of(key)), folder)
            if spec.precision is None:
                terms = dataclasses.replace(terms_of(spec.terms), sellers=Sellers(only=self.market.only))
                spec = replace(spec, gpu_precision=await self.session.gpu_precision(terms))
            try:
                request, notes = await capture(spec, folder)
            except ExecutionFailed as error:
                raise ExecutionFailed(f"the model could not be read: {error}") from None
            for note in notes:
                self._add_event(
                    key, job, Event(created_at=int(time.time()), message=note.replace(f"{folder}/", ""), level="warn")
                )
            request = dataclasses.replace(request, terms=request.terms.updated(spec.terms))
            contract = await self.orders.place(key, request.with_terms(sellers=Sellers(only=self.market.only)))
        assert isinstance(request.order, TrainOrder), "a fine-tuning always packs a training order"
        return self._update(key, job, contract=contract, status="queued", precision=request.order.precision)

    async def _follow(self, key: Key, job: Tuning, folder: Path) -> None:
        assert job.contract is not None
        cursor = 0
        last_share = {
            False: -1.0,
            True: -1.0,
        }  # progress at the last logged event, by whether it had validation metrics
        while True:
            cursor, events = await self.session.events(job.contract, cursor)
            for event in events:
                if isinstance(event, Measured):
                    if not event.batch or event.share - last_share[bool(event.validation)] < 1 / EVENTS_MAX:
                        continue
                    last_share[bool(event.validation)] = event.share
                elif event.name == "started":
                    self._update(key, job, status="running")
                elif event.name == SAVED:
                    await trio.to_thread.run_sync(
                        self._store_new_checkpoints, key, job, folder, self.session.checkpoints(job.contract)
                    )
                self._add_event(key, job, _tuning_event(event))
            if not events:
                break
        result = await self.session.result(job.contract, adapter=_plan(folder))
        if result.weights and not job.result_files:  # they may have been stored before a restart
            self._update(key, job, **await trio.to_thread.run_sync(self._store, key, job, result))
        if self.jobs(key).get(job.id).status == "cancelled":
            return
        if not result.weights:
            raise ExecutionFailed(f"the job produced no result: {result.reason or result.status}")
        if result.status == "failed":
            raise ExecutionFailed(f"the job failed: {result.reason}; result_files has the partial result")
        name = await self._serve(key, job, folder) if key.sees_all else None
        self._update(key, job, status="succeeded", fine_tuned_model=name, finished_at=int(time.time()))

    def _store(self, key: Key, job: Tuning, result: Result) -> dict[str, object]:
        """Add the adapter and its checkpoints to the key's files; returns what that changes in the job's record."""
        if result.errors:
            raise result.errors[0]
        files = Files(self.keys.folder_of(key))
        job = replace(job, result_files=[store_adapter(Path(result.files["adapter"]), job.id, files)])
        checkpoints = final_checkpoints(job, result, self.checkpoints(key, job), files)
        self._put_checkpoints(key, job, checkpoints, result.validation_loss)
        return {"result_files": job.result_files, "best_step": result.best_step}

    def _store_new_checkpoints(self, key: Key, job: Tuning, folder: Path, paid_steps: Mapping[int, Path]) -> None:
        """Add a running job's new checkpoints to the key's files. A failed export is retried at the next checkpoint."""
        checkpoints = self.checkpoints(key, job)
        files = Files(self.keys.folder_of(key))
        for step in sorted(paid_steps.keys() - {checkpoint.step_number for checkpoint in checkpoints}):
            try:
                export_checkpoint(_plan(folder), job.id, folder, step, read_or_map(paid_steps[step]))
                checkpoints.append(store_checkpoint(job, step, folder, files))
                self._put_checkpoints(key, job, checkpoints, {})
            except (OSError, CyxError) as error:
                message = f"the checkpoint of step {step} is not listed yet: {error}"
                return self._add_event(key, job, Event(created_at=int(time.time()), message=message, level="warn"))

    def _put_checkpoints(
        self, key: Key, job: Tuning, checkpoints: list[TuningCheckpoint], losses: Mapping[int, float]
    ) -> None:
        records = list(with_metrics(checkpoints, self.events(key, job), losses))
        write_atomically(self._path(key, job, "checkpoints"), msgspec.json.encode(records))

    async def _serve(self, key: Key, job: Tuning, folder: Path) -> str | None:
        """Register the fine-tuned model for this home's nodes, and return its name once one of them serves it.

        The adapter is already stored, so a failure only adds a warning event and returns None.
        """
        name = model_name(job)
        self._add_event(
            key, job, Event(created_at=int(time.time()), message=f"adding {name} to the local model registry")
        )
        try:
            home = self.session.folder.parent
            if not is_model_registered(home, name):  # it may have been registered before a restart
                async with self._model_lock:
                    await register_model(home, name, folder)
            for _ in range(OFFER_TIMEOUT_S):
                if any(model.name == name for model in await self.market.models()):
                    return name
                await trio.sleep(1)  # nodes poll their registry
            raise ExecutionFailed(f"no local node serves {name} yet: start one with the same --home")
        except CyxError as error:
            self._add_event(key, job, Event(created_at=int(time.time()), message=str(error), level="warn"))
            return None

    def _fail(self, key: Key, job: Tuning, error: CyxError) -> None:
        error_json = {"code": "failed", "message": str(error), "param": getattr(error, "field", None)}
        self._update(key, job, status="failed", error=error_json, finished_at=int(time.time()))
        self._add_event(key, job, Event(created_at=int(time.time()), message=str(error), level="error"))

    def _update(self, key: Key, job: Tuning, **changes: object) -> Tuning:
        job = replace(self.jobs(key).get(job.id), **changes)
        self.jobs(key).put(job)
        return job

    def _add_event(self, key: Key, job: Tuning, event: Event) -> None:
        with self._path(key, job, "events").open("ab") as file:
            file.write(msgspec.json.encode(event) + b"\n")

    def _path(self, key: Key, job: Tuning, kind: str) -> Path:
        return self.jobs(key).folder / f"{job.id}.{kind}"


def _plan(folder: Path) -> str:
    """Return the encoded export plan for the adapter whose configuration the capture wrote to `folder`."""
    return AdapterPlan(msgspec.json.decode((folder / CONFIG).read_bytes()), str(folder)).encode()


def _tuning_event(job_event: JobUpdate) -> Event:
    if not isinstance(job_event, Measured):
        label = stage_label(job_event.name, unverified=job_event.unverified)
        detail = job_event.detail.replace(" units", " steps")
        return Event(created_at=job_event.at_ms // 1_000, message=f"{label}: {detail}" if detail else label)
    data = {f"train_{name}": value for name, value in job_event.batch.items()}
    data |= {f"valid_{name}": value for name, value in job_event.validation.items()}
    message = f"step {job_event.step}: " + ", ".join(f"{name} {value:.4g}" for name, value in data.items())
    return Event(created_at=int(time.time()), message=message, type="metrics", data={"step": job_event.step, **data})


def _tuning_request(job: Tuning, files: Files, folder: Path) -> TuningRequest:
    """Build the input for capturing a job. If it continues from an adapter, unpack that into `folder`."""

    def path(name: str) -> str:
        return str(files.path(files.records.get(name)).absolute())

    model = job.model
    if job.starting_file is not None:
        unpack_adapter(job.starting_file, files, folder / "start")
        model = str(folder.absolute() / "start")
    hyperparameters = job.hyperparameters
    is_dpo = job.method.type == "dpo"
    factor = 1.0 if hyperparameters.learning_rate_multiplier == "auto" else hyperparameters.learning_rate_multiplier
    return TuningRequest(
        model=model,
        train=path(job.training_file),
        validation=None if job.validation_file is None else path(job.validation_file),
        epochs=EPOCHS if hyperparameters.n_epochs == "auto" else hyperparameters.n_epochs,
        batch_size=None if hyperparameters.batch_size == "auto" else hyperparameters.batch_size,
        learning_rate=(DPO_LEARNING_RATE if is_dpo else LEARNING_RATE) * factor,
        seed=job.seed,
        precision=job.precision,
        objective="dpo" if is_dpo else "sft",
        beta=job.method.beta,
        intervals={"eval_steps": job.eval_steps, "save_steps": job.save_steps, "best": job.best},
        terms={"budget": job.budget, "max_cost": job.max_cost} | job.terms,
    )


def validate_hyperparameters(hyperparameters: Hyperparameters) -> Hyperparameters:
    """Return the hyperparameters unchanged. Raises LocalError if one is not positive."""
    for name in ("n_epochs", "batch_size", "learning_rate_multiplier"):
        value = getattr(hyperparameters, name)
        if value != "auto" and value <= 0:
            raise LocalError(f"is {value}", field=f"hyperparameters.{name}", fix="auto, or a number above 0")
    return hyperparameters
