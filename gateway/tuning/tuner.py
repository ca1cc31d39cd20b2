"""Leads fine-tunings from their file to their adapter: captured in a process of its own, sold as a training, followed.

A gateway that begins anew takes up those that have not ended.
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
from ...scheduler.buyer.request import Measured, News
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

OFFERED_S = 60  # within which a node must have seen what is new in its model registry


@dataclass(slots=True)
class Tuner:
    """One model is in memory at a time: it may need most of it."""

    market: Market
    orders: Orders
    _scopes: dict[str, trio.CancelScope] = field(default_factory=dict)
    _memory: trio.Lock = field(default_factory=trio.Lock)

    @property
    def session(self) -> JobSession:
        return self.orders.session

    @property
    def keys(self) -> Keys:
        return self.orders.budgets.keys

    def jobs(self, key: Key) -> RecordStore[Tuning]:
        """Of one key."""
        return RecordStore(self.keys.folder_of(key) / "tunings", Tuning, "fine_tuning_job_id")

    def resume(self) -> None:
        """Go on with all that have not ended."""
        for key in self.keys.owners():
            for job in self.jobs(key).all():
                if job.status not in ENDED:
                    self.begin(key, job)

    def begin(self, key: Key, job: Tuning) -> None:
        """Lead it in the background."""
        self._scopes[job.id] = trio.CancelScope()
        give_up = partial(self._fail, key, job, ExecutionFailed("internal error in the gateway; see its log"))
        lead = partial(supervised, JobId(b""), self._lead, key, job, on_defect=give_up)
        self.session.nursery.start_soon(lead)

    async def cancel(self, key: Key, job: Tuning) -> Tuning:
        """Buy no more of it. What is done is paid."""
        if job.status in ENDED:
            return job
        if job.contract is not None:
            await self.session.cancel(job.contract)
        elif job.id in self._scopes:
            self._scopes[job.id].cancel()
        return self._change(key, job, status="cancelled", finished_at=int(time.time()))

    def events(self, key: Key, job: Tuning) -> list[Event]:
        """The newest first."""
        try:
            lines = self._path(key, job, "events").read_bytes().splitlines()
        except OSError:
            return []
        return [msgspec.json.decode(line, type=Event) for line in reversed(lines)]

    def checkpoints(self, key: Key, job: Tuning) -> list[TuningCheckpoint]:
        """The last step first."""
        try:
            return msgspec.json.decode(self._path(key, job, "checkpoints").read_bytes(), type=list[TuningCheckpoint])
        except FileNotFoundError:
            return []

    def adapter_file(self, key: Key, model: str) -> str:
        """The id of the file of one of the key's own fine-tuned models or checkpoints. Raises LocalError."""
        known = dict[str, str]()
        if (job := job_named(model, self.jobs(key).all())) is not None:
            known = {one.fine_tuned_model_checkpoint: one.result_file for one in self.checkpoints(key, job)}
            known |= {model_name(job): file for file in job.result_files}
        if model not in known:
            fix = "give the fine_tuned_model of a job, or the fine_tuned_model_checkpoint of one of its checkpoints"
            raise Refused(404, f"this key has not fine-tuned {model[:128]!r}", field="model", fix=fix)
        stored_adapter(known[model], Files(self.keys.folder_of(key)))
        return known[model]

    async def _lead(self, key: Key, job: Tuning) -> None:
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
        self._tell(key, job, Event(created_at=int(time.time()), message="reading model and files"))
        async with self._memory:
            await trio.Path(folder).mkdir(parents=True, exist_ok=True, mode=0o700)
            wanted = await trio.to_thread.run_sync(_wanted, job, Files(self.keys.folder_of(key)), folder)
            if wanted.precision is None:
                terms = dataclasses.replace(terms_of(wanted.terms), sellers=Sellers(only=self.market.only))
                wanted = replace(wanted, gpu_precision=await self.session.gpu_precision(terms))
            try:
                request, notes = await capture(wanted, folder)
            except ExecutionFailed as error:
                raise ExecutionFailed(f"the model could not be read: {error}") from None
            for note in notes:
                self._tell(
                    key, job, Event(created_at=int(time.time()), message=note.replace(f"{folder}/", ""), level="warn")
                )
            request = dataclasses.replace(request, terms=request.terms.updated(wanted.terms))
            contract = await self.orders.place(key, request.with_terms(sellers=Sellers(only=self.market.only)))
        assert isinstance(request.order, TrainOrder), "that is what a fine-tuning packs"
        return self._change(key, job, contract=contract, status="queued", precision=request.order.precision)

    async def _follow(self, key: Key, job: Tuning, folder: Path) -> None:
        assert job.contract is not None
        heard, news, last = 0, list[News](), {False: -1.0, True: -1.0}  # the share of the last batch and evaluation
        while True:
            heard, news = await self.session.events(job.contract, heard)
            for one in news:
                if isinstance(one, Measured):
                    if not one.batch or one.share - last[bool(one.validation)] < 1 / EVENTS_MAX:
                        continue
                    last[bool(one.validation)] = one.share
                elif one.name == "started":
                    self._change(key, job, status="running")
                elif one.name == SAVED:
                    await trio.to_thread.run_sync(self._list, key, job, folder, self.session.checkpoints(job.contract))
                self._tell(key, job, _event(one))
            if not news:
                break
        result = await self.session.result(job.contract, adapter=_plan(folder))
        if result.weights and not job.result_files:  # a gateway that was restarted may have them
            self._change(key, job, **await trio.to_thread.run_sync(self._store, key, job, result))
        if self.jobs(key).get(job.id).status == "cancelled":
            return
        if not result.weights:
            raise ExecutionFailed(f"the job produced no result: {result.reason or result.status}")
        if result.status == "failed":
            raise ExecutionFailed(f"the job failed: {result.reason}; result_files has the partial result")
        name = await self._serve(key, job, folder) if key.sees_all else None
        self._change(key, job, status="succeeded", fine_tuned_model=name, finished_at=int(time.time()))

    def _store(self, key: Key, job: Tuning, result: Result) -> dict[str, object]:
        """Add the adapter and its checkpoints to the key's files; returns what that changes in the job's record."""
        if result.errors:
            raise result.errors[0]
        files = Files(self.keys.folder_of(key))
        job = replace(job, result_files=[store_adapter(Path(result.files["adapter"]), job.id, files)])
        checkpoints = final_checkpoints(job, result, self.checkpoints(key, job), files)
        self._put_checkpoints(key, job, checkpoints, result.validation_loss)
        return {"result_files": job.result_files, "best_step": result.best_step}

    def _list(self, key: Key, job: Tuning, folder: Path, paid: Mapping[int, Path]) -> None:
        """Add the new checkpoints of a running job to the key's files. What fails is tried again with the next."""
        known = self.checkpoints(key, job)
        files = Files(self.keys.folder_of(key))
        for step in sorted(paid.keys() - {one.step_number for one in known}):
            try:
                export_checkpoint(_plan(folder), job.id, folder, step, read_or_map(paid[step]))
                known.append(store_checkpoint(job, step, folder, files))
                self._put_checkpoints(key, job, known, {})
            except (OSError, CyxError) as error:
                message = f"the checkpoint of step {step} is not listed yet: {error}"
                return self._tell(key, job, Event(created_at=int(time.time()), message=message, level="warn"))

    def _put_checkpoints(
        self, key: Key, job: Tuning, each: list[TuningCheckpoint], losses: Mapping[int, float]
    ) -> None:
        listed = list(with_metrics(each, self.events(key, job), losses))
        write_atomically(self._path(key, job, "checkpoints"), msgspec.json.encode(listed))

    async def _serve(self, key: Key, job: Tuning, folder: Path) -> str | None:
        """Have the nodes of this home sell the model with its adapter; None where none does. The adapter is kept in any
        case, so what goes wrong here is only told."""
        name = model_name(job)
        self._tell(key, job, Event(created_at=int(time.time()), message=f"adding {name} to the local model registry"))
        try:
            home = self.session.folder.parent
            if not is_model_registered(home, name):  # a gateway that began anew may find it there
                async with self._memory:
                    await register_model(home, name, folder)
            for _ in range(OFFERED_S):
                if any(one.name == name for one in await self.market.models()):
                    return name
                await trio.sleep(1)  # nodes look at their registry once in a while
            raise ExecutionFailed(f"no local node serves {name} yet: start one with the same --home")
        except CyxError as error:
            self._tell(key, job, Event(created_at=int(time.time()), message=str(error), level="warn"))
            return None

    def _fail(self, key: Key, job: Tuning, error: CyxError) -> None:
        told = {"code": "failed", "message": str(error), "param": getattr(error, "field", None)}
        self._change(key, job, status="failed", error=told, finished_at=int(time.time()))
        self._tell(key, job, Event(created_at=int(time.time()), message=str(error), level="error"))

    def _change(self, key: Key, job: Tuning, **changes: object) -> Tuning:
        job = replace(self.jobs(key).get(job.id), **changes)
        self.jobs(key).put(job)
        return job

    def _tell(self, key: Key, job: Tuning, event: Event) -> None:
        with self._path(key, job, "events").open("ab") as file:
            file.write(msgspec.json.encode(event) + b"\n")

    def _path(self, key: Key, job: Tuning, kind: str) -> Path:
        return self.jobs(key).folder / f"{job.id}.{kind}"


def _plan(folder: Path) -> str:
    """For the adapter whose configuration the capture has left in `folder`."""
    return AdapterPlan(msgspec.json.decode((folder / CONFIG).read_bytes()), str(folder)).encode()


def _event(news: News) -> Event:
    if not isinstance(news, Measured):
        label = stage_label(news.name, unverified=news.unverified)
        detail = news.detail.replace(" units", " steps")
        return Event(created_at=news.at_ms // 1_000, message=f"{label}: {detail}" if detail else label)
    data = {f"train_{name}": value for name, value in news.batch.items()}
    data |= {f"valid_{name}": value for name, value in news.validation.items()}
    message = f"step {news.step}: " + ", ".join(f"{name} {value:.4g}" for name, value in data.items())
    return Event(created_at=int(time.time()), message=message, type="metrics", data={"step": news.step, **data})


def _wanted(job: Tuning, files: Files, folder: Path) -> TuningRequest:
    """Unpacks into `folder` the adapter that the job continues from."""

    def path(name: str) -> str:
        return str(files.path(files.records.get(name)).absolute())

    model = job.model
    if job.starting_file is not None:
        unpack_adapter(job.starting_file, files, folder / "start")
        model = str(folder.absolute() / "start")
    chosen = job.hyperparameters
    is_dpo = job.method.type == "dpo"
    factor = 1.0 if chosen.learning_rate_multiplier == "auto" else chosen.learning_rate_multiplier
    return TuningRequest(
        model=model,
        train=path(job.training_file),
        validation=None if job.validation_file is None else path(job.validation_file),
        epochs=EPOCHS if chosen.n_epochs == "auto" else chosen.n_epochs,
        batch_size=None if chosen.batch_size == "auto" else chosen.batch_size,
        learning_rate=(DPO_LEARNING_RATE if is_dpo else LEARNING_RATE) * factor,
        seed=job.seed,
        precision=job.precision,
        objective="dpo" if is_dpo else "sft",
        beta=job.method.beta,
        intervals={"eval_steps": job.eval_steps, "save_steps": job.save_steps, "best": job.best},
        terms={"budget": job.budget, "max_cost": job.max_cost} | job.terms,
    )


def checked(chosen: Hyperparameters) -> Hyperparameters:
    """Raises LocalError for numbers that no training could have."""
    for name in ("n_epochs", "batch_size", "learning_rate_multiplier"):
        value = getattr(chosen, name)
        if value != "auto" and value <= 0:
            raise LocalError(f"is {value}", field=f"hyperparameters.{name}", fix="auto, or a number above 0")
    return chosen
