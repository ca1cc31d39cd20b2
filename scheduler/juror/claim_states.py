"""Downloads the states of one claim for a juror: from fellow jurors that have them, else from the worker.

All jurors ask for the same states, so the worker's uplink carries each large one about once. Whatever its source, a
state is proven against the claim before it is kept, used or passed on.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field

import trio

from ...protocol.contract.accounts import Contract
from ...protocol.errors import ExecutionFailed, LocalError, PeerUnreachable, RemoteError, TransientError
from ...protocol.limits.deal import CHAIN_AGAIN_S, SHOW_TRIES
from ...protocol.limits.verification import PASSED_ON_FROM_BYTES
from ...protocol.messages.deal import ClaimFile, ShowRequest
from ...protocol.ports.machine import Store
from ...protocol.tree import Part, ShownState
from ...protocol.units import NodeId, base58
from ..contract.state_transfer import fetch_state, state_most_bytes
from ..contract.watcher import log
from ..wire.protocols import SHOW, SHOW_AGAIN
from ..wire.wire import Wire

FELLOWS_ASKED = 3  # the first ones of the draw: the worker summons them in that order
Key = tuple[int, Part, bytes]  # a leaf, a part, and its slices if it is not whole


@dataclass(slots=True)
class _Download:
    keys: frozenset[Key]
    from_worker: bool = False
    over: trio.Event = field(default_factory=trio.Event)


class ClaimStates:
    """The states of a contract's open claim. Fellow jurors get `fellows_s` in all, so that one that stalls cannot use
    up the time of an honest worker."""

    def __init__(self, wire: Wire, store: Store, contract: Contract, claim: ClaimFile, fellows_s: float) -> None:
        assert contract.claim is not None
        self._wire = wire
        self._store = store
        self._contract = contract
        self._claim = claim
        self._jury = contract.claim.jury
        self._fellows_s = fellows_s
        self._kept: dict[Key, ShownState] = {}
        self._download: _Download | None = None
        self.shared = claim.result_bytes >= PASSED_ON_FROM_BYTES
        """Whether the states are large enough to be passed on."""
        self._fellows = [juror for juror in self._jury if juror != wire.me][:FELLOWS_ASKED] if self.shared else []

    async def get(self, leaf: int, parts: Collection[Part], slices: bytes = b"") -> ShownState | None:
        """The port Show. Raises ExecutionFailed when our disk is full."""
        if missing := [part for part in parts if (leaf, part, slices) not in self._kept]:
            download = self._download = _Download(frozenset((leaf, part, slices) for part in missing))
            try:
                asked = ShowRequest(self._contract.job, leaf, tuple(one.value for one in missing), slices)
                if (found := await self._fetch(asked, download)) is None:
                    return None
                self._kept |= dict.fromkeys(download.keys, found)
            except LocalError as error:
                raise ExecutionFailed(f"a checkpoint cannot be stored: {error}") from None
            finally:
                self._download = None
                download.over.set()
        shown = {part: self._kept[leaf, part, slices] for part in parts}
        one = next(iter(shown.values()))
        return ShownState({part: state.parts[part] for part, state in shown.items()}, one.hashes, one.proof)

    async def pass_on(self, asker: NodeId, leaf: int, part: Part, slices: bytes) -> ShownState | None:
        """What we have, or are just getting. A juror waits for a later one of the draw only while that downloads from
        the worker, so no two wait for each other."""
        download = self._download
        if download is not None and (leaf, part, slices) in download.keys and asker in self._jury:
            is_later = self._jury.index(asker) > self._jury.index(self._wire.me)
            if is_later or download.from_worker:
                await download.over.wait()
        return self._kept.get((leaf, part, slices))

    async def _fetch(self, asked: ShowRequest, download: _Download) -> ShownState | None:
        # Whole weights are nearly all of the bytes. Activation masks have no proof, so they come from the worker.
        if Part.WEIGHTS.value in asked.parts and Part.SIDES.value not in asked.parts and not asked.slices:
            found = None
            ends_s = trio.current_time() + self._fellows_s
            with trio.move_on_at(ends_s):
                for fellow in tuple(self._fellows):
                    found = found or await self._ask(SHOW_AGAIN, fellow, asked, tries=1)
            self._fellows_s = max(0.0, ends_s - trio.current_time())
            if found is not None:
                return found
        download.from_worker = True
        return await self._ask(SHOW, self._contract.worker, asked, tries=SHOW_TRIES)

    async def _ask(self, protocol: str, node: NodeId, asked: ShowRequest, tries: int) -> ShownState | None:
        names = {"job": base58(self._contract.job), "peer": base58(node)}
        most = state_most_bytes(self._contract.terms)
        for _ in range(tries):
            try:
                return await fetch_state(self._wire, self._store, node, protocol, asked, self._claim, most)
            except (PeerUnreachable, TransientError) as error:
                log.info("checkpoint not provided", **names, cause=str(error))
                await trio.sleep(CHAIN_AGAIN_S[0])
            except RemoteError as error:
                log.warning("the checkpoint provided is not the one requested", **names, cause=str(error))
                break
        self._fellows = [fellow for fellow in self._fellows if fellow != node]
        return None
