"""A hub that fails is nobody's cheating; an announce that misstates what comes from a hub is the buyer's."""

from __future__ import annotations

from types import SimpleNamespace

import msgspec
import pytest
import trio
from msgspec.structs import replace

from cyxnode.protocol.contract.statements import job_id
from cyxnode.protocol.hub import HubFile, HubTensor, access_key, access_proof
from cyxnode.protocol.order import decode_order, encode_order, order_hash
from cyxnode.protocol.ports.hub import HubFailed
from cyxnode.scheduler.buyer.auction.auction import Sold, Unsold
from cyxnode.scheduler.contract.events import Declined
from sale_world import ORDER, announce, sale, world

FILE = HubFile(
    repository="me/model", revision="c0" * 20, path="model.safetensors", sha256=bytes(32), size=5_000_000,
    tensors=(HubTensor(0, "float32", 8),),
)  # fmt: skip
WITH_HUB = encode_order(replace(decode_order(ORDER), hub=(FILE,)))


@pytest.mark.parametrize(
    ("hub_mb", "stalls", "said", "blamed"),
    [
        (5, False, "answers HTTP 503", False),
        (5, True, "were not downloaded from the hub", False),
        (0, False, "differs from the announcement", True),
        (6, False, "differs from the announcement", True),  # it would lower the jurors' fee
    ],
)
async def test_who_is_blamed(hub_mb, stalls, said, blamed, autojump_clock) -> None:
    async def lend_hub_file(*arguments, **named):
        if stalls:
            await trio.sleep_forever()
        raise HubFailed("the hub answers HTTP 503")

    async with world() as made:
        seller, buying = await made.seller(), await made.buyer()
        seller.data.lend_hub_file = lend_hub_file
        told = announce(spec_hash=order_hash(WITH_HUB), data_mb=7, judged_mb=7, hub_mb=hub_mb)
        one, news = sale(buying, told, WITH_HUB)
        assert isinstance(await one.run(), Unsold) and not made.chain.program.contracts
        assert any(said in fact.hint for _, fact in news if isinstance(fact, Declined))
        assert bool(seller.bidder.ignored["train"].remaining_s(buying.party.me, seller.bidder.now_ms())) == blamed


GATED = replace(FILE, gated=True)
WITH_GATED = replace(decode_order(ORDER), hub=(GATED,))
WEIGHTS = bytes(range(251)) * 20_000


@pytest.mark.parametrize(
    ("has_token", "known", "buyer", "said"),
    [
        (True, WEIGHTS, None, ""),
        (True, bytes(FILE.size), None, "has not proved"),
        (True, WEIGHTS, bytes(32), "has not proved"),  # the proof of somebody else's announcement
        (True, None, None, "disagree on whether the weights are gated"),
        (False, WEIGHTS, None, "does not download gated models"),
    ],
    ids=["access", "no access", "copied proof", "no proof", "no token"],
)
async def test_gated_weights_are_only_for_a_buyer_who_has_them(has_token, known, buyer, said, autojump_clock) -> None:
    async def lend_hub_file(*arguments, **named):
        return WEIGHTS

    async def read(cid, start, count):
        return WEIGHTS[start : start + count]

    async with world() as made:
        seller, buying, order = await made.seller(has_hub_token=has_token), await made.buyer(), encode_order(WITH_GATED)
        seller.data.lend_hub_file, seller.data.store = lend_hub_file, SimpleNamespace(resolve=str, read=read)
        key = known and access_key(known[at : at + count] for at, count in GATED.samples(WITH_GATED.secret))
        proof = access_proof(key, job_id(buyer or buying.party.me, 1)) if key else msgspec.UNSET
        told = announce(spec_hash=order_hash(order), data_mb=7, judged_mb=7, access=proof)
        one, news = sale(buying, told, order)
        outcome = await one.run()
        assert isinstance(outcome, Unsold if said else Sold) and bool(seller.compute.opened) != bool(said)
        assert not said or any(said in fact.hint for _, fact in news if isinstance(fact, Declined))
        assert has_token or "(1 node without access to the gated model)" in outcome.why
