"""Reads the recent transactions that mention a wallet, its token account or its escrow account.

The server lists each address separately. The lists are merged newest first, keeping the server's order within a slot.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

import trio
from solders.pubkey import Pubkey

from ...protocol.contract.accounts import Config
from ...protocol.units import JobId, NodeId
from ..client.past_transaction import PastTransaction, read_transaction, signatures_and_slots
from ..contracts.layout import purse_address
from ..runtime.addresses import associated_token_address
from .movements import ContractHistory, Movement, movements
from .words import WalletView, describe_transaction, failure_text, job_account

_SEARCH_PAGE = 25


@dataclass(frozen=True, slots=True)
class HistoryEntry:
    """One transaction from the point of view of a wallet's owner.

    `what` describes its instructions. `micro_cyx` and `lamports` are the wallet's net changes, including the fee. `fee`
    is 0 if another key paid it, and `error` is empty on success. `moved` lists the changes to the escrow balance and
    stake.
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

    @property
    def is_routine(self) -> bool:
        """Whether it succeeded and moved no money apart from its fee, as a juror's check-in does."""
        has_movement = any(
            movement.purse or movement.stake or movement.locked or not movement.known for movement in self.moved
        )
        return not (self.error or self.micro_cyx or self.lamports + self.fee or has_movement)


async def read_history(
    history: ContractHistory, wallet: bytes, config: Config, *, limit: int, before: str | None = None
) -> list[HistoryEntry]:
    """Return up to `limit` entries that precede the transaction `before`, newest first.

    Costs three requests, one for each entry, and one for each further transaction of a contract that an entry
    pays or closes. Raises RemoteError if a response is malformed.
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
    responses = [await read_transaction(rpc, signature) for signature in merge_signatures(lists)[:limit]]
    transactions = [transaction for transaction in responses if transaction is not None]
    view = WalletView(wallet, mint, program, bytes(purse))
    view = replace(view, job_ids=await _job_ids(history, view, transactions))
    return [
        _entry(view, transaction, await movements(history, transaction, NodeId(wallet), config))
        for transaction in transactions
    ]


async def read_payments(
    history: ContractHistory, wallet: bytes, config: Config, *, limit: int, before: str | None, within_s: float
) -> tuple[list[HistoryEntry], bool]:
    """Read back until `limit` entries have moved money or failed, or for about `within_s`.

    Returns all entries up to there, the routine ones too, and whether there may be older ones.
    """
    deadline = trio.current_time() + within_s
    entries = list[HistoryEntry]()
    payment_count = 0
    page_size = limit
    while True:
        page = await read_history(history, wallet, config, limit=page_size, before=before)
        for entry in page:
            entries.append(entry)
            payment_count += not entry.is_routine
            if payment_count == limit:
                return entries, True
        if len(page) < page_size or trio.current_time() >= deadline:
            return entries, len(page) == page_size
        before = page[-1].signature
        page_size = _SEARCH_PAGE


def merge_signatures(lists: Sequence[Sequence[tuple[str, int]]]) -> list[str]:
    """Merge newest-first lists of (signature, slot) into unique signatures, preserving the order of each list."""
    stacks = [list(reversed(stack)) for stack in lists]
    order: dict[str, None] = {}
    while heads := [stack[-1] for stack in stacks if stack]:
        newest = max(slot for _, slot in heads)
        candidates = [name for name, slot in heads if slot == newest]
        blocked_signatures = {name for stack in stacks for name, _ in stack[:-1]}
        next_signature = next((name for name in candidates if name not in blocked_signatures), candidates[0])
        order[next_signature] = None
        for stack in stacks:
            if stack and stack[-1][0] == next_signature:
                stack.pop()
    return list(order)


async def _job_ids(
    history: ContractHistory, view: WalletView, transactions: list[PastTransaction]
) -> dict[bytes, JobId]:
    """Map the contract accounts in the transactions to their job ids, which each contract's `start` reveals."""
    for transaction in transactions:
        history.learn(transaction)
    accounts = {
        job_account(view, instruction) for transaction in transactions for instruction in transaction.instructions
    } - {b""}
    starts = {account: await history.start(account) for account in sorted(accounts)}
    return {account: contract.job for account, contract in starts.items() if contract is not None}


def _entry(view: WalletView, transaction: PastTransaction, escrow_changes: list[Movement]) -> HistoryEntry:
    before, after = transaction.lamports.get(view.wallet, (0, 0))
    token_changes = [
        change for change in transaction.tokens.values() if change.owner == view.wallet and change.mint == view.mint
    ]
    return HistoryEntry(
        signature=transaction.signature,
        slot=transaction.slot,
        unix_s=transaction.unix_s,
        what=tuple(describe_transaction(view, transaction)),
        micro_cyx=sum(change.after - change.before for change in token_changes),
        lamports=after - before,
        fee=transaction.fee if transaction.payer == view.wallet else 0,
        error=failure_text(view, transaction),
        moved=tuple(escrow_changes),
    )
