"""The 40 bytes that buyers and jurors sign, and the names of jobs and pools.

The program makes these bytes from what the contract says at that moment. So an award is void for any other worker or
terms, and a verdict in any other draw, after another claim, on another chain. Integers are little-endian, as on Solana.
"""

from __future__ import annotations

import struct
from enum import IntEnum
from hashlib import sha256

from ..units import JobId, NodeId
from .accounts import Contract, Terms

NO_DIGEST = bytes(32)


class Kind(IntEnum):
    """What is said. `UPHELD` on the chain is RIGHT after an objection."""

    AWARD = 1
    RIGHT = 2
    FALSE = 3
    OVERLOOKED = 4
    INCONCLUSIVE = 5  # a unit lies just beyond its tolerance: the claim is neither paid nor slashed


def job_id(requester: NodeId, number: int) -> JobId:
    """Name of a contract, known before it exists: a number of a purse counts once."""
    return JobId(sha256(b"cyx/contract" + requester + struct.pack("<Q", number)).digest())


def pool_id(name: str) -> bytes:
    """Of the nodes that can judge one another: 'float32' for trainings."""
    return sha256(b"cyx/pool" + name.encode()).digest()


FLOAT32 = pool_id("float32")  # the one pool of all that compute trainings in float32, whatever their make


def model_pool(model: bytes) -> bytes:
    """Of the nodes that have one model of text, by `executor/text/model.py` `model_id`."""
    return pool_id(model.hex())


def terms_bytes(terms: Terms) -> bytes:
    """The 108 bytes that `start` carries and the award covers."""
    amounts = terms.price, terms.fee, terms.units, terms.memory_mb, terms.slots, terms.last_slot
    return struct.pack("<Q32s32sQQIIIQ", terms.number, terms.pool, terms.spec_hash, *amounts)


def _message(kind: Kind, draw: int, network: bytes, job: JobId, worker: NodeId, said: bytes) -> bytes:
    return b"CYX2" + struct.pack("<BBH", kind, draw, 0) + sha256(network + job + worker + said).digest()


def award_message(genesis: bytes, program: bytes, requester: NodeId, worker: NodeId, terms: Terms) -> bytes:
    """What the buyer signs to let `worker` start under `terms`."""
    job = job_id(requester, terms.number)
    return _message(Kind.AWARD, 0, genesis + program, job, worker, terms_bytes(terms))


def verdict_message(
    genesis: bytes, program: bytes, contract: Contract, kind: Kind, *, units: int | None = None
) -> bytes:
    """What a juror signs of the claim in `contract`; and the buyer, under RIGHT, for as many `units` as it accepts."""
    accepted = contract.units if units is None else units
    said = struct.pack("<IB", accepted, contract.fault) + contract.digest
    return _message(kind, contract.draw, genesis + program, contract.job, contract.worker, said)
