"""Downloads and loads a job's frozen weights before its first claim, if this node is certain to be on the jury.

No deposit backs such a download yet. So only a member may request it, for its own open contract. One runs at a time,
a finished one is not repeated, and a hub download gives its disk space to any job that needs it.

While the worker repeats its request, PyTorch stays loaded and the weights are read into RAM again, so that no claim
waits for the import, the disk or the hash check.
"""

from __future__ import annotations

from dataclasses import dataclass, field

import trio

from ...protocol.bounded_dict import BoundedDict
from ...protocol.contract.accounts import Contract
from ...protocol.contract.draw import JURORS_MAX, capable_jurors
from ...protocol.envelope.envelope import Signed
from ...protocol.errors import LocalError, Refusal, RemoteError
from ...protocol.limits.data import HEADROOM_DIVISOR, HUB_BYTES_PER_MEMORY_BYTE, PREFETCH_INTERVAL_S
from ...protocol.limits.deal import CONTRACT_READ_S, CONTRACTS_KNOWN_MAX
from ...protocol.limits.shared import MICRO
from ...protocol.messages.deal import PrefetchRequest
from ...protocol.order import decode_order
from ...protocol.ports.compute import Compute
from ...protocol.ports.hub import HubFailed, HubUnavailable
from ...protocol.units import JobId, base58
from ..contract.records import ContractStore
from ..contract.watcher import log
from ..data.preload import Preloader, StoredFile
from ..data.service import ask_order
from ..data.source import NotFetched
from ..wire.protocols import PREFETCH
from ..wire.supervision import plain_nursery, supervised


@dataclass(slots=True)
class Prefetcher:
    """Handles workers' requests to download frozen weights in advance."""

    records: ContractStore
    compute: Compute
    preloader: Preloader
    _is_busy: bool = False
    _finished_jobs: BoundedDict[JobId, list[StoredFile]] = field(
        default_factory=lambda: BoundedDict(CONTRACTS_KNOWN_MAX)
    )
    """The files of each job whose download has ended."""

    def start(self) -> None:
        self.records.chain.party.wire.serve(PREFETCH, PrefetchRequest, self._handle_request)

    async def _handle_request(self, signed: Signed[PrefetchRequest]) -> None:
        chain = self.records.chain
        job = JobId(signed.message.job)
        if chain.party.wire.members.home_of(signed.sender) is None:
            raise Refusal("only a member may ask a juror to download in advance", peer=signed.sender)
        if job in self._finished_jobs:
            self._get_ready(job)
            return
        contract = await chain.recent(job)
        if contract is None or contract.closed or contract.worker != signed.sender or not contract.terms.min_jury:
            raise Refusal("only the worker of an open contract with a jury may ask", peer=signed.sender)
        if not self._is_busy:
            self._is_busy = True
            chain.party.nursery.start_soon(supervised, job, self._prefetch, contract)

    async def _prefetch(self, contract: Contract) -> None:
        try:
            async with plain_nursery() as nursery:
                nursery.start_soon(self._cancel_when_closed, contract.job, nursery.cancel_scope)
                if await self._is_certain_juror(contract):
                    self._finished_jobs[contract.job] = await self._download(contract, nursery.cancel_scope)
                    log.info("weights downloaded for a later verification", job=base58(contract.job))
                    self._get_ready(contract.job)
                nursery.cancel_scope.cancel()
        except (HubUnavailable, NotFetched, LocalError) as error:  # The worker's next request resumes it.
            log.info("weights not downloaded in advance", job=base58(contract.job), cause=str(error))
        except HubFailed:
            self._finished_jobs[contract.job] = []
            raise
        finally:
            self._is_busy = False

    def _get_ready(self, job: JobId) -> None:
        self.compute.prepare(PREFETCH_INTERVAL_S)
        self.records.chain.party.nursery.start_soon(supervised, job, self.preloader.load, self._finished_jobs[job])

    async def _is_certain_juror(self, contract: Contract) -> bool:
        chain = self.records.chain
        registry = await chain.ask(chain.party.ledger.roll, contract.terms.pool, job=contract.job)
        slot = await chain.slot(contract.job)
        jurors = capable_jurors(registry, slot + 1, contract.terms.memory_mb, contract.requester, contract.worker)
        return chain.party.me in jurors and len(jurors) <= JURORS_MAX

    async def _download(self, contract: Contract, preemption: trio.CancelScope) -> list[StoredFile]:
        """Download what is missing of a job's frozen weights, and return all of their files."""
        job = contract.job
        sources = (contract.worker,)
        data = self.records.data_of(job, contract.requester)
        order = decode_order(await ask_order(data.wire, job, contract.terms.spec_hash, sources))
        spare_bytes = HUB_BYTES_PER_MEMORY_BYTE * contract.terms.memory_mb * MICRO - order.hub_bytes
        if spare_bytes < 0:
            raise RemoteError("the order references more bytes on a hub than the contract's memory allows")
        with data.weights.reserved(order.hub_files, preemption) as key:
            await data.weights.fetch(key, order.hub_files, peers=data.hub_peers(sources, job), wait=False)
        files: list[StoredFile] = [(data.store, data.store.resolve(file.cid)) for file in order.hub_files]
        if not (cid := getattr(order, "fixed", None)):
            return files
        if data.blobs.size(cid) is None:
            room = data.store.room()
            max_bytes = min(spare_bytes, room - room // HEADROOM_DIVISOR)
            await data.lend(cid, sources, job=job, max_bytes=max_bytes, keep_cached=True)
        return [*files, (data.blobs, cid)]

    async def _cancel_when_closed(self, job: JobId, scope: trio.CancelScope) -> None:
        while True:
            await trio.sleep(CONTRACT_READ_S[1])
            if (contract := await self.records.chain.recent(job)) is None or contract.closed:
                return scope.cancel()
