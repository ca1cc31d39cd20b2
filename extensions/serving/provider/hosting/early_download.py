"""Starts PyTorch, and downloads and loads a model's weights, while a member of a group captures its fine-tuning.

No job backs such a download. So a node runs one at a time, from its own hubs, and only into disk space that is unused.
It ends after EARLY_DOWNLOAD_MAX_S, at the daily limit, at a pause, and when a job needs other weights or the disk. A
job on the same model shares the download instead. What has arrived stays cached like the weights of any job.

The weights are then read into RAM (`scheduler/data/preload.py`), also if they were on the disk before.

A node downloads nothing early for a gated model, or with `--on-demand adapters` or `none`.
"""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from functools import partial

import structlog
import trio

from .....node.config import OnDemand
from .....node.hub import HttpHub
from .....protocol.envelope.envelope import Signed
from .....protocol.errors import CyxError, Refusal
from .....protocol.hub import HubFile
from .....protocol.limits import hosting as limits
from .....protocol.limits.data import HEADROOM_DIVISOR, HUB_BYTES_PER_MEMORY_BYTE, UNPAID_BYTES_PER_DAY
from .....protocol.limits.shared import MICRO
from .....protocol.messages.hosting import DownloadHint, HubModel
from .....scheduler.contract.watcher import NO_JOB
from .....scheduler.data.hub import on_received
from .....scheduler.node import Node
from .....scheduler.wire.protocols import DOWNLOAD_HINT
from .....scheduler.wire.supervision import plain_nursery, supervised
from .....scheduler.worker.awards.allowance import DailyAllowance
from .repository import Repositories, Repository

log = structlog.get_logger()


class EarlyDownloader:
    """Handles the DownloadHints that one node receives. `mode` is its owner's setting `on_demand`."""

    def __init__(self, node: Node, hubs: Sequence[HttpHub], mode: OnDemand) -> None:
        self._node = node
        self._weights = node.data.weights
        self._repositories = Repositories(hubs, node.data)
        self._may_download = bool(hubs) and mode in ("auto", "all")
        self._allowance = DailyAllowance(UNPAID_BYTES_PER_DAY)
        self.is_busy = False

    def start(self) -> None:
        self._node.party.wire.serve(DOWNLOAD_HINT, DownloadHint, self._handle_hint)

    async def _handle_hint(self, signed: Signed[DownloadHint]) -> None:
        party = self._node.party
        if not party.policy.is_group or party.wire.members.home_of(signed.sender) is None:
            raise Refusal("only a member of a group may ask for a download in advance", peer=signed.sender)
        if not self._accepts_jobs():
            raise Refusal("this node takes no jobs now", peer=signed.sender)
        self._node.compute.prepare()
        if self._may_download and not self.is_busy:
            self.is_busy = True
            model = HubModel(repository=signed.message.repository, revision=signed.message.revision)
            party.nursery.start_soon(supervised, NO_JOB, self._run, model)

    async def _run(self, model: HubModel) -> None:
        try:
            if not self._can_afford((), limits.LOOKUP_COST_BYTES):
                return
            repository = await self._repositories.find(model, partial(self._allowance.spend, limits.LOOKUP_COST_BYTES))
            if self._should_download(repository):
                log.info("downloading weights before their job", model=model.repository)
                await self._download(repository.files)
            if not self._weights.missing_bytes(repository.files):
                store = self._node.data.store
                await self._node.preloader.load([(store, store.resolve(file.cid)) for file in repository.files])
        except CyxError as error:  # The job makes its own attempt, and reports the cause to its buyer.
            log.info("weights not downloaded in advance", model=model.repository, cause=str(error))
        finally:
            self.is_busy = False

    def _should_download(self, repository: Repository) -> bool:
        """Return whether some of a model's files are missing, and the node can afford them."""
        memory_bytes = MICRO * max(slot.idle_memory_mb for slot in self._node.compute.slots)
        # Only a job proves that its buyer has access to a gated model.
        if repository.gated or repository.weight_bytes > HUB_BYTES_PER_MEMORY_BYTE * memory_bytes:
            return False
        missing_bytes = self._weights.missing_bytes(repository.files)
        needed_bytes = missing_bytes + repository.weight_bytes // HEADROOM_DIVISOR
        return missing_bytes > 0 and self._can_afford(repository.files, needed_bytes)

    async def _download(self, files: Sequence[HubFile]) -> None:
        on_received.set(self._allowance.spend)
        async with plain_nursery() as nursery:
            with self._weights.reserved(files, nursery.cancel_scope) as key:
                nursery.start_soon(self._give_way, key, files, nursery.cancel_scope)
                await self._weights.fetch(key, files, wait=False)
            nursery.cancel_scope.cancel()

    async def _give_way(self, key: Hashable, files: Sequence[HubFile], scope: trio.CancelScope) -> None:
        """Cancel the download at its limits, unless a job shares it. That job would have to hash a file again."""
        deadline_s = trio.current_time() + limits.EARLY_DOWNLOAD_MAX_S
        while self._weights.is_shared(key) or (trio.current_time() < deadline_s and self._can_afford(files, 0)):  # noqa: ASYNC110
            await trio.sleep(limits.HOSTING_POLL_S)
        scope.cancel()

    def _accepts_jobs(self) -> bool:
        slots = (slot for slot in self._node.compute.slots if not slot.failure)
        return self._node.settings.provider and not all(self._node.offers.pause_reason((slot,)) for slot in slots)

    def _can_afford(self, files: Sequence[HubFile], disk_bytes: int) -> bool:
        """Return whether downloading `files`, with this much more disk space, takes nothing from the owner or a job."""
        cids = {file.cid for file in files}
        other_files = [file for file in self._weights.pinned_files() if file.cid not in cids]
        job_bytes = MICRO * sum(lease.disk_mb for lease in self._node.leaser.active_leases.values())
        return (
            self._accepts_jobs()
            and not (self._allowance.is_exhausted or self._node.offers.shortage())
            and not self._weights.missing_bytes(other_files)
            and self._node.data.store.unused_bytes() >= disk_bytes + job_bytes
        )
