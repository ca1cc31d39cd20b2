"""Accepts, starts and cancels the runs of all keys. A restarted gateway resumes the unfinished ones."""

from __future__ import annotations

import secrets
import shutil
import time
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from msgspec.structs import replace

from ...client.record.job_record import JobRecord, Selection
from ...client.record.store import RunRecord
from ...client.requester.stored_limits import spec_with_stored_limits
from ...prepare.spec import FinetuneSpec, JobSpec
from ...protocol.errors import DamagedRecord, ExecutionFailed, LocalError
from ...protocol.units import JobId
from ...scheduler.wire.supervision import supervised
from ..auth.keys import Key
from ..auth.orders import Orders
from ..limits import RECORDS_MAX
from ..routing.market import Market
from .active import ActiveRun
from .catalogue import Catalogue
from .planning import ModelSlots
from .sources import MODEL_SETTINGS, check_spec
from .stored import KeyRuns, StoredRun
from .training import KeyRun


@dataclass(frozen=True, slots=True)
class Runner:
    """Runs the fine-tunings and model graphs of all keys in the background."""

    market: Market
    orders: Orders
    _active: dict[str, ActiveRun] = field(default_factory=dict)
    slots: ModelSlots = field(default_factory=ModelSlots)

    def runs_of(self, key: Key) -> KeyRuns:
        return KeyRuns(self.orders.budgets.keys, key)

    def limited(self, spec: JobSpec) -> JobSpec:
        """Return `spec` with the home's stored limits. Raises LocalError if the gateway does not allow its nodes."""
        spec = spec_with_stored_limits(self.orders.session.folder.parent, spec)
        spec.terms().restricted_to(self.market.only)
        return spec

    def create(self, key: Key, spec: JobSpec, *, token: str = "", rerun_of: str = "", **details: Any) -> ActiveRun:
        """Store and start a run. Raises LocalError if the key may not order it.

        `token` replaces the random part of its id, and `details` are fields of `StoredRun`.
        """
        catalogue = Catalogue(self.orders.session, runs := self.runs_of(key))
        files = check_spec(spec, runs)
        spec = self.limited(spec)
        details.setdefault("given", list(spec.given()))
        run = StoredRun(
            id=f"{'ftjob' if isinstance(spec, FinetuneSpec) else 'run'}-{token or secrets.token_hex(12)}",
            created_at=int(time.time()),
            record="",
            kind=spec.kind,
            spec=spec.given(),
            starting_file=next((files[name].id for name in MODEL_SETTINGS if name in files), None),
            **details,
        )
        self._make_room(catalogue)
        name = spec.terms().name or run.default_name
        record = RunRecord.create(
            self.orders.session.folder, alias=run.id, name=name, key=key.record_key, rerun_of=rerun_of, is_led=True
        )
        try:
            return self._begin(catalogue.run_of(runs.records.add(replace(run, record=record.id))))
        except LocalError:
            self._unlist(JobRecord(id=record.id, created_at_ms=0))
            raise

    def resume(self) -> None:
        """Continue all unfinished runs. One whose key or request is gone is left to its jobs."""
        session = self.orders.session
        keys = {key.record_key: key for key in self.orders.budgets.keys.owners()}
        for entry in session.job_index.newest(Selection(is_open=True), -1):
            if not entry.is_led:
                continue
            run = Catalogue(session, self.runs_of(keys[entry.key])).training(entry) if entry.key in keys else None
            if not isinstance(run, KeyRun):
                self._unlist(entry)
            elif run.stored.route == "jobs" and not run.facts.jobs:  # Its request got no response, and is sent again.
                self.remove(run)
            else:
                self._begin(run)

    async def cancel(self, run: KeyRun) -> None:
        """Cancel a run unless it has ended."""
        if (active_run := self._active.get(run.id)) is not None and run.entry.is_led and not run.entry.is_cancelled:
            await active_run.cancel()

    def remove(self, run: KeyRun) -> None:
        """Forget a finished run. Its files stay, and so does its record if it has a job."""
        self._unlist(run.entry)
        run.runs.remove(run.id)

    def remove_if_damaged(self, catalogue: Catalogue, run_id: str) -> bool:
        """Forget a run whose request or record is damaged, and return whether it was. Its jobs and files stay."""
        if run_id in self._active or not catalogue.runs.records.has(run_id):
            return False
        with suppress(DamagedRecord):
            catalogue.run(run_id)
            return False
        for entry in self.orders.session.job_index.newest(catalogue.ordered(), -1):
            if entry.alias == run_id:
                self._unlist(entry)
        catalogue.runs.remove(run_id)
        return True

    def _unlist(self, entry: JobRecord) -> None:
        """Make a run an ordinary job, or take it off all lists if it has none."""
        session = self.orders.session
        session.job_index.records.update(
            entry.id, alias="", is_led=False, ending=entry.ending if entry.numbers else None
        )
        if not entry.numbers:
            shutil.rmtree(RunRecord.open(session.folder, entry.id).folder, ignore_errors=True)

    def _make_room(self, catalogue: Catalogue) -> None:
        """The jobs API has no limit, so its oldest finished run leaves a full store."""
        if catalogue.runs.key.has_quota and catalogue.runs.records.count() >= RECORDS_MAX:
            for run in catalogue.key_runs(catalogue.ordered(), is_reversed=True):
                if run.stored.route == "jobs" and not run.entry.is_led:
                    return self.remove(run)

    def _begin(self, run: KeyRun) -> ActiveRun:
        active_run = ActiveRun(run, self.market, self.orders, self.slots)
        self._active[run.id] = active_run
        self.orders.session.nursery.start_soon(self._execute, active_run)
        return active_run

    async def _execute(self, active_run: ActiveRun) -> None:
        give_up = partial(active_run.fail, ExecutionFailed("internal error in the gateway; see its log"))
        await supervised(JobId(b""), active_run.execute, on_defect=give_up)
        del self._active[active_run.run.id]
