"""A juror verifies the checkpoints that a worker sends against the claim, and limits their size."""

from __future__ import annotations

import dataclasses
import gc
import mmap
import struct
from collections.abc import Mapping
from dataclasses import replace

import msgspec
import pytest
import trio

from cyxnode.executor.inprocess.hash_chain import hashes_of, parts_of, states
from cyxnode.p2p.memory.stream import MemoryStream
from cyxnode.p2p.store.store import file_store
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import CyxError, LocalError
from cyxnode.protocol.evidence.slices import encode_slices
from cyxnode.protocol.limits.shared import STATE_MAX_BYTES
from cyxnode.protocol.messages.deal import ClaimFile, PartHeader, ShowRequest
from cyxnode.protocol.ports.transport import Stream
from cyxnode.protocol.tree import STATE, Part, ShownState, Tree, leaf_hash
from cyxnode.protocol.units import JobId, NodeId
from cyxnode.scheduler.contract import state_transfer
from cyxnode.scheduler.contract.state_transfer import StateLookup, fetch_state, show
from cyxnode.scheduler.data.places import PeerLimiter
from cyxnode.scheduler.wire.supervision import plain_nursery
from cyxnode.scheduler.wire.wire import Wire
from cyxnode.simulation.world.clock import VirtualClock

WORKER = KeyPair(b"w" * 32)
JUROR = KeyPair(b"j" * 32)
ORDER = b"order"
JOB = JobId(b"J" * 32)
STATES = states(ORDER, 10, first=b"w" * 32)
TREE = Tree([leaf_hash(hashes_of(weights)) for weights in STATES])
CLAIM = ClaimFile(
    spec_hash=bytes(32),
    units=10,
    charged=10,
    root=TREE.root,
    losses=b"",
    result="b" + "a" * 40,
    result_bytes=1,
    ended="",
)
REQUEST = ShowRequest(job=JOB, leaf=4, parts=(Part.WEIGHTS,))


class SingleStreamTransport:
    """A transport of which only the one stream is used."""

    def __init__(self, stream: Stream) -> None:
        self.stream = stream

    async def open_stream(self, node: NodeId, protocol: str) -> Stream:
        await trio.lowlevel.checkpoint()
        return self.stream


def proven(leaf: int, part: Part = Part.WEIGHTS) -> ShownState:
    return ShownState({part: parts_of(STATES[leaf])[part]}, hashes_of(STATES[leaf]), TREE.proof(leaf))


async def fetch_as_juror(
    answers: Mapping[Part, ShownState | None],
    *,
    asker: KeyPair = JUROR,
    show_request: ShowRequest = REQUEST,
    most_bytes: int = STATE_MAX_BYTES,
    rebuilt_s: float = 0,
    store=None,
) -> ShownState | None:
    """Return the state that a juror fetches from a worker that serves `answers`."""
    ours, theirs = MemoryStream.pair(
        WORKER.node_id, JUROR.node_id, lambda act: act(), lambda act: act(), lambda *_: None
    )
    wires = [
        Wire(SingleStreamTransport(end), key, bytes(32), VirtualClock())
        for end, key in ((ours, WORKER), (theirs, asker))
    ]  # type: ignore[arg-type]
    results: list[ShownState | None] = []

    async def find(_leaf: int, part: Part, _slices: bytes) -> ShownState | None:
        await trio.sleep(rebuilt_s)
        return answers[part]

    async def authorize(_asker: NodeId, _job: JobId) -> StateLookup:
        await trio.lowlevel.checkpoint()
        return find

    async with plain_nursery() as nursery:
        nursery.start_soon(_quietly, show, wires[0], ours, authorize, PeerLimiter(1))
        results.append(await fetch_state(wires[1], store, WORKER.node_id, "/show", show_request, CLAIM, most_bytes))
    return results[0]


async def _quietly(action, *arguments) -> None:  # type: ignore[no-untyped-def]
    try:
        await action(*arguments)
    except CyxError:
        await arguments[1].reset()


async def test_parts_arrive_with_their_proof() -> None:
    hashes = hashes_of(STATES[4])
    all_parts = {part: proven(4, part) for part in STATE}
    state = ShownState(parts_of(STATES[4]), hashes, TREE.proof(4))
    assert await fetch_as_juror(all_parts, show_request=msgspec.structs.replace(REQUEST, parts=STATE)) == state
    assert await fetch_as_juror(all_parts) == dataclasses.replace(state, parts=all_parts[Part.WEIGHTS].parts)
    assert await fetch_as_juror({Part.WEIGHTS: None}) is None
    half = {**all_parts, Part.SQUARES: None}
    assert (
        await fetch_as_juror(half, show_request=msgspec.structs.replace(REQUEST, parts=(Part.WEIGHTS, Part.SQUARES)))
        is None
    ), "a part that is hidden hides all"


async def test_activation_masks_need_no_hash_in_the_claim() -> None:
    masks = dataclasses.replace(proven(4), parts={Part.SIDES: b"as they fell"})
    received_state = await fetch_as_juror(
        {Part.SIDES: masks}, show_request=msgspec.structs.replace(REQUEST, parts=(Part.SIDES,))
    )
    assert received_state is not None and received_state.parts == {Part.SIDES: b"as they fell"}
    received_state.check(TREE.root, 11, 4)


async def test_activation_masks_have_their_own_size_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state_transfer, "MASKS_MAX_BYTES", 3)
    masks = dataclasses.replace(proven(4), parts={Part.SIDES: b"long"})
    with pytest.raises(CyxError, match="cannot have 4 bytes"):
        await fetch_as_juror({Part.SIDES: masks}, show_request=msgspec.structs.replace(REQUEST, parts=(Part.SIDES,)))


@pytest.mark.parametrize(
    "answer",
    [
        proven(5),
        replace(proven(4), parts={Part.WEIGHTS: parts_of(STATES[4])[Part.MOMENTS]}),
        replace(proven(4), parts={Part.WEIGHTS: parts_of(STATES[4])[Part.WEIGHTS][:-1] + b"x"}),
        replace(proven(4), hashes=proven(5).hashes),
        replace(proven(4), hashes=hashes_of(STATES[4], STATES[3])),
        replace(proven(4), proof=proven(4).proof[1:]),
        replace(proven(4), proof=()),
    ],
)
async def test_a_state_that_does_not_match_the_claim_is_rejected(answer: ShownState) -> None:
    with pytest.raises(CyxError):
        await fetch_as_juror({Part.WEIGHTS: answer})


async def test_the_size_limit_applies_to_the_sum_of_all_parts() -> None:
    parts = {part: proven(4, part) for part in STATE}
    whole = msgspec.structs.replace(REQUEST, parts=STATE)
    size = sum(len(one.parts[part]) for part, one in parts.items())
    assert await fetch_as_juror(parts, show_request=whole, most_bytes=size) is not None
    with pytest.raises(CyxError, match="a checkpoint cannot have"):
        await fetch_as_juror(parts, show_request=whole, most_bytes=size - 1)


async def test_a_juror_waits_while_a_state_is_rebuilt(autojump_clock) -> None:
    assert await fetch_as_juror({Part.WEIGHTS: proven(4)}, rebuilt_s=900) == proven(4)


@pytest.mark.slow
async def test_a_large_part_is_mapped_from_a_file_that_is_freed_with_it(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(state_transfer, "IN_MEMORY_MAX_BYTES", 100)
    store = file_store(tmp_path, 10_000, VirtualClock())
    room = store.room()
    received_state = await fetch_as_juror({Part.WEIGHTS: proven(4)}, store=store)
    assert received_state == proven(4) and isinstance(received_state.parts[Part.WEIGHTS].obj, mmap.mmap)
    assert store.room() == room - 256 and not list(tmp_path.iterdir())
    del received_state
    gc.collect()
    assert store.room() == room
    with pytest.raises(LocalError, match="disk"):
        await fetch_as_juror({Part.WEIGHTS: proven(4)}, store=file_store(tmp_path, 200, VirtualClock()))


async def test_slices_are_proven_before_they_are_kept() -> None:
    request = msgspec.structs.replace(REQUEST, slices=encode_slices([0]))
    opening = struct.pack("<Q", 256) + proven(4).parts[Part.WEIGHTS]
    right, wrong = (replace(proven(4), parts={Part.WEIGHTS: one}) for one in (opening, opening[:-1] + b"x"))
    assert await fetch_as_juror({Part.WEIGHTS: right}, show_request=request) == right
    with pytest.raises(CyxError, match="slices do not match the claim"):
        await fetch_as_juror({Part.WEIGHTS: wrong}, show_request=request)


async def test_a_request_signed_by_another_key_than_the_peers_is_rejected() -> None:
    with pytest.raises(CyxError):
        await fetch_as_juror({Part.WEIGHTS: proven(4)}, asker=KeyPair(b"x" * 32))


async def test_a_state_above_the_maximum_size_is_rejected() -> None:
    head = PartHeader(size=STATE_MAX_BYTES + 1, parts=proven(4).hashes.state, proof=proven(4).proof)
    ours, theirs = MemoryStream.pair(
        WORKER.node_id, JUROR.node_id, lambda act: act(), lambda act: act(), lambda *_: None
    )
    await ours.send(Wire(SingleStreamTransport(ours), WORKER, bytes(32), VirtualClock()).seal(head))  # type: ignore[arg-type]
    with pytest.raises(CyxError, match="a checkpoint cannot have"):
        await fetch_state(
            Wire(SingleStreamTransport(theirs), JUROR, bytes(32), VirtualClock()),
            None,
            WORKER.node_id,
            "/show",
            REQUEST,
            CLAIM,
            STATE_MAX_BYTES,
        )  # type: ignore[arg-type]
