"""The Solana program of release 0.1.0: the layout of its accounts, and its past instructions for one job."""

from __future__ import annotations

import struct
from collections import namedtuple
from dataclasses import dataclass
from typing import Final

from solders.pubkey import Pubkey

from ...protocol.errors import RemoteError
from ...protocol.evidence.frozen.committee1 import Outcome
from ...protocol.stored import FIRST_RELEASE
from ..contracts.layout import FIRST_LOCAL_PROGRAM_ID
from ..limits import JOB_TRANSACTIONS_MAX
from ..runtime.precompile import statements_in
from .past_transaction import PastInstruction, read_transaction, signatures_and_slots
from .rpc import HistoryRpc

LOCAL_PROGRAM: Final = FIRST_LOCAL_PROGRAM_ID
OPEN_JOB = 2
SEAT = 3
SETTLE = 4
_INSTRUCTIONS = (
    "initialised the program", "registered a node or added stake", "funded the escrow of a job",
    "seated the committee of a job", "settled a job", "closed the escrow of a job", "refunded an expired job",
    "asked to unstake", "withdrew a stake", "withdrew verifier earnings", "slashed a node for equivocation",
)  # fmt: skip

ConfigAccount = namedtuple("ConfigAccount", "fee_bps share_bps treasury minimum_stake")
NodeAccount = namedtuple(
    "NodeAccount",
    "retired node execution_class payout active_since_slot stake earned fees_generated slashed unbonding_at_s jobs_ok"
    " failures",
)
JobAccount = namedtuple("JobAccount", "job requester slashed seats shares")
CONFIG, NODE, JOB = b"\xc1\x02", b"\xc2\x02", b"\xc3\x02"  # tag and layout version
NODE_MONEY = slice(144, 160)  # stake and earned
_CONFIG = struct.Struct("<4xHH96x32s32xQ16x")
_NODE = struct.Struct("<3xB4x32s32s32s32x6QII")
_JOB = struct.Struct("<16x32s32s120xQ64x224s56s")
OPEN_JOB_DATA = struct.Struct("<xB2xIQQ8x32s32s32s")  # k, units, budget, deadline, nonce, spec hash, execution class
_SETTLE_DATA = struct.Struct("<xBBxIQ32s32sH6x")


def address(program: bytes, *seeds: bytes) -> Pubkey:
    return Pubkey.find_program_address(seeds, Pubkey.from_bytes(program))[0]


def decode_config(data: bytes) -> ConfigAccount:
    return ConfigAccount(*_CONFIG.unpack(data))


def decode_node(data: bytes) -> NodeAccount | None:
    return NodeAccount(*_NODE.unpack(data)) if data.startswith(NODE) and len(data) == _NODE.size else None


def decode_job(data: bytes) -> JobAccount:
    job, requester, slashed, seats, shares = _JOB.unpack(data)
    return JobAccount(job, requester, slashed, struct.unpack("32s" * 7, seats), struct.unpack("<7Q", shares))


@dataclass(slots=True)
class EscrowHistory:
    """What succeeded for one job, as far as the server remembers. `outcome` is the last settlement."""

    opened: tuple[int, PastInstruction] | None = None  # with its slot
    seated: PastInstruction | None = None
    outcome: Outcome | None = None


async def read_history(rpc: HistoryRpc, program: bytes, job: bytes) -> EscrowHistory:
    """Raises RemoteError when the server's answer is malformed."""
    account = bytes(address(program, b"job", job))
    history = EscrowHistory()
    for signature, _ in reversed(signatures_and_slots(await rpc.signatures(account, limit=JOB_TRANSACTIONS_MAX))):
        past = await read_transaction(rpc, signature)
        if past is None or past.error is not None:
            continue
        for index, one in enumerate(past.instructions):
            if one.program != program or not one.data or account not in one.accounts:
                continue
            if one.data[0] == OPEN_JOB:
                history.opened = (past.slot, one)
            elif one.data[0] == SEAT:
                history.seated = one
            elif one.data[0] == SETTLE:
                history.outcome = _outcome(job, signature, past.instructions[index - 1], one)
    return history


def _outcome(job: bytes, signature: str, precompile: PastInstruction, settle: PastInstruction) -> Outcome:
    try:
        verdict, mask, units, price, worker, result_hash, round_ = _SETTLE_DATA.unpack(settle.data)
    except struct.error as error:
        raise RemoteError(f"a settlement cannot be read: {error}") from None
    votes = tuple((one.signer, one.signature) for one in statements_in(precompile.data) if one.signer != worker)
    return Outcome(job, verdict, worker, price, units, result_hash, mask, round_, votes, signature, "")


def instruction_text(data: bytes) -> str:
    known = data and data[0] < len(_INSTRUCTIONS)
    return f"{_INSTRUCTIONS[data[0]] if known else 'called the program'} (release {FIRST_RELEASE})"
