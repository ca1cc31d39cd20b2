"""Receipts are compared with what the real program did, for as long as the chain exists."""

from dataclasses import replace

import pytest

from cyxnode.ledger.client.ledger import LedgerClient
from cyxnode.ledger.contracts.layout import LOCAL_PROGRAM_ID
from cyxnode.ledger.local import retention
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.ledger.wallet.receipts import chain_findings
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.statements import FLOAT32, award_message
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.evidence.frozen.receipt2 import Network
from cyxnode.protocol.evidence.verification import FailedClaim
from cyxnode.protocol.units import base58
from fuzz import sample_receipt
from fuzz.sample_receipt import JURORS, KEY, WORKER, awarded, receipt
from support.chain.ledger_world import CYX, SOL, founded, make_cluster, open_ledger, payment, wallet


class Chain:
    """A chain on which the sample contracts run."""

    async def open(self, monkeypatch, path=None):
        self.cluster = await founded(path)
        rpc = DirectRpc(self.cluster)
        self.where = (self.cluster.genesis_hash, LOCAL_PROGRAM_ID)
        self.buyer = await open_ledger(rpc, KEY)
        self.worker = await open_ledger(rpc, WORKER, stake=300 * CYX)
        for key in JURORS:
            await open_ledger(rpc, key, stake=300 * CYX, pools=(FLOAT32,))
        network = Network(*self.where, (await self.buyer.config()).treasury)
        for name, value in {"GENESIS": self.where[0], "WHERE": self.where, "NETWORK": network}.items():
            monkeypatch.setattr(sample_receipt, name, value)
        self.cluster.advance(self.cluster.unix_s)
        return self

    async def start(self, **announced):
        sample = awarded(instalments=2, **announced)
        terms = sample.contract.terms
        award = KEY.sign(award_message(*self.where, KEY.node_id, WORKER.node_id, terms))
        await self.worker.submit(ix.Start(KEY.node_id, terms, award))
        return sample

    async def claim(self, sample, *, seat=True):
        contract = sample.contract
        await self.worker.submit(ix.Claim(contract.job, contract.claims, contract.terms.instalment, contract.result))
        if seat:
            self.cluster.advance(self.cluster.unix_s)
            await self.worker.submit(ix.Seat(contract.job))

    async def judge(self, sample):
        approvals = tuple((approval.juror, approval.signature) for approval in sample.claims[-1].approvals)
        await self.worker.submit(ix.Judge(sample.contract.job, approvals))

    async def end(self, sample):
        await self.worker.submit(ix.Close(sample.contract.job))
        await self.buyer.submit(ix.Release(sample.contract.job))

    async def check(self, document):
        rpc = DirectRpc(self.cluster)
        return await chain_findings(document, LedgerClient(rpc, KEY, LOCAL_PROGRAM_ID), rpc)


async def test_only_claims_and_jurors_that_the_program_paid_are_confirmed(monkeypatch):
    chain = await Chain().open(monkeypatch)
    started = await chain.start()
    paid = started.paid(jurors=JURORS[:2])
    await chain.claim(paid)
    with pytest.raises(LocalError, match="no payment for claim 1"):
        await chain.check(receipt(paid))
    await chain.judge(paid)
    await chain.end(paid)
    assert (await chain.check(receipt(paid))).lines[1] == "chain: these 2 jurors were selected and paid"
    with pytest.raises(LocalError, match="was not paid as a juror"):
        await chain.check(receipt(started.paid(jurors=JURORS[1:])))
    with pytest.raises(LocalError, match=r"no payment for claim 1 with this result .*do not rely"):
        await chain.check(receipt(started.paid(jurors=JURORS[:2], result_bytes=1)))


async def test_a_repeated_claim_and_an_accepted_one_are_followed(monkeypatch):
    chain = await Chain().open(monkeypatch)
    started = await chain.start()
    balance = (await chain.worker.purse(WORKER.node_id)).balance
    await chain.claim(started.paid())
    repeated = replace(started, contract=replace(started.contract, claims=1)).paid(jurors=JURORS[:2])
    await chain.claim(repeated)
    await chain.judge(repeated)
    accepted = repeated.accepted()
    await chain.claim(accepted, seat=False)
    await chain.worker.submit(ix.Accept(accepted.contract.job, 1_000, accepted.claims[-1].acceptance))
    await chain.end(accepted)
    document = receipt(accepted)
    findings = await chain.check(document)
    assert findings.lines[0].endswith("was repeated unchanged as claim 2") and not findings.failures
    assert (await chain.worker.purse(WORKER.node_id)).balance - balance == document["paid"]["worker"]
    with pytest.raises(LocalError, match="was not paid as a juror"):
        await chain.check(receipt(repeated.delivered(jurors=JURORS[:2])))


async def test_failed_claims_are_confirmed_and_found(monkeypatch):
    chain = await Chain().open(monkeypatch)
    failed = (await chain.start(number=6)).paid()
    await chain.claim(failed, seat=False)
    await chain.end(failed)
    paid = (await chain.start()).paid(jurors=JURORS[:2])
    await chain.claim(paid)
    await chain.judge(paid)
    await chain.claim(paid.paid())
    await chain.end(paid)
    listed_failure = FailedClaim(base58(failed.contract.job), base58(WORKER.node_id), 1)
    omitted_failure = FailedClaim(base58(paid.contract.job), base58(WORKER.node_id), 2)
    assert (await chain.check(receipt(paid, failures=(listed_failure,)))).failures == [omitted_failure, listed_failure]
    for invented in (replace(listed_failure, worker=base58(JURORS[0].node_id)), replace(omitted_failure, number=1)):
        with pytest.raises(LocalError, match=r"receipt\.failed_claims"):
            await chain.check(receipt(paid, failures=(invented,)))


@pytest.mark.parametrize("has_plyvel", [True, False])
async def test_a_contract_outlives_the_history_in_memory_and_a_restart(monkeypatch, tmp_path, has_plyvel):
    monkeypatch.setattr(retention, "CHAIN_HISTORY_MAX", 3)
    monkeypatch.setattr("cyxnode.ledger.client.contract_calls.SIGNATURES_PAGE_MAX", 2)
    if not has_plyvel:
        monkeypatch.setattr("cyxnode.ledger.journal.plyvel", None)
    chain = await Chain().open(monkeypatch, tmp_path)
    paid = (await chain.start()).paid(jurors=JURORS[:2])
    await chain.claim(paid)
    await chain.judge(paid)
    await chain.end(paid)
    findings = await chain.check(receipt(paid))
    transfers = [chain.cluster.send(payment(chain.cluster, wallet("friend").pubkey(), SOL + n)) for n in range(4)]
    chain.cluster.close()
    chain.cluster = make_cluster(tmp_path)
    assert chain.cluster.count_transactions_since(0) == 3
    assert chain.cluster.transaction(transfers[0]) is None
    assert await chain.check(receipt(paid)) == findings
    chain.cluster.close()


async def test_registrations_displace_only_each_other(monkeypatch):
    monkeypatch.setattr(retention, "CHAIN_HISTORY_MAX", 1)
    monkeypatch.setattr(retention, "REGISTRATIONS_KEPT", 6)
    chain = await Chain().open(monkeypatch)
    stake = await chain.worker.submit(ix.Stake(CYX))
    registrations = [await chain.worker.submit(ix.CheckIn(FLOAT32, 1_000 + number)) for number in range(8)]
    assert list(filter(chain.cluster.transaction, registrations)) == registrations[2:]
    listed = [record.signature for record in chain.cluster.transactions_of(WORKER.node_id)]
    assert listed[::-1] == [stake, *registrations[2:]]
