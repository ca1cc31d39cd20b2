"""Wrote `endings.tar.xz`. It runs with the code of release 0.3.0: `PYTHONPATH=OLD/src:OLD/tests python THIS FOLDER`.

The chain gets two contracts in each state of that release's program: one is finished, and one is left open.
`finished.json` says what each finished one has cost its buyer, as read from the buyer's escrow account.
"""

import json
import sys
import tarfile
import tempfile
from pathlib import Path

import trio
from ledger_world import CYX, founded, open_ledger

from cyxnode.ledger.contracts.layout import LOCAL_PROGRAM_ID
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.accounts import Terms, Vote
from cyxnode.protocol.contract.statements import FLOAT32, Kind, award_message, job_id, verdict_message
from cyxnode.protocol.envelope.identity import KeyPair

KEYS = [KeyPair(bytes([number]) * 32) for number in range(1, 13)]
BUYER, WORKER, BY_ID = *KEYS[:2], {key.node_id: key for key in KEYS}
ENDINGS = (
    "working", "give-up", "claim", "accept", "claim accept", "claim RIGHT", "claim RIGHT accept", "claim FALSE",
    "claim INCONCLUSIVE", "claim votes", "claim withdraw", "claim early-object", "claim RIGHT object",
    "claim RIGHT object RIGHT", "claim RIGHT object FALSE", "claim RIGHT object INCONCLUSIVE",
)  # fmt: skip


async def play(cluster, ledgers, number, steps):
    buyer, worker, job = ledgers[BUYER.node_id], ledgers[WORKER.node_id], job_id(BUYER.node_id, number)
    network = cluster.genesis_hash, LOCAL_PROGRAM_ID
    for key in KEYS[2:] if (await buyer.roll(FLOAT32)).places[-1].until < cluster.slot + 9 else ():
        await ledgers[key.node_id].submit(ix.CheckIn(FLOAT32, 9))
    cluster.advance(cluster.unix_s)
    terms = Terms(number, FLOAT32, bytes(32), CYX + 7, 50_000, 10, 1, 9, cluster.slot + 9)
    award = BUYER.sign(award_message(*network, BUYER.node_id, WORKER.node_id, terms))
    await worker.submit(ix.Start(BUYER.node_id, terms, award))
    for step in steps.split():
        now = await buyer.contract(job)

        def signed(kind, count, now=now):
            return tuple((one, BY_ID[one].sign(verdict_message(*network, now, kind))) for one in now.jury[:count])

        quorum = 3 if step == "RIGHT" and not now.bond else max(3, len(now.jury) - 2)
        if step in ("claim", "give-up"):
            await worker.submit(ix.Claim(job, 9 * (step == "claim"), False, b"d" * 32))
        elif step == "accept":
            message = verdict_message(*network, now, Kind.RIGHT, units=now.units or 4)
            await worker.submit(ix.Accept(job, now.units or 4, BUYER.sign(message)))
        elif step.endswith("object"):
            await buyer.submit(ix.Object(job, 1, signed(Kind.RIGHT, step != "object")))
        elif step == "INCONCLUSIVE":
            await worker.submit(ix.JudgeInconclusive(job, signed(Kind.INCONCLUSIVE, 3 if not now.bond else quorum)))
        elif step in ("RIGHT", "FALSE"):
            await worker.submit(ix.Judge(job, Kind[step], signed(Kind[step], quorum)))
        elif step in ("votes", "withdraw"):
            for juror in now.jury[:5]:
                await ledgers[juror].submit(ix.CastVote(job, Vote.INVALID if step == "votes" else Vote.WAITING))
            if step == "withdraw":
                await worker.submit(ix.WithdrawClaim(job))
        if step == "claim" or step.endswith("object"):
            cluster.advance(cluster.unix_s)
            await worker.submit(ix.Seat(job))
    return job


async def record(folder):
    cluster, costs = await founded(folder / "chain"), {}
    ledgers = {
        key.node_id: await open_ledger(DirectRpc(cluster), key, stake=300 * CYX, pools=(FLOAT32,)) for key in KEYS
    }
    buyer = ledgers[BUYER.node_id]
    for number, steps in enumerate(ENDINGS, 1):
        before = (await buyer.purse(BUYER.node_id)).balance
        job = await play(cluster, ledgers, number, steps)
        cluster.slot += 300_000
        cluster.advance(cluster.unix_s)
        await buyer.submit(ix.Finish(job))
        costs[steps] = before - (await buyer.purse(BUYER.node_id)).balance
    for number, steps in enumerate(ENDINGS, 1 + len(ENDINGS)):
        await play(cluster, ledgers, number, steps)
    cluster.close()
    (folder / "finished.json").write_text(json.dumps(costs))


with tempfile.TemporaryDirectory() as made:
    trio.run(record, Path(made))
    with tarfile.open(Path(sys.argv[1]) / "endings.tar.xz", "w:xz") as archive:
        archive.add(made, ".", filter=lambda one: None if Path(one.name).name.startswith("LO") else one)
