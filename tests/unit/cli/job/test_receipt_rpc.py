"""`receipt verify --rpc` on the receipt of a job in three instalments, against the local chain that paid it."""

import json
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest
import trio
from msgspec import structs
from trio.testing import MockClock

from cyxnode.ledger.server.http import open_rpc_listeners, serve_rpc
from cyxnode.ledger.server.methods import RpcMethods
from cyxnode.protocol.contract.statements import award_message
from cyxnode.protocol.envelope.envelope import open_as, seal
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.evidence.frozen.receipt4 import ProvenStage
from cyxnode.protocol.evidence.frozen.receipt5 import approval
from cyxnode.protocol.evidence.receipt import NEWEST, open_receipt, sign_receipt
from cyxnode.protocol.messages.trade import Award
from cyxnode.protocol.units import NodeId
from support.market.laptop_world import open_laptop
from support.market.node_world import sample_request
from support.processes.commands import assert_one_line, in_process

pytestmark = pytest.mark.slow


def bought(order):
    async def buy():
        async with open_laptop() as laptop:
            laptop.submit(order)
            receipt = (await laptop.result()).receipt
            contract = laptop.job_log.account.started[0].contract
            return SimpleNamespace(
                receipt=receipt, cluster=laptop.world.cluster, key=laptop.peer.key, terms=contract.terms
            )

    return trio.run(buy, clock=MockClock(autojump_threshold=0))


@pytest.fixture(scope="module")
def job():
    return bought(sample_request(1_800))


def verify(job, receipt, folder):
    """The command's outcome with the chain. Offline, the receipt is valid."""
    (path := folder / "receipt.json").write_text(json.dumps(receipt))
    command = partial(in_process, folder, "receipt", "verify", str(path), "--json")
    assert command().returncode == 0

    async def with_chain():
        listeners, port = await open_rpc_listeners("127.0.0.1", 0)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve_rpc, RpcMethods(job.cluster).call, listeners)
            result = await trio.to_thread.run_sync(command, "--rpc", f"http://127.0.0.1:{port}")
            nursery.cancel_scope.cancel()
        return result

    return trio.run(with_chain)


def own_jurors(job, found, claims):
    """Keys of the buyer approve the second claim."""
    message = approval(found.network, found.award, claims[1].number, claims[1].file)
    keys = [KeyPair(bytes([number]) * 32) for number in range(1, 1 + len(claims[1].approvals))]
    forged = replace(claims[1], approvals=tuple((key.node_id, key.sign(message)) for key in keys))
    return {"claims": [claims[0], forged, claims[2]]}


def hidden_instalment(job, found, claims):
    return {"claims": claims[:-1]}


def other_treasury(job, found, claims):
    return {"network": replace(found.network, treasury=NodeId(job.key.node_id))}


def other_award(job, found, claims):
    """Forge another award with the same worker and price."""
    genesis = found.network.genesis
    terms = replace(job.terms, last_slot=job.terms.last_slot + 1)
    signature = job.key.sign(award_message(genesis, found.network.program, job.key.node_id, found.award.worker, terms))
    award = open_as(found.evidence.award, genesis, Award).message
    return {"award": seal(job.key, genesis, structs.replace(award, last_slot=terms.last_slot, signature=signature))}


def test_the_chain_confirms_all_instalments(job, tmp_path):
    result = verify(job, job.receipt, tmp_path)
    assert (result.returncode, len(job.receipt["instalments"])) == (0, 3), result.stderr
    assert json.loads(result.stdout)["checked"][-2:] == [
        f"chain: contract {job.receipt['job']} was started and finished",
        f"chain: these {len(job.receipt['verified_by'])} jurors were selected and paid",
    ]


@pytest.mark.parametrize(
    ("forge", "field"),
    [
        (own_jurors, "verified_by"),
        (hidden_instalment, "instalments"),
        (other_treasury, "network.treasury"),
        (other_award, "evidence.award"),
    ],
)
def test_the_chain_contradicts_a_forgery_that_holds_offline(job, forge, field, tmp_path):
    found = open_receipt(job.receipt)
    claims = [one.evidence for one in found.instalments]
    honest = {"network": found.network, "award": found.evidence.award, "order": found.evidence.order, "claims": claims}
    stage = ProvenStage(NEWEST.prove_claims(**honest | forge(job, found, claims)), found.evidence.order)
    forged = sign_receipt(job.receipt | NEWEST.derive_job([stage]), job.key)
    assert_one_line(verify(job, forged, tmp_path), f"receipt.{field}", 2)


def test_no_jurors_are_named_for_a_job_without_a_jury(tmp_path):
    job = bought(sample_request(100).with_terms(min_jury=0))
    result = verify(job, job.receipt, tmp_path)
    assert json.loads(result.stdout)["checked"][-1] == f"chain: contract {job.receipt['job']} was started and finished"
