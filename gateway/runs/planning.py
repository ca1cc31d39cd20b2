"""Turns a key's specification into the driver's `RunPlan`, and limits how many models are in memory at once."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

import trio

from ...client.runs.plan import RunPlan
from ...client.training.early_download import hint_for
from ...prepare.spec import FinetuneSpec, JobSpec
from ...protocol.errors import CyxError
from ...scheduler.buyer.capacity import NoNodeFits
from ...scheduler.buyer.download_hint import send_download_hint
from ...scheduler.contract.watcher import NO_JOB
from ...scheduler.wire.supervision import supervised
from ..capture.messages import CapturedRun, CaptureTask
from ..capture.process import CaptureProcess, ForwardedRounds
from ..limits import MULTI_NODE_RUNS_MAX
from ..routing.market import Market
from .sources import with_local_paths
from .stored import KeyRuns


@dataclass(frozen=True, slots=True)
class ModelSlots:
    """Lets one job of each kind be captured at a time, since each may need most of the memory."""

    home: Path | None = None  # whose cache of captures is used
    capturing: defaultdict[str, trio.Lock] = field(default_factory=lambda: defaultdict(trio.Lock))
    multi_node: trio.CapacityLimiter = field(default_factory=lambda: trio.CapacityLimiter(MULTI_NODE_RUNS_MAX))


class Planner:
    """Does the steps of one run that need its model.

    A run on several nodes keeps its capture process until `close`. Any other run captures again in the rare case that
    it needs the model later, so it takes no memory while nodes train.
    """

    def __init__(
        self, runs: KeyRuns, run_id: str, market: Market, slots: ModelSlots, on_note: Callable[[str], None]
    ) -> None:
        self._runs = runs
        self._market = market
        self._slots = slots
        self._on_note = on_note
        self._process = CaptureProcess(runs.work_folder(run_id) / "capture", on_note)
        self._has_multi_node_slot = False
        self._quoted: CapturedRun | None = None

    def reuse(self, captured: CapturedRun) -> None:
        """Make the next plan from a quote's capture. A run on several nodes needs its model, and captures again."""
        self._quoted = None if captured.rounds else captured

    def progress(self) -> dict[str, Any]:
        return self._process.progress()

    async def capture(self, spec: JobSpec) -> CapturedRun:
        """Capture a job. Raises LocalError."""
        self._hint_download(spec)
        async with self._slots.capturing[spec.kind]:
            try:
                return await self._process.capture(await self._task(spec))
            finally:
                if not self._has_multi_node_slot:
                    await self._process.close()

    async def plan(self, spec: JobSpec) -> tuple[RunPlan, CapturedRun]:
        """Capture a job, and return its plan and its capture. Raises LocalError."""
        if spec.terms().nodes and not self._has_multi_node_slot:
            await self._slots.multi_node.acquire_on_behalf_of(self)
            self._has_multi_node_slot = True
        captured = self._quoted or await self.capture(spec)
        self._quoted = None
        plan = RunPlan(
            captured.request,
            rounds=ForwardedRounds(self._process, captured) if captured.rounds else None,
            measure=partial(trio.from_thread.run, self.measure, spec) if captured.has_final_metrics else None,
        )
        return plan, captured

    async def measure(self, spec: JobSpec, weights: bytes | memoryview) -> Mapping[str, float]:
        """Compute the metrics that nodes cannot compute. A failure only adds a note, since the result is paid."""
        try:
            return dict(await self._call(spec, "measure", weights))
        except CyxError as error:
            self._on_note(f"the final metrics could not be computed: {error}")
            return {}

    async def advise(self, spec: JobSpec, refusal: NoNodeFits) -> CyxError:
        """Return the refusal of a job that fits no node. That of a fine-tuning names settings that would fit."""
        return await self._call(spec, "advise", refusal) if isinstance(spec, FinetuneSpec) else refusal

    async def close(self) -> None:
        await self._process.close()
        if self._has_multi_node_slot:
            self._has_multi_node_slot = False
            self._slots.multi_node.release_on_behalf_of(self)

    def _hint_download(self, spec: JobSpec) -> None:
        """Let a group's provider get the model ready. A quote does this too, since its run starts without a capture."""
        if not isinstance(spec, FinetuneSpec) or (hint := hint_for(spec)) is None:
            return
        buyer = self._market.service
        terms = spec.terms().restricted_to(self._market.only)
        buyer.party.nursery.start_soon(supervised, NO_JOB, send_download_hint, buyer, hint, terms)

    async def _call(self, spec: JobSpec, method: str, argument: object) -> Any:
        if self._has_multi_node_slot:
            return await self._process.call(method, argument)
        async with self._slots.capturing[spec.kind]:
            try:
                await self._process.capture(await self._task(spec))
                return await self._process.call(method, argument)
            finally:
                await self._process.close()

    async def _task(self, spec: JobSpec) -> CaptureTask:
        local_spec = await trio.to_thread.run_sync(with_local_paths, spec, self._runs)
        task = CaptureTask(local_spec, is_owner=self._runs.key.sees_all, home=self._slots.home)
        if not isinstance(spec, FinetuneSpec) or spec.precision:
            return task
        terms = spec.terms().restricted_to(self._market.only)
        return replace(task, gpu_precision=await self._market.service.gpu_precision(terms))
