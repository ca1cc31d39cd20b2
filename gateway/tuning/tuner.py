"""Leads fine-tunings from their file to their adapter: captured in a process of its own, sold as a training, followed.

A gateway that begins anew takes up those that have not ended.
"""

from __future__ import annotations

import dataclasses
import shutil
import sys
import time
import zipfile
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from io import BytesIO
from pathlib import Path

import msgspec
import trio
from msgspec.structs import replace

from ...client.finetuning.settings import EPOCHS, LEARNING_RATE
from ...client.local.shelf import is_on_shelf, name_of, put_on_shelf
from ...client.requester.adapter import CONFIG, WEIGHTS, write_adapter_weights
from ...client.requester.desk import Desk
from ...client.requester.orders import limited
from ...client.requester.packed import read_packed
from ...client.requester.result import Result
from ...protocol.errors import CyxError, ExecutionFailed, LocalError
from ...protocol.order import TrainOrder
from ...protocol.units import JobId, parse_cyx
from ...scheduler.job.wish import Measured, News
from ...scheduler.sale.sellers import Sellers
from ...scheduler.wire.supervision import supervised
from ..door.keys import Key, Keys
from ..door.orders import Orders
from ..files.cabinet import Cabinet
from ..files.files import Files
from ..limits import EVENTS_MAX
from ..lines.market import Market
from .capturing import PACKED, WARNINGS, Refusal, Wanted
from .tuning import ENDED, Event, Hyperparameters, Tuning

OFFERED_S = 60  # within which a node must have seen what is new on its shelf


@dataclass(slots=True)
class Tuner:
    """One model is in memory at a time: it may need most of it."""

    market: Market
    orders: Orders
    _scopes: dict[str, trio.CancelScope] = field(default_factory=dict)
    _memory: trio.Lock = field(default_factory=trio.Lock)

    @property
    def desk(self) -> Desk:
        return self.orders.desk

    @property
    def keys(self) -> Keys:
        return self.orders.budgets.keys

    def jobs(self, key: Key) -> Cabinet[Tuning]:
        """Of one key."""
        return Cabinet(self.keys.folder_of(key) / "tunings", Tuning, "fine_tuning_job_id")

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
        self.desk.nursery.start_soon(lead)

    async def cancel(self, key: Key, job: Tuning) -> Tuning:
        """Buy no more of it. What is done is paid."""
        if job.status in ENDED:
            return job
        if job.contract is not None:
            await self.desk.cancel(job.contract)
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
            await _capture(_wanted(job, Files(self.keys.folder_of(key))), folder)
            for warning in msgspec.json.decode((folder / WARNINGS).read_bytes(), type=list[str]):
                self._tell(key, job, Event(created_at=int(time.time()), message=warning, level="warn"))
            budget, sellers = parse_cyx(job.budget, field="budget"), Sellers(only=self.market.only)
            wish = limited(await trio.to_thread.run_sync(read_packed, folder / PACKED), job.max_cost)
            contract = await self.orders.place(key, dataclasses.replace(wish, budget=budget, sellers=sellers))
        assert isinstance(wish.order, TrainOrder), "that is what a fine-tuning packs"
        return self._change(key, job, contract=contract, status="queued", precision=wish.order.precision)

    async def _follow(self, key: Key, job: Tuning, folder: Path) -> None:
        assert job.contract is not None
        heard, news, last = 0, list[News](), -1.0
        while True:
            heard, news = await self.desk.news(job.contract, heard)
            for one in news:
                if isinstance(one, Measured):
                    if not one.batch or one.share - last < 1 / EVENTS_MAX:
                        continue
                    last = one.share
                elif one.name == "started":
                    self._change(key, job, status="running")
                self._tell(key, job, _event(one))
            if not news:
                break
        result = await self.desk.result(job.contract)
        files = Files(self.keys.folder_of(key))
        made = [files.add(f"{job.id}.zip", "fine-tune-results", _adapter(result, folder)).id] if result.weights else []
        if self.jobs(key).get(job.id).status == "cancelled":
            self._change(key, job, result_files=made)
        elif not made:
            raise ExecutionFailed(f"the job produced no result: {result.reason or result.status}")
        else:
            name = await self._serve(key, job, folder) if key.sees_all else None
            self._change(
                key, job, status="succeeded", result_files=made, fine_tuned_model=name, finished_at=int(time.time())
            )

    async def _serve(self, key: Key, job: Tuning, folder: Path) -> str | None:
        """Have the nodes of this home sell the model with its adapter; None where none does. The adapter is kept in any
        case, so what goes wrong here is only told."""
        name = f"ft:{name_of(job.model)[:40]}:{name_of(job.suffix or 'cyxnode')[:20]}:{job.id[-8:]}"
        self._tell(key, job, Event(created_at=int(time.time()), message=f"adding {name} to the local model registry"))
        try:
            home = self.desk.folder.parent
            if not is_on_shelf(home, name):  # a gateway that began anew may find it there
                async with self._memory:
                    whole = await _merge(job.model, folder)
                    await put_on_shelf(home, name, whole)
            for _ in range(OFFERED_S):
                if any(one.name == name for one in await self.market.models()):
                    return name
                await trio.sleep(1)  # nodes look at their shelf once in a while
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


def _event(news: News) -> Event:
    if not isinstance(news, Measured):
        return Event(created_at=news.at_ms // 1_000, message=f"{news.name} {news.detail}".strip())
    data = {f"train_{name}": value for name, value in news.batch.items()}
    data |= {f"valid_{name}": value for name, value in news.validation.items()}
    message = f"step {news.step}: " + ", ".join(f"{name} {value:.4g}" for name, value in data.items())
    return Event(created_at=int(time.time()), message=message, type="metrics", data={"step": news.step, **data})


def _wanted(job: Tuning, files: Files) -> Wanted:
    def path(name: str) -> str:
        return str(files.path(files.records.get(name)).absolute())

    chosen = job.hyperparameters
    factor = 1.0 if chosen.learning_rate_multiplier == "auto" else chosen.learning_rate_multiplier
    return Wanted(
        model=job.model,
        train=path(job.training_file),
        validation=None if job.validation_file is None else path(job.validation_file),
        epochs=EPOCHS if chosen.n_epochs == "auto" else chosen.n_epochs,
        batch_size=None if chosen.batch_size == "auto" else chosen.batch_size,
        learning_rate=LEARNING_RATE * factor,
        seed=job.seed,
        precision=job.precision,
    )


async def _capture(wanted: Wanted, folder: Path) -> None:
    """Raises LocalError for what is wrong with model or data, ExecutionFailed for what else went wrong."""
    await trio.Path(folder).mkdir(parents=True, exist_ok=True, mode=0o700)
    command: Sequence[str] = (sys.executable, "-s", "-P", "-m", "cyxnode.gateway.tuning.capturing", str(folder))
    done = await trio.run_process(
        command, stdin=msgspec.json.encode(wanted), capture_stdout=True, capture_stderr=True, check=False
    )
    if done.returncode == 2:
        refusal = msgspec.json.decode(done.stdout, type=Refusal)
        raise LocalError(refusal.message, field=refusal.field, fix=refusal.fix)
    if done.returncode:
        cause = _last_line(done.stderr) or f"exit status {done.returncode}"
        raise ExecutionFailed(f"the model could not be read: {cause}")


def _adapter(result: Result, folder: Path) -> BytesIO:
    """As PEFT loads it, in one file; its two parts stay in the folder."""
    assert result.weights is not None
    write_adapter_weights(result.weights, folder)
    content = BytesIO()
    with zipfile.ZipFile(content, "w") as packed:
        for name in (CONFIG, WEIGHTS):
            packed.write(folder / name, name)
    return content


async def _merge(model: str, folder: Path) -> Path:
    """The whole model, as a folder of `transformers`."""
    whole = folder / "whole"
    command = (sys.executable, "-s", "-P", "-m", "cyxnode.gateway.tuning.merging", model, str(folder), str(whole))
    done = await trio.run_process(command, capture_stderr=True, check=False)
    if done.returncode:
        raise ExecutionFailed(f"the adapter could not be merged into the model: {_last_line(done.stderr)}")
    return whole


def _last_line(said: bytes) -> str:
    return said.decode(errors="replace").strip().rpartition("\n")[2][:200]


def checked(chosen: Hyperparameters) -> Hyperparameters:
    """Raises LocalError for numbers that no training could have."""
    for name in ("n_epochs", "batch_size", "learning_rate_multiplier"):
        value = getattr(chosen, name)
        if value != "auto" and value <= 0:
            raise LocalError(f"is {value}", field=f"hyperparameters.{name}", fix="auto, or a number above 0")
    return chosen
