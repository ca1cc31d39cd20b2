"""A contract as its `start` instruction made it, read from the transaction history.

A finished contract has no account any more. Whoever never saw it open, such as a buyer that was killed during the sale,
finds its terms here and its ending with `read_ending`.
"""

from __future__ import annotations

from itertools import pairwise

from ...protocol.contract.accounts import Contract, State
from ...protocol.contract.statements import NO_DIGEST, job_id
from ...protocol.units import MicroCyx, NodeId
from ..contracts.instructions import CONTRACT_AT, START
from ..contracts.layout import TERMS, decode_terms
from ..limits import SIGNATURES_PAGE_MAX
from ..runtime.addresses import ED25519_PRECOMPILE
from ..runtime.precompile import statements_in
from .past_transaction import PastTransaction, listed, read_transaction
from .rpc import HistoryRpc

TERMS_AT = 4  # in the data of `start`


async def read_start(rpc: HistoryRpc, program: bytes, account: bytes) -> Contract | None:
    """The contract at the address `account`; None if it never started, or if the server has no history of that."""
    for signature, _ in reversed(listed(await rpc.signatures(account, limit=SIGNATURES_PAGE_MAX))):
        past = await read_transaction(rpc, signature)
        if past is not None and (contract := contracts_started(past, program).get(account)) is not None:
            return contract
    return None


def contracts_started(past: PastTransaction, program: bytes) -> dict[bytes, Contract]:
    """The contracts that a transaction started, by address. The buyer is who signed the award before each `start`."""
    found = {}
    for checked, one in pairwise(past.instructions if past.error is None else ()):
        starts = one.program == program and one.data[:1] == bytes([START]) and len(one.data) == TERMS_AT + TERMS.size
        if not starts or checked.program != bytes(ED25519_PRECOMPILE):
            continue
        terms = decode_terms(one.data[TERMS_AT:])
        for award in statements_in(checked.data):
            buyer = NodeId(award.signer)
            found[one.account(CONTRACT_AT[START])] = Contract(
                job=job_id(buyer, terms.number), requester=buyer, worker=NodeId(one.account(0)), terms=terms,
                state=State.WORKING, since=past.slot + terms.slots, units=0, fault=False, digest=NO_DIGEST, draw=0,
                noted_slot=0, roll_length=0, seed=NO_DIGEST, step=0, bond=MicroCyx(0), jury=(), right=(), decided=(),
            )  # fmt: skip
    return found
