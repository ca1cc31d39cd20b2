"""The receipt of a job in stages proves each of them, and that each began where the one before ended."""

from __future__ import annotations

import json
from copy import deepcopy
from functools import cache

import pytest
import trio
from click.testing import CliRunner
from msgspec import UNSET
from trio.testing import MockClock

from cyxnode.cli.job.receipt import receipt as receipt_command
from cyxnode.executor.inprocess.simulated import REFERENCE_ENTRIES
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.ledger.wallet.receipts import check_on_chain
from cyxnode.protocol.errors import LocalError, RemoteError
from cyxnode.protocol.evidence.frozen.receipt4 import is_leaf
from cyxnode.protocol.evidence.receipt import STAGED, contract_receipts, load_receipt, sign_receipt, verify_receipt
from cyxnode.protocol.order import decode_order
from cyxnode.protocol.tree import Tree
from cyxnode.simulation.world.world import STAKE
from laptop_world import MACHINE, open_laptop
from node_world import wish

pytestmark = pytest.mark.slow


@cache
def staged():
    """A receipt of three stages, its buyer's key, what left the purse, and what the chain confirms."""

    async def play():
        async with open_laptop() as laptop:
            laptop.submit(wish(1_800))
            receipt, world = (await laptop.result()).receipt, laptop.world
            ledger, rpc = world.ledger(laptop.peer.key), DirectRpc(world.cluster)
            lines = [line for one in contract_receipts(receipt) for line in await check_on_chain(one, ledger, rpc)]
            return receipt, laptop.peer.key, await laptop.spent(), lines

    return trio.run(play, clock=MockClock(autojump_threshold=0))


def test_it_covers_all_stages_and_all_that_was_paid(tmp_path):
    receipt, _, spent, on_chain = staged()
    stages = receipt["stages"]
    assert (receipt["version"], len(stages), receipt["total"]["paid_micro_cyx"]) == (6, 3, spent)
    assert [one["first_unit"] + one["units"]["paid"] for one in stages] == [
        *(one["first_unit"] for one in stages[1:]),
        1_800,
    ]
    assert all(any(one["job"] in line for line in on_chain) for one in stages)
    (path := tmp_path / "receipt.json").write_text(json.dumps(receipt))
    assert load_receipt(path.read_bytes()) == receipt
    verified = CliRunner().invoke(receipt_command, ["verify", str(path)]).output
    assert (
        verified.count("started from the final checkpoint of the previous stage") == 2
        and "1800 of 1800 units" in verified
    )
    assert "total paid" in CliRunner().invoke(receipt_command, ["show", str(path)]).output


def test_its_compute_time_is_that_of_all_stages():
    receipt = staged()[0]
    times = [one["metrics"]["compute_time_ms"] for one in receipt["stages"]]
    assert receipt["total"]["compute_time_ms"] == sum(times) and min(times) > 0
    assert "gpu_utilization_ppm" not in receipt["total"]


def flip(text):
    return text[:-1] + ("0" if text[-1] != "0" else "1")


FORGERIES = {
    "a stage left out": lambda stages: stages.pop(1),
    "the first stage left out": lambda stages: stages.pop(0),
    "the last stage left out": lambda stages: stages.pop(),
    "a stage twice": lambda stages: stages.insert(1, stages[0]),
    "another last state": lambda stages: stages[0].update(last_leaf=flip(stages[0]["last_leaf"])),
    "another first state": lambda stages: stages[1]["first_proof"].append(stages[1]["first_proof"].pop(0)),
    "another order": lambda stages: stages[1].update(order=flip(stages[1]["order"])),
    "a proof said to be there": lambda stages: stages[1].update(first_proof=[]),
    "less paid": lambda stages: stages[0]["paid"].update(worker=1),
    "jurors of another stage": lambda stages: stages[0]["evidence"].update(opinions=stages[1]["evidence"]["opinions"]),
}


@pytest.mark.parametrize("forgery", FORGERIES)
def test_not_even_its_buyer_can_change_the_stages(forgery):
    receipt, key, _, _ = staged()
    forged = deepcopy(receipt)
    FORGERIES[forgery](forged["stages"])
    with pytest.raises(LocalError) as refused:
        verify_receipt(sign_receipt(forged, key))
    assert refused.value.field.startswith("receipt.stages")


def test_later_stages_inherit_the_reference_for_dead_steps():
    orders = [decode_order(bytes.fromhex(one["order"])) for one in staged()[0]["stages"]]
    assert [one.reference_entries for one in orders] == [UNSET, REFERENCE_ENTRIES, REFERENCE_ENTRIES]


@pytest.mark.parametrize("change", [lambda step: "", lambda step: "00" * 36, lambda step: step + "00"])
def test_the_last_step_of_a_stage_is_proven_with_its_state(change):
    receipt, key, _, _ = staged()
    forged = deepcopy(receipt)
    forged["stages"][0]["last_step"] = change(forged["stages"][0]["last_step"])
    with pytest.raises(LocalError, match="does not prove its last state"):
        verify_receipt(sign_receipt(forged, key))


def test_the_total_follows_from_the_stages():
    receipt, key, _, _ = staged()
    with pytest.raises(LocalError, match="does not follow"):
        verify_receipt(sign_receipt({**receipt, "total": {**receipt["total"], "paid_micro_cyx": 1}}, key))
    stages = [STAGED.open_stage(receipt["network"], one) for one in receipt["stages"]]
    with pytest.raises(RemoteError, match="the stage before ended with"):
        STAGED.derive_stages([stages[0], stages[2]])


@pytest.mark.parametrize("count", [1, 2, 3, 7, 8, 13])
def test_the_frozen_proof_check_agrees_with_the_live_tree(count):
    leaves = [bytes([number]) * 32 for number in range(count)]
    tree = Tree(leaves)
    for index, leaf in enumerate(leaves):
        assert is_leaf(tree.root, count, index, leaf, tree.proof(index))
        assert not is_leaf(tree.root, count, index, b"x" * 32, tree.proof(index))


async def test_predictions_are_chained_by_their_outputs(autojump_clock):
    from predict_orders import PredictCompute, asked, assert_outputs

    wished, wanted = asked()
    async with open_laptop(0) as laptop:
        for number in range(5):
            peer = laptop.world.new_peer(f"node{number}", MACHINE, micro_cyx=STAKE)
            peer.compute = PredictCompute(quits=wished.units // 2 + 1)
            await laptop.world.start(peer)
        laptop.submit(wished)
        ended = await laptop.result()
    assert_outputs(ended.result, wanted)
    assert verify_receipt(ended.receipt) and [one["chained"] for one in ended.receipt["stages"]] == [True, True]
