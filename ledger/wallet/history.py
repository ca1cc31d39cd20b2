"""The last transactions of a wallet, on any cluster: those that name it, its token account, or its purse.

A server lists each of the three by itself; here they become one story, newest first. Within one slot the server's
order is kept as far as it says one.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from solders.pubkey import Pubkey

from ...protocol.contract.accounts import Config
from ...protocol.units import JobId, NodeId
from ..client.past_transaction import PastTransaction, read_transaction, signatures_and_slots
from ..contracts.layout import purse_address
from ..runtime.addresses import associated_token_address
from .movements import ContractHistory, Movement, movements
from .words import WalletView, failure, job_account, words


@dataclass(frozen=True, slots=True)
class HistoryEntry:
    """One transaction as the wallet's owner sees it.

    `micro_cyx` and `lamports` are what the wallet has more afterwards, fee included; `fee` is 0 where another paid it;
    `error` says why it failed, empty when it succeeded. `moved` is what it did to the purse and the stake.
    """

    signature: str
    slot: int
    unix_s: int | None
    what: tuple[str, ...]
    micro_cyx: int
    lamports: int
    fee: int
    error: str
    moved: tuple[Movement, ...] = ()


async def read_history(
    history: ContractHistory, wallet: bytes, config: Config, *, limit: int, before: str | None = None
) -> list[HistoryEntry]:
    """At most `limit` entries, newest first, older than the transaction `before`.

    Costs three requests, one for each entry, and one for each further transaction of a contract that an entry
    pays or closes. Raises RemoteError when the server answers nonsense.
    """
    rpc = history.cached
    mint = config.mint
    program = history.program
    owner = Pubkey.from_bytes(wallet)
    key = Pubkey.from_bytes(program)
    tokens = associated_token_address(owner, Pubkey.from_bytes(mint))
    purse = purse_address(key, wallet)
    lists = [
        signatures_and_slots(await rpc.signatures(address, limit=limit, before=before))
        for address in (wallet, bytes(tokens), bytes(purse))
    ]
    found = [await read_transaction(rpc, signature) for signature in merged(lists)[:limit]]
    past = [one for one in found if one is not None]
    view = WalletView(wallet, mint, program, bytes(purse))
    view = replace(view, job_ids=await _job_ids(history, view, past))
    return [_entry(view, one, await movements(history, one, NodeId(wallet), config)) for one in past]


def merged(lists: Sequence[Sequence[tuple[str, int]]]) -> list[str]:
    """Lists of (signature, slot), each newest first, as one without repetitions that contradicts none of them."""
    rest = [list(reversed(one)) for one in lists]
    order: dict[str, None] = {}
    while heads := [one[-1] for one in rest if one]:
        newest = max(slot for _, slot in heads)
        first = [name for name, slot in heads if slot == newest]
        later = {name for one in rest for name, _ in one[:-1]}
        chosen = next((name for name in first if name not in later), first[0])
        order[chosen] = None
        for one in rest:
            if one and one[-1][0] == chosen:
                one.pop()
    return list(order)


async def _job_ids(history: ContractHistory, view: WalletView, past: list[PastTransaction]) -> dict[bytes, JobId]:
    """Ids of the jobs that the transactions are about, by contract account. A job's first transaction says its id."""
    for transaction in past:
        history.learn(transaction)
    named = {job_account(view, one) for transaction in past for one in transaction.instructions} - {b""}
    starts = {account: await history.start(account) for account in sorted(named)}
    return {account: contract.job for account, contract in starts.items() if contract is not None}


def _entry(view: WalletView, past: PastTransaction, moved: list[Movement]) -> HistoryEntry:
    before, after = past.lamports.get(view.wallet, (0, 0))
    mine = [one for one in past.tokens.values() if one.owner == view.wallet and one.mint == view.mint]
    return HistoryEntry(
        signature=past.signature,
        slot=past.slot,
        unix_s=past.unix_s,
        what=tuple(words(view, past)),
        micro_cyx=sum(one.after - one.before for one in mine),
        lamports=after - before,
        fee=past.fee if past.payer == view.wallet else 0,
        error=failure(view, past),
        moved=tuple(moved),
    )
