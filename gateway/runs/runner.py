"""Accepts, starts and cancels the runs of all keys. A restarted gateway resumes the unfinished ones."""

from __future__ import annotations

import secrets
import shutil
import time
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from msgspec.structs import replace

from ...client.record.store import RunRecord
from ...client.requester.stored_limits import spec_with_stored_limits
from ...prepare.spec import FinetuneSpec, JobSpec
from ...protocol.errors import ExecutionFailed, LocalError
from ...protocol.units import JobId
from ...scheduler.wire.supervision import supervised
from ..auth.keys import Key
from ..auth.orders import Orders
from ..routing.market import Market
from .active import ActiveRun
from .planning import ModelSlots
from .sources import MODEL_SETTINGS, check_spec
from .stored import KeyRuns, StoredRun


@dataclass(frozen=True, slots=True)
class Runner:
    """Runs the fine-tunings and model graphs of all keys in the background."""

    market: Market
    orders: Orders
    _active: dict[str, ActiveRun] = field(default_factory=dict)
    slots: ModelSlots = field(default_factory=ModelSlots)

    def runs_of(self, key: Key) -> KeyRuns:
        return KeyRuns(self.orders.budgets.keys, key)

    def record_of(self, run: StoredRun) -> RunRecord | None:
        """Return a run's record, or None if it ended under an earlier release or the record was deleted."""
        record = RunRecord.open(self.orders.session.folder, run.record)
        return record if run.record and record.folder.is_dir() else None

    def limited(self, spec: JobSpec) -> JobSpec:
        """Return `spec` with the home's stored limits. Raises LocalError if the gateway does not allow its nodes."""
        spec = spec_with_stored_limits(self.orders.session.folder.parent, spec)
        spec.terms().restricted_to(self.market.only)
        return spec

    def create(self, key: Key, spec: JobSpec, **details: Any) -> ActiveRun:
        """Store and start a run. `details` are fields of `StoredRun`. Raises LocalError if the key may not order it."""
        runs = self.runs_of(key)
        files = check_spec(spec, runs)
        spec = self.limited(spec)
        details.setdefault("given", list(spec.given()))
        run = StoredRun(
            id=f"{'ftjob' if isinstance(spec, FinetuneSpec) else 'run'}-{secrets.token_hex(12)}",
            created_at=int(time.time()),
            kind=spec.kind,
            spec=spec.given(),
            starting_file=next((files[name].id for name in MODEL_SETTINGS if name in files), None),
            **details,
        )
        runs.add(run)
        try:
            return self._begin(runs, run)
        except LocalError:  # A restart must not start a run that was refused.
            runs.records.remove(run.id)
            raise

    def resume(self) -> None:
        """Continue all unfinished runs."""
        for runs in map(self.runs_of, self.orders.budgets.keys.owners()):
            for run in runs.records.all():
                if run.route == "jobs" and not run.jobs:  # Its request got no response, and will be sent again.
                    self.remove(runs.key, run)
                elif run.is_active:
                    self._begin(runs, run)

    async def cancel(self, run: StoredRun) -> StoredRun:
        """Cancel a run unless it has ended, and return its new state."""
        if (active_run := self._active.get(run.id)) is None or run.finished_at is not None:
            return run
        await active_run.cancel()
        return active_run.run

    def rename(self, key: Key, run: StoredRun, name: str) -> None:
        """Replace a run's `run_name`, also for the jobs that it has yet to order."""
        changes: dict[str, Any] = {
            "spec": run.spec | {"run_name": name},
            "given": list(dict.fromkeys([*run.given, "run_name"])),
            "settings": run.settings and run.settings | {"run_name": name},
        }
        self.runs_of(key).update(run.id, **changes)
        if (active_run := self._active.get(run.id)) is not None:
            active_run.run = replace(active_run.run, **changes)

    def remove(self, key: Key, run: StoredRun) -> None:
        """Forget a finished run. Its files stay, and so does its record if a job refers to that."""
        self.runs_of(key).remove(run.id)
        if not run.jobs and (record := self.record_of(run)) is not None:
            shutil.rmtree(record.folder, ignore_errors=True)

    def remove_if_damaged(self, key: Key, run_id: str) -> bool:
        """Forget a run whose record is damaged, and return whether it was. Its jobs and files stay."""
        runs = self.runs_of(key)
        if run_id in self._active or not runs.records.has(run_id) or runs.records.get_for_removal(run_id) is not None:
            return False
        runs.remove(run_id)
        return True

    def _begin(self, runs: KeyRuns, run: StoredRun) -> ActiveRun:
        if self.record_of(run) is None:
            run = runs.update(run.id, record=RunRecord.create(self.orders.session.folder).id)
        active_run = ActiveRun(run, runs, self.market, self.orders, self.slots)
        self._active[run.id] = active_run
        self.orders.session.nursery.start_soon(self._execute, active_run)
        return active_run

    async def _execute(self, active_run: ActiveRun) -> None:
        give_up = partial(active_run.fail, ExecutionFailed("internal error in the gateway; see its log"))
        await supervised(JobId(b""), active_run.execute, on_defect=give_up)
        del self._active[active_run.run.id]
