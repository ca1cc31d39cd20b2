"""Connects one run's driver to its key: charges the key's budget, and stores the run's files and its ending."""

from __future__ import annotations

import dataclasses
import shutil
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import structlog
import trio
from msgspec.structs import replace

from ...client.record.job_record import Ending
from ...client.record.lineage import link_start
from ...client.record.reader import DEAD_STEP_SETTING, with_dead_step_rule
from ...client.record.store import CASES_DOCUMENT, RunRecord
from ...client.requester.adapter import plan_of_folder, plan_of_job
from ...client.requester.finishing import SAVED
from ...client.runs.driver import Driver, RunOutcome
from ...client.runs.events import RunEvent, Submitted
from ...client.runs.hosts import SessionHost
from ...client.runs.plan import RunPlan
from ...extensions.serving.buyer.chat.adapter_folder import read_adapter
from ...extensions.serving.buyer.chat.job_adapter import with_origin
from ...extensions.serving.models.home_registry import home_identities, register_model, registered_model
from ...prepare.datasets.eval_cases import CLASSES_DOCUMENT, TRAINED_DOCUMENT
from ...prepare.finetuning.settings import CONFIG
from ...prepare.spec import SPECS, FinetuneSpec, JobSpec
from ...protocol.errors import CyxError, ExecutionFailed, LocalError
from ...protocol.problems import Problem
from ...scheduler.buyer.auction.sellers import Sellers
from ...scheduler.buyer.capacity import NoNodeFits
from ...scheduler.buyer.draft import RunCancelled
from ...scheduler.buyer.log.blocker import JobPaused
from ...scheduler.buyer.log.phases import Outcome
from ...scheduler.buyer.named_nodes import find_named_nodes
from ...scheduler.buyer.request import JobRequest, Measured, Stage
from ..auth.orders import Orders
from ..capture.messages import CapturedRun
from ..routing.market import Market
from .adapters import model_name
from .catalogue import Catalogue
from .planning import ModelSlots, Planner
from .results import new_checkpoint, store_checkpoint, store_result
from .stored import GUESSING_DOCUMENT, STEPS_DOCUMENT
from .training import KeyRun

log = structlog.get_logger()


class ActiveRun:
    """A run that the gateway is working on. `placed` is set once it has a job, or has ended without one."""

    def __init__(self, run: KeyRun, market: Market, orders: Orders, slots: ModelSlots) -> None:
        self.run = run.stored
        self.jobs = run.facts.jobs
        self.placed = trio.Event()
        self.notes = list[str]()
        self.error: CyxError | None = None
        self.starts_in_s = 0.0
        self._is_cancelled = run.entry.is_cancelled
        self._runs = run.runs
        self._market = market
        self._orders = orders
        self._slots = slots
        self._session = orders.session
        self._record = RunRecord.open(self._session.folder, run.entry.id)
        self._planner = Planner(run.runs, run.id, market, slots, self._warn)
        self._host = SessionHost(self._session, place=self._place, capture_spec=self._capture)
        self._driver = Driver(self._host, self._observe, self._record)
        self._job_count = 1

    @property
    def current(self) -> KeyRun:
        """The run as routes show it now."""
        return Catalogue(self._session, self._runs).run_of(self.run)

    def reuse(self, captured: CapturedRun, notes: Sequence[str]) -> None:
        """Order the job that a quote has captured, with that capture's warnings. Call this before `execute` begins."""
        self._planner.reuse(captured)
        for note in notes:
            self._warn(note)

    async def execute(self) -> None:
        """Start or resume the run, and lead it to its end. Cancelling the task leaves it to the next gateway."""
        try:
            self._record.create_files()  # Its folder may have been deleted while no gateway ran.
            await self._conclude(await self._follow())
        except CyxError as error:
            self.fail(error)
        except OSError as error:
            self.fail(ExecutionFailed(f"the gateway cannot read or write the run's files: {error.strerror}"))
        finally:
            await self._planner.close()
            self._record.close()
        shutil.rmtree(self._runs.work_folder(self.run.id), ignore_errors=True)

    async def cancel(self) -> None:
        """Cancel the run. Completed work is paid, and its result is stored later."""
        self._is_cancelled = True
        self._write_record(lambda record: record.update(is_cancelled=True))
        await self._driver.cancel()

    def fail(self, error: CyxError, outcome: Outcome | None = None) -> None:
        """End the run with an error, which names the key's files by their ids."""
        if isinstance(error, LocalError):
            error = self._runs.public_error(error, self.run.spec)
        self.error = error
        if self._is_cancelled or isinstance(error, RunCancelled):
            return self._end(Outcome.CANCELLED, "cancelled")
        self._write_record(lambda record: record.add_note(str(error), "error"))
        self._update(error_field=getattr(error, "field", None))
        self._end(outcome or Outcome.FAILED, str(error), error.fix)

    @property
    def _spec(self) -> JobSpec:
        return SPECS[self.run.kind].parse(self.run.spec)

    async def _follow(self) -> RunOutcome:
        """Follow the run to its end. If its one job stops and asks, wait until the buyer retries or cancels it."""
        while True:
            try:
                return await (self._resume() if self.jobs else self._start())
            except JobPaused as pause:
                job = self.jobs[-1]
                if self.run.spec.get("nodes") or not self._session.job_index.find(job).decision:
                    raise
                self._warn(f"{pause.message}; go on with POST /v1/jobs/{job}/retry, or cancel the run")
            await self._orders.wait_resumed(job)
            self._driver.running_jobs.clear()

    async def _start(self) -> RunOutcome:
        if self._is_cancelled:
            await self._driver.cancel()
        try:
            return await self._driver.start(self._spec)
        except NoNodeFits as refusal:
            raise await self._planner.advise(self._spec, refusal) from None

    async def _resume(self) -> RunOutcome:
        if nodes := self.run.spec.get("nodes"):
            for job in self.jobs[-nodes:]:
                await self._session.cancel(job)
            raise ExecutionFailed("the gateway was restarted, which ends a run on several nodes; rerun it")
        folder = self._runs.work_folder(self.run.id)
        # An earlier release has submitted such a job, without an adapter plan or a run record.
        if (folder / CONFIG).is_file() and self._record.settings() is None:
            self._host.adapter = plan_of_folder(folder).encode()
        if self._is_cancelled:
            await self._driver.cancel()
        outcome = await self._driver.resume(self.jobs[-1], None if self._host.adapter else self._spec)
        result = outcome.result
        if self.run.spec.get("metrics") and result.weights:
            metrics = await self._planner.measure(self._spec, result.weights)
            self._write_record(lambda record: record.add_validation(result.best_step or _steps(outcome), metrics))
        return outcome

    async def _capture(self, spec: JobSpec) -> RunPlan:
        self._record.add_note("reading model and files")
        plan, captured = await self._planner.plan(spec)
        settings = captured.settings
        for name, expected_hash in self.run.expected_hashes.items():
            if name in settings.data and settings.data[name].hash != expected_hash:
                raise LocalError("has changed since the first run", field=name, fix="name it again to use it as it is")
        steps = plan.request.units
        if plan.rounds is not None:
            self._job_count = plan.rounds.jobs
            steps = plan.rounds.rounds * plan.rounds.first_round[0].units
        documents = {CASES_DOCUMENT: captured.cases, GUESSING_DOCUMENT: captured.guessing, STEPS_DOCUMENT: steps}
        if captured.trained_keys is not None:
            documents |= {TRAINED_DOCUMENT: captured.trained_keys, CLASSES_DOCUMENT: captured.classes}
        self._record.set_documents(documents)
        await trio.to_thread.run_sync(link_start, self._record, settings)
        if not self.jobs:  # A resumed run has been priced.
            self._record.set_dead_step_rule(plan.request.stops_on_dead_step or self._expects_dead_step_rule())
        given_settings = {name: value for name, value in settings.given.items() if name in self.run.given}
        self._record.set_settings(replace(settings, given=given_settings))
        return plan

    def _expects_dead_step_rule(self) -> bool:
        """Return whether the pricing will probably let a dead step end the run. On a market, a jury decides that."""
        if self._session.service.party.policy.is_group:
            return False
        with suppress(LocalError):  # The run that this one repeats may have been removed.
            if rerun_of := self.current.entry.rerun_of:
                earlier_record = RunRecord.open(self._session.folder, rerun_of)
                return bool(with_dead_step_rule({}, earlier_record)[DEAD_STEP_SETTING])
        return True

    async def _place(self, request: JobRequest) -> str:
        terms = request.terms.updated(self.run.quoted_terms | {"run_name": self.current.name}).restricted_to(
            self._market.only
        )
        request = dataclasses.replace(request, terms=terms)
        if self._job_count > 1 and not self.jobs:
            await self._orders.check_affordable(self._runs.key, request, self._job_count)
        return await self._orders.place(self._runs.key, request, job_count=self._job_count)

    async def _observe(self, event: RunEvent) -> None:
        if isinstance(event, Stage | Measured) and self._host.adapter:
            self._write_record(lambda record: record.add(event))
        if isinstance(event, Submitted):
            self.jobs = [*self.jobs, event.job]
            self.starts_in_s = await self._market.service.providers.earliest_start_s(event.request)
            self.placed.set()
        elif isinstance(event, Stage) and event.name == SAVED and self._stores_files:
            try:
                await self._store_checkpoints(self._session.checkpoints(self.jobs[-1]))
            except (OSError, CyxError) as error:  # It is tried again at the next checkpoint and at the end.
                self._warn(f"a checkpoint is not listed yet: {error}")

    @property
    def _stores_files(self) -> bool:
        """Whether results count as the key's files. The jobs API serves its own, outside of the key's quota."""
        return self.run.route != "jobs"

    async def _store_checkpoints(self, weights_by_step: Mapping[int, Path]) -> None:
        job_log = self._session.job_index.find(self.jobs[-1])
        plan = self._host.adapter or plan_of_job(job_log, self._session.folder)
        for step in sorted(weights_by_step.keys() - {checkpoint.step_number for checkpoint in self.run.checkpoints}):
            store = partial(store_checkpoint, self.current, plan, step, weights_by_step[step])
            checkpoint = await trio.to_thread.run_sync(store)
            self._update(checkpoints=[*self.run.checkpoints, checkpoint])

    async def _conclude(self, outcome: RunOutcome) -> None:
        await self._planner.close()
        result = outcome.result
        if not result.weights:
            error = Problem(result.reason or "the job produced no result", result.fix).as_error(ExecutionFailed)
            return self.fail(error, None if result.outcome is None or result.outcome.is_success else result.outcome)
        if result.start_comparison is not None and result.start_comparison.is_worse:
            self._warn(result.start_comparison.warning)
        if self._host.adapter:
            rows = [{"step": step, "validation_loss": loss} for step, loss in result.validation_loss.items()]
            self._write_record(lambda record: record.add_rows(rows))
        if self._stores_files and not self.run.result_files:  # They may have been stored before a restart.
            await self._store_checkpoints(result.checkpoints)
            file_id = await trio.to_thread.run_sync(store_result, self.current, result)
            checkpoints = self.run.checkpoints or [
                new_checkpoint(_steps(outcome, self.run.spec.get("nodes", 1)), file_id)
            ]
            self._update(result_files=[file_id], checkpoints=checkpoints)
        assert result.outcome is not None
        if result.reason:
            self._warn(f"the run ended early: {result.reason}")
        is_owners_fine_tuning = self.run.route == "fine_tuning" and self._runs.key.sees_all
        if is_owners_fine_tuning and result.outcome.is_success and not self._is_cancelled:
            await self._make_usable(Path(result.files["adapter"]))
        if self._is_cancelled and result.outcome is not Outcome.CANCELLED:  # Its clients have seen that final status.
            return self._end(Outcome.CANCELLED, result.reason or "cancelled after its last step")
        self._end(result.outcome, result.reason, result.fix)

    async def _make_usable(self, adapter: Path) -> None:
        """Register the merged fine-tune as a private model of this home, unless nodes take its adapter on request.

        The adapter is already stored, so a failure only adds a warning.
        """
        name = model_name(self.run)
        home = self._session.folder.parent
        if registered_model(home, name) is not None:  # That happened before a restart.
            return
        await self._market.refresh()
        presence = self._session.service.presence
        own_nodes = home_identities(home) - {presence.wire.me}
        if own_nodes.isdisjoint(presence.alive()):  # A survey is only a sample.
            await find_named_nodes(presence, own_nodes)
        has_live_node = not own_nodes.isdisjoint(presence.alive())
        if await self._is_taken_on_request(adapter, asks_nodes=has_live_node):
            return
        self._write_record(lambda record: record.add_note(f"adding {name} to this home's private models"))
        try:
            async with self._slots.capturing[FinetuneSpec.kind]:
                self._update(merged_model=await register_model(home, name, adapter, private=True))
        except CyxError as error:
            self._warn(str(error))

    async def _is_taken_on_request(self, adapter: Path, *, asks_nodes: bool) -> bool:
        try:
            model = await trio.to_thread.run_sync(read_adapter, adapter, self.run.id)
            model = with_origin(model, self._session.job_index.lookup(self.jobs[-1]))
            if asks_nodes:
                await self._market.hosts.check(model, Sellers(only=model.only or self._market.only))
        except CyxError as error:
            log.info("no node takes the adapter on request", run=self.run.id, cause=str(error))
            return False
        return True

    def _warn(self, text: str) -> None:
        text = self._runs.without_paths(text)
        if text not in self.notes:  # A second capture repeats the notes of the first.
            self.notes.append(text)
            self._write_record(lambda record: record.add_note(text, "warn"))

    def _end(self, outcome: Outcome, reason: str, fix: str = "") -> None:
        ending = Ending(outcome, time.time_ns() // 1_000_000, reason, fix)
        self._write_record(lambda record: record.update(is_led=False, ending=ending))
        self.placed.set()

    def _update(self, **changes: object) -> None:
        """Change the stored run. A full disk or a removed key must not end a job that is being paid for."""
        self.run = replace(self.run, **changes)
        try:
            self._runs.records.get(self.run.id)
            self._runs.records.put(self.run)
        except LocalError as error:
            log.warning("a run's state is not stored", run=self.run.id, cause=str(error))

    def _write_record(self, change: Callable[[RunRecord], None]) -> None:
        try:
            change(self._record)
        except LocalError as error:
            log.warning("the run record is incomplete", cause=str(error))


def _steps(outcome: RunOutcome, nodes: int = 1) -> int:
    """Return the number of paid steps. On several nodes, those of the first one count."""
    return sum(job.receipt["total"]["units"]["paid"] for job in outcome.jobs[::nodes] if job.receipt is not None)
