"""The account layouts and instruction formats of the Solana program of release 0.1.0."""

from __future__ import annotations

import struct
from collections import namedtuple
from typing import Final

from solders.pubkey import Pubkey

from ...protocol.stored import FIRST_RELEASE
from ..contracts.layout import FIRST_LOCAL_PROGRAM_ID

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
# The first two bytes of each kind of account: its tag and its layout version.
NODE = b"\xc2\x02"
JOB = b"\xc3\x02"
NODE_MONEY = slice(144, 160)  # stake and earned
_CONFIG = struct.Struct("<4xHH96x32s32xQ16x")
_NODE = struct.Struct("<3xB4x32s32s32s32x6QII")
_JOB = struct.Struct("<16x32s32s120xQ64x224s56s")
OPEN_JOB_DATA = struct.Struct("<xB2xIQQ8x32s32s32s")  # k, units, budget, deadline, nonce, spec hash, execution class
SETTLE_DATA = struct.Struct("<xBBxIQ32s32sH6x")


def address(program: bytes, *seeds: bytes) -> Pubkey:
    return Pubkey.find_program_address(seeds, Pubkey.from_bytes(program))[0]


def decode_config(data: bytes) -> ConfigAccount:
    return ConfigAccount(*_CONFIG.unpack(data))


def decode_node(data: bytes) -> NodeAccount | None:
    return NodeAccount(*_NODE.unpack(data)) if data.startswith(NODE) and len(data) == _NODE.size else None


def decode_job(data: bytes) -> JobAccount:
    job, requester, slashed, seats, shares = _JOB.unpack(data)
    return JobAccount(job, requester, slashed, struct.unpack("32s" * 7, seats), struct.unpack("<7Q", shares))


def instruction_text(data: bytes) -> str:
    is_known = data and data[0] < len(_INSTRUCTIONS)
    return f"{_INSTRUCTIONS[data[0]] if is_known else 'called the program'} (release {FIRST_RELEASE})"
