"""The 40 bytes that buyers and jurors sign, and the names of jobs and pools.

The program makes these bytes from what the contract says at that moment. So an award is void for any other worker or
terms, and an approval for any other claim or chain. Integers are little-endian, as on Solana.
"""

from __future__ import annotations

import struct
from dataclasses import astuple
from enum import IntEnum
from hashlib import sha256

from ..units import JobId, NodeId
from .accounts import Contract, Terms

TERMS = struct.Struct("<Q32s32sQQ3I2HIQQIQI")
"""The fields of `Terms`, in their order."""


class Statement(IntEnum):
    """What is signed."""

    AWARD = 1
    APPROVAL = 2
    ACCEPTANCE = 3


def job_id(requester: NodeId, number: int) -> JobId:
    """Name of a contract, known before it exists: a number of a purse counts once."""
    return JobId(sha256(b"cyx/contract" + requester + struct.pack("<Q", number)).digest())


def pool_id(name: str) -> bytes:
    """Of the nodes that can judge one another: 'float32' for trainings."""
    return sha256(b"cyx/pool" + name.encode()).digest()


FLOAT32 = pool_id("float32")  # the one pool of all that compute trainings in float32, whatever their hardware


def model_pool(model: bytes) -> bytes:
    """Of the nodes that have one model of text, by `executor/text/model.py` `model_id`."""
    return pool_id(model.hex())


def terms_bytes(terms: Terms) -> bytes:
    """The bytes that `start` carries and the award covers."""
    return TERMS.pack(*astuple(terms))


def _message(kind: Statement, network: bytes, job: JobId, worker: NodeId, said: bytes) -> bytes:
    return b"CYX3" + struct.pack("<I", kind) + sha256(network + job + worker + said).digest()


def award_message(genesis: bytes, program: bytes, requester: NodeId, worker: NodeId, terms: Terms) -> bytes:
    """What the buyer signs to let `worker` start under `terms`."""
    return _message(Statement.AWARD, genesis + program, job_id(requester, terms.number), worker, terms_bytes(terms))


def approval_message(
    genesis: bytes, program: bytes, contract: Contract, number: int, units: int, digest: bytes
) -> bytes:
    """What a juror signs to approve the contract's claim with this number, units and digest."""
    said = struct.pack("<II", number, units) + digest
    return _message(Statement.APPROVAL, genesis + program, contract.job, contract.worker, said)


def acceptance_message(genesis: bytes, program: bytes, contract: Contract, units: int) -> bytes:
    """What the buyer signs to pay for the contract's first `units`."""
    return _message(Statement.ACCEPTANCE, genesis + program, contract.job, contract.worker, struct.pack("<I", units))
