"""How a contract stood when it was finished. It is no longer on the chain then, but its transactions are."""

from __future__ import annotations

import struct
from dataclasses import replace
from itertools import pairwise

from solders.pubkey import Pubkey

from ...protocol.contract.accounts import Contract, State, Vote
from ...protocol.contract.money import bond, withdrawal_penalty
from ...protocol.contract.statements import NO_DIGEST, Kind
from ...protocol.units import MicroCyx, NodeId
from ..contracts import instructions as ours
from ..contracts.layout import contract_address, purse_address
from ..limits import SIGNATURES_PAGE_MAX
from ..runtime.addresses import ED25519_PRECOMPILE
from ..runtime.precompile import statements_in
from .past_transaction import PastInstruction, listed, read_transaction
from .rpc import HistoryRpc

_CLAIM, _UNITS = struct.Struct("<B?xxI32s"), struct.Struct("<B3xI")
_FORGOTTEN = b"?" * 32  # for the seed of a draw, which no transaction tells
_NOTHING = PastInstruction(b"", (), b"")


async def read_ending(rpc: HistoryRpc, program: bytes, seen: Contract) -> Contract | None:
    """`seen` as its last transactions left it, but for the jury; None when the server does not have them all. Raises
    RemoteError when the server answers nonsense."""
    ending: Contract | None = None
    votes = dict[NodeId, int]()
    for checked, one in await _instructions(rpc, program, seen):
        if one.data[0] == ours.START:
            fresh = replace(seen, state=State.WORKING, units=0, fault=False, digest=NO_DIGEST, seed=NO_DIGEST)
            ending = replace(fresh, bond=MicroCyx(0), right=(), decided=())
        elif one.data[0] == ours.FINISH:
            return ending and _decided_by_votes(ending, votes, one)
        elif one.data[0] == ours.VOTE:
            votes[NodeId(one.account(0))] = one.data[1]
        elif ending is not None:
            votes = {} if one.data[0] == ours.REDRAW else votes
            ending = _after(ending, one.data, tuple(NodeId(said.signer) for said in statements_in(checked.data)))
    return None


def _decided_by_votes(contract: Contract, votes: dict[NodeId, int], finish: PastInstruction) -> Contract:
    """No transaction says how many votes it took. But `finish` names the purses of those who are paid for theirs."""
    program = Pubkey.from_bytes(finish.program)
    paid = tuple(juror for juror in votes if bytes(purse_address(program, juror)) in finish.accounts)
    if not paid or contract.state not in (State.CLAIMED, State.WITHDRAWN):
        return contract
    verdict = State.WITHHELD if Vote.WITHHELD in votes.values() else State.FALSE
    return replace(contract, state=verdict if contract.state is State.CLAIMED else contract.state, decided=paid)


async def _instructions(
    rpc: HistoryRpc, program: bytes, contract: Contract
) -> list[tuple[PastInstruction, PastInstruction]]:
    """All that have changed a contract, the oldest first, each with the signatures that were checked for it."""
    account, found = bytes(contract_address(Pubkey.from_bytes(program), contract.job)), []
    for signature, _ in reversed(listed(await rpc.signatures(account, limit=SIGNATURES_PAGE_MAX))):
        past = await read_transaction(rpc, signature)
        if past is None:
            return []  # without it the others would tell another ending
        for before, one in pairwise((_NOTHING, *past.instructions) if past.error is None else ()):
            place = ours.CONTRACT_AT.get(one.data[0]) if one.program == program and one.data else None
            if place is not None and one.account(place) == account:
                found.append((before if before.program == bytes(ED25519_PRECOMPILE) else _NOTHING, one))
    return found


def _after(contract: Contract, data: bytes, signers: tuple[NodeId, ...]) -> Contract:
    """What an instruction that has succeeded made of a contract."""
    objected = contract.state is State.OBJECTED
    match data[0]:
        case ours.CLAIM:
            _, fault, units, digest = _CLAIM.unpack(data)
            state = State.CLAIMED if units else State.GIVEN_UP
            return replace(contract, state=state, units=units, fault=fault, digest=digest)
        case ours.SEAT:
            return replace(contract, seed=_FORGOTTEN)
        case ours.JUDGE if data[1] == Kind.RIGHT and not objected:
            return replace(contract, state=State.CARRIED, right=signers)
        case ours.JUDGE:
            ended = {Kind.RIGHT: State.UPHELD, Kind.FALSE: State.FALSE, Kind.OVERLOOKED: State.OVERLOOKED}
            return replace(contract, state=ended[Kind(data[1])], decided=signers)
        case ours.JUDGE_INCONCLUSIVE:
            return replace(contract, state=State.DISMISSED if objected else State.INCONCLUSIVE, decided=signers)
        case ours.WITHDRAW_CLAIM:
            return replace(contract, state=State.WITHDRAWN, bond=withdrawal_penalty(contract.terms))
        case ours.ACCEPT:
            return replace(contract, state=State.PAID, units=_UNITS.unpack(data)[1])
        case ours.OBJECT:
            right = contract.right or signers
            return replace(contract, state=State.OBJECTED, right=right, bond=bond(contract.terms))
        case _:
            return contract
