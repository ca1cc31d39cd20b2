"""Downloads a claim's training states for a juror, from other jurors if possible and otherwise from the worker.

All jurors need the same states, so sharing them lets the worker upload each large state about once. Every state is
verified against the claim before it is cached, used or shared.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

import trio

from ...protocol.contract.accounts import Contract
from ...protocol.errors import ExecutionFailed, LocalError, PeerUnreachable, RemoteError, TransientError
from ...protocol.limits.deal import CHAIN_BACKOFF_S, SHOW_TRIES
from ...protocol.limits.verification import IN_MEMORY_MAX_BYTES, PASSED_ON_FROM_BYTES, SLICED_FROM_BYTES
from ...protocol.messages.deal import ClaimFile, ShowRequest
from ...protocol.ports.machine import Store
from ...protocol.tree import STATE, Part, ShownState
from ...protocol.units import NodeId, base58
from ..contract.state_transfer import fetch_state, max_state_bytes
from ..contract.watcher import log
from ..wire.protocols import SHOW, SHOW_AGAIN
from ..wire.wire import Wire

PEER_JURORS_MAX = 3
"""How many other jurors are tried. The first ones of the jury are used, since the worker summons them first."""
STATE_PER_RESULT_BYTE_MAX = 3
"""A result holds at least the weights, to which an optimizer adds up to two tensors of the same size."""
Key = tuple[int, Part, bytes]  # a leaf, a part, and its slices if it is not whole


@dataclass(slots=True)
class _Download:
    keys: frozenset[Key]
    max_bytes: int
    from_worker: bool = False
    finished: trio.Event = field(default_factory=trio.Event)


class ClaimStates:
    """A cache of the states of a contract's open claim.

    Downloads from other jurors may take `peer_timeout_s` in total, so that a stalling juror cannot use up an honest
    worker's time.
    """

    def __init__(self, wire: Wire, store: Store, contract: Contract, claim: ClaimFile, peer_timeout_s: float) -> None:
        assert contract.claim is not None
        self._wire = wire
        self._store = store
        self._contract = contract
        self._claim = claim
        self._jury = contract.claim.jury
        self._peer_timeout_s = peer_timeout_s
        self._cache: dict[Key, ShownState] = {}
        self._download: _Download | None = None
        self._download_lock = trio.Lock()
        self.shared = claim.result_bytes >= PASSED_ON_FROM_BYTES
        """Whether the states are large enough to be shared between jurors."""
        self._peer_jurors = [juror for juror in self._jury if juror != wire.me][:PEER_JURORS_MAX] if self.shared else []

    async def get(
        self, leaf: int, parts: Collection[Part], slices: bytes = b"", max_bytes: int = 0
    ) -> ShownState | None:
        """Return parts of the state at `leaf`, downloading them if necessary, or None if no source provides them.

        By default they may have as many bytes as the contract allows. Raises ExecutionFailed if our disk is full.
        """
        max_bytes = max_bytes or max_state_bytes(self._contract.terms)
        if self._missing(leaf, parts, slices):
            async with self._download_lock:
                missing = self._missing(leaf, parts, slices)
                if missing and not await self._load(leaf, missing, slices, max_bytes):
                    return None
        states = {part: self._cache[leaf, part, slices] for part in parts}
        first_state = next(iter(states.values()))
        return ShownState(
            {part: state.parts[part] for part, state in states.items()}, first_state.hashes, first_state.proof
        )

    async def download_ahead(self, drawn: Sequence[int]) -> None:
        """Download what the check of each drawn step begins with, while the juror loads the model or computes.

        No size has been checked against the model yet, so the claim's result limits them. This stops at the first
        failure, which the verification meets and reports when it asks for that state.
        """
        state_bytes = STATE_PER_RESULT_BYTE_MAX * self._claim.result_bytes
        is_small = state_bytes <= SLICED_FROM_BYTES
        get = partial(
            self.get, max_bytes=min(max(state_bytes, IN_MEMORY_MAX_BYTES), max_state_bytes(self._contract.terms))
        )
        with suppress(ExecutionFailed):
            for unit in drawn:
                if unit > 1 and not await get(unit - 1, STATE if is_small else (Part.WEIGHTS, Part.BUFFERS)):
                    return
                if is_small and not await get(unit, (Part.GRADIENT, Part.BUFFERS)):
                    return

    def _missing(self, leaf: int, parts: Collection[Part], slices: bytes) -> list[Part]:
        return [part for part in parts if (leaf, part, slices) not in self._cache]

    async def _load(self, leaf: int, parts: Sequence[Part], slices: bytes, max_bytes: int) -> bool:
        """Download parts into the cache, and return whether a source has provided them."""
        download = self._download = _Download(frozenset((leaf, part, slices) for part in parts), max_bytes)
        try:
            request = ShowRequest(self._contract.job, leaf, tuple(parts), slices)
            if (fetched_state := await self._fetch(request, download)) is not None:
                self._cache |= dict.fromkeys(download.keys, fetched_state)
            return fetched_state is not None
        except LocalError as error:
            raise ExecutionFailed(f"a checkpoint cannot be stored: {error}") from None
        finally:
            self._download = None
            download.finished.set()

    async def pass_on(self, requester: NodeId, leaf: int, part: Part, slices: bytes) -> ShownState | None:
        """Return a state for another juror, waiting for it if it is being downloaded.

        A requester that precedes us in the jury waits only for a download from the worker, so two jurors never wait for
        each other.
        """
        download = self._download
        if download is not None and (leaf, part, slices) in download.keys and requester in self._jury:
            is_later = self._jury.index(requester) > self._jury.index(self._wire.me)
            if is_later or download.from_worker:
                await download.finished.wait()
        return self._cache.get((leaf, part, slices))

    async def _fetch(self, request: ShowRequest, download: _Download) -> ShownState | None:
        # Buffers and slices are small. Activation masks have no proof, so the worker sends them.
        is_large = request.parts != (Part.BUFFERS,)
        if is_large and Part.SIDES not in request.parts and not request.slices:
            fetched_state = None
            deadline = trio.current_time() + self._peer_timeout_s
            with trio.move_on_at(deadline):
                for juror in tuple(self._peer_jurors):
                    fetched_state = fetched_state or await self._fetch_from(
                        SHOW_AGAIN, juror, request, download.max_bytes, tries=1
                    )
            self._peer_timeout_s = max(0.0, deadline - trio.current_time())
            if fetched_state is not None:
                return fetched_state
        download.from_worker = True
        return await self._fetch_from(SHOW, self._contract.worker, request, download.max_bytes, tries=SHOW_TRIES)

    async def _fetch_from(
        self, protocol: str, node: NodeId, request: ShowRequest, max_bytes: int, tries: int
    ) -> ShownState | None:
        log_fields = {"job": base58(self._contract.job), "peer": base58(node)}
        for _ in range(tries):
            try:
                return await fetch_state(self._wire, self._store, node, protocol, request, self._claim, max_bytes)
            except (PeerUnreachable, TransientError) as error:
                log.info("checkpoint not provided", **log_fields, cause=str(error))
                await trio.sleep(CHAIN_BACKOFF_S[0])
            except RemoteError as error:
                log.warning("the checkpoint provided is not the one requested", **log_fields, cause=str(error))
                break
        self._peer_jurors = [juror for juror in self._peer_jurors if juror != node]
        return None
