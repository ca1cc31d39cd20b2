"""A receipt of instalments, compared with what the real program did."""

import pytest

from cyxnode.ledger.contracts.layout import LOCAL_PROGRAM_ID
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.ledger.wallet.receipts import check_on_chain
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.statements import FLOAT32, award_message
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.evidence.frozen.receipt2 import Network
from fuzz import sample_receipt
from fuzz.sample_receipt import JURORS, KEY, WORKER, awarded, receipt
from ledger_world import CYX, founded, open_ledger


async def test_only_claims_and_jurors_that_the_program_paid_are_confirmed(monkeypatch):
    cluster = await founded()
    rpc, where = DirectRpc(cluster), (cluster.genesis_hash, LOCAL_PROGRAM_ID)
    buyer, worker = await open_ledger(rpc, KEY), await open_ledger(rpc, WORKER, stake=300 * CYX)
    for key in JURORS:
        await open_ledger(rpc, key, stake=300 * CYX, pools=(FLOAT32,))
    network = Network(*where, (await buyer.config()).treasury)
    for name, value in {"GENESIS": where[0], "WHERE": where, "NETWORK": network}.items():
        monkeypatch.setattr(sample_receipt, name, value)
    started = awarded(instalments=2)
    paid, terms, job = started.paid(jurors=JURORS[:2]), started.contract.terms, started.contract.job
    cluster.advance(cluster.unix_s)
    award = KEY.sign(award_message(*where, KEY.node_id, WORKER.node_id, terms))
    await worker.submit(ix.Start(KEY.node_id, terms, award), ix.Claim(job, 1, terms.instalment, paid.contract.result))
    cluster.advance(cluster.unix_s)
    await worker.submit(ix.Seat(job))
    with pytest.raises(LocalError, match="no payment for claim 1"):
        await check_on_chain(receipt(paid), buyer, rpc)
    approvals = tuple((one.juror, one.signature) for one in paid.claims[0].approvals)
    await worker.submit(ix.Judge(job, approvals), ix.Close(job))
    await buyer.submit(ix.Release(job))
    assert (await check_on_chain(receipt(paid), buyer, rpc))[1] == "chain: these 2 jurors were selected and paid"
    with pytest.raises(LocalError, match="was not paid as a juror"):
        await check_on_chain(receipt(started.paid(jurors=JURORS[1:])), buyer, rpc)
