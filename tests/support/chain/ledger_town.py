"""A buyer, a worker and seven jurors on the real program, each with its own LedgerClient."""

from __future__ import annotations

from dataclasses import replace

from cyxnode.ledger.contracts.layout import LOCAL_PROGRAM_ID
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.accounts import Terms
from cyxnode.protocol.contract.draw import majority
from cyxnode.protocol.contract.statements import FLOAT32, acceptance_message, approval_message, award_message, job_id
from cyxnode.protocol.envelope.identity import KeyPair
from support.chain.ledger_world import CYX, open_ledger

KEYS = [KeyPair(bytes([number]) * 32) for number in range(1, 10)]
BUYER, WORKER = KEYS[:2]
BY_ID = {key.node_id: key for key in KEYS}
TERMS = Terms(
    number=1, pool=FLOAT32, spec_hash=b"s" * 32, price=50 * CYX, fee=50_000, units=10, instalment=4, memory_mb=8_000,
    min_jury=3, judging_slots=4_500, last_slot=10**9, work_price=49 * CYX, work_slots=1_000, judged_mflop=1, fetch_mb=1,
)  # fmt: skip


def start(genesis, **changes):
    """The instruction by which WORKER starts a contract of BUYER."""
    terms = replace(TERMS, **changes)
    award = award_message(genesis, LOCAL_PROGRAM_ID, BUYER.node_id, WORKER.node_id, terms)
    return ix.Start(BUYER.node_id, terms, BUYER.sign(award))


class Town:
    def __init__(self, cluster, ledgers):
        self.cluster = cluster
        self.ledgers = ledgers
        self.network = (cluster.genesis_hash, LOCAL_PROGRAM_ID)
        self.buyer, self.worker = ledgers[:2]

    @classmethod
    async def open(cls, cluster, rpc):
        town = cls(cluster, [await open_ledger(rpc, key, stake=300 * CYX, pools=(FLOAT32,)) for key in KEYS])
        town.pass_slot()
        return town

    def pass_slot(self):
        self.cluster.advance(self.cluster.unix_s)

    async def start(self, number=1, **changes):
        await self.worker.submit(start(self.cluster.genesis_hash, number=number, **changes))
        return await self.buyer.contract(job_id(BUYER.node_id, number))

    async def claim(self, job, units=4, *, seat=True):
        contract = await self.buyer.contract(job)
        number = contract.claims + 1
        digest = contract.claim.digest if contract.claim else bytes([number]) * 32
        await self.worker.submit(ix.Claim(job, number, units, digest))
        self.pass_slot()
        if seat:
            await self.worker.submit(ix.Seat(job))
        return await self.buyer.contract(job)

    async def judge(self, seated):
        claim = seated.claim
        message = approval_message(*self.network, seated, claim.number, claim.units, claim.digest)
        signers = claim.jury[: majority(len(claim.jury))]
        await self.worker.submit(ix.Judge(seated.job, tuple((one, BY_ID[one].sign(message)) for one in signers)))
        return signers

    async def accept(self, contract, units):
        signature = BUYER.sign(acceptance_message(*self.network, contract, units))
        await self.worker.submit(ix.Accept(contract.job, units, signature))
