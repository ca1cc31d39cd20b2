"""A local or private chain selects the jury of every claim itself."""

from contextlib import closing

from cyxnode.ledger.client.ledger import LedgerClient
from cyxnode.ledger.contracts.layout import LOCAL_PROGRAM_ID
from cyxnode.ledger.deployment.founding import program_elf
from cyxnode.ledger.deployment.genesis import ensure_genesis
from cyxnode.ledger.deployment.network import DeploymentPlan
from cyxnode.ledger.private.chain import CHAIN_FOLDER, open_private_chain
from cyxnode.ledger.private.quotas import MemberLimits
from cyxnode.ledger.runtime.addresses import local_keypair
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.ledger.server.http import open_rpc_listeners
from cyxnode.protocol.contract.instructions import Claim
from support.chain.ledger_town import BUYER, Town
from support.chain.ledger_world import make_cluster


async def test_claims_are_seated_when_the_next_slot_begins_although_one_has_no_jurors():
    chain = make_cluster()
    await ensure_genesis(chain)
    town = await Town.open(chain, DirectRpc(chain))
    contracts = [await town.start(1), await town.start(2, memory_mb=10**6), await town.start(3)]
    await town.worker.submit(*(Claim(contract.job, 1, 4, b"d" * 32) for contract in contracts))
    town.pass_slot()
    claims = [(await town.buyer.contract(contract.job)).claim for contract in contracts]
    assert [len(claim.jury) for claim in claims] == [7, 0, 7]
    repeat = (await town.claim(contracts[0].job, seat=False)).claim
    assert (repeat.number, repeat.seed, len(repeat.jury)) == (2, claims[0].seed, 7)


async def test_a_private_chain_seats_the_claim_of_its_last_slot_after_a_restart(tmp_path, autojump_clock):
    with closing(make_cluster(tmp_path / CHAIN_FOLDER)) as chain:
        await ensure_genesis(chain)
        town = await Town.open(chain, DirectRpc(chain))
        job = (await town.start()).job
        await town.worker.submit(Claim(job, 1, 4, b"d" * 32))
    plan = DeploymentPlan(chain.faucet, local_keypair("contracts"), program_elf())
    listeners, _ = await open_rpc_listeners("127.0.0.1", 0)
    async with open_private_chain(tmp_path, plan, MemberLimits(), "token", listeners) as chain:
        claim = (await LedgerClient(DirectRpc(chain), BUYER, LOCAL_PROGRAM_ID).contract(job)).claim
        assert len(claim.jury) == 7
        assert len(chain.transactions_in(claim.slot + 1)) == 1
