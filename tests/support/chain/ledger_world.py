"""A local chain and wallets for the tests of `ledger`, all from one seed."""

from __future__ import annotations

import random
from collections.abc import Callable
from hashlib import sha256
from pathlib import Path

from solders.keypair import Keypair
from solders.pubkey import Pubkey
from solders.system_program import TransferParams, transfer

from cyxnode.ledger.client.ledger import LedgerClient
from cyxnode.ledger.client.rpc import FaucetRpc
from cyxnode.ledger.client.sender import sign
from cyxnode.ledger.contracts.layout import LOCAL_PROGRAM_ID
from cyxnode.ledger.deployment.founding import preset_upload
from cyxnode.ledger.deployment.genesis import ensure_genesis
from cyxnode.ledger.local.chain import LocalChain
from cyxnode.ledger.wallet.faucet import fund_purse, request_airdrop
from cyxnode.protocol.contract.accounts import Waits
from cyxnode.protocol.contract.instructions import CheckIn, Stake
from cyxnode.protocol.envelope.identity import KeyPair

START_S = 1_800_000_000
SOL = 10**9
CYX = 10**6


def entropy(seed: int = 1) -> Callable[[int], bytes]:
    """Return a seeded source of random bytes."""
    return random.Random(seed).randbytes


def make_cluster(path: Path | None = None, *, seed: int = 1) -> LocalChain:
    """Create a chain whose clock starts at START_S."""
    return LocalChain(entropy(seed), now_unix_s=START_S, path=path)


async def founded(path: Path | None = None, *, seed: int = 1, waits: Waits | None = None) -> LocalChain:
    """Create a chain with the program and no automatic jury selection. `cluster.advance(cluster.unix_s)` adds a
    slot.
    """
    cluster = make_cluster(path, seed=seed)
    preset_upload(cluster)
    await ensure_genesis(cluster, waits=waits, seats_claims=False)
    return cluster


async def open_ledger(
    rpc: FaucetRpc, key: KeyPair, *, balance: int = 1_000 * CYX, stake: int = 0, pools: tuple[bytes, ...] = ()
) -> LedgerClient:
    """Fund `key`, register it as a juror in `pools` and return its ledger client.

    `rpc` is `DirectRpc(cluster)` for a chain in this process, or the client from `open_http_rpc(url)`.
    """
    await request_airdrop(rpc, key.node_id, SOL)
    await fund_purse(rpc, key.node_id, balance + stake, SOL)
    ledger = LedgerClient(rpc, key, LOCAL_PROGRAM_ID)
    await ledger.submit(Stake(stake), *(CheckIn(pool, 64_000) for pool in pools))
    return ledger


def wallet(name: str) -> Keypair:
    """Derive a key pair from a name, deterministically."""
    return Keypair.from_seed(sha256(name.encode()).digest())


def payment(cluster: LocalChain, to: Pubkey, lamports: int, *, blockhash: bytes | None = None) -> bytes:
    """A signed transfer from the faucet, on the latest blockhash unless told otherwise."""
    faucet = cluster.faucet
    gift = TransferParams(from_pubkey=faucet.pubkey(), to_pubkey=to, lamports=lamports)
    return sign([transfer(gift)], [faucet], blockhash or cluster.latest_blockhash()[0])


def lamports_of(cluster: LocalChain, address: Pubkey) -> int:
    """Return the account's balance, or 0 if it does not exist."""
    account = cluster.account(bytes(address))
    return account.lamports if account else 0
