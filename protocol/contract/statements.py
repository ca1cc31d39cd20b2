"""Builds the 40-byte messages whose ed25519 signatures move money, and the ids of jobs.

A buyer signs an award to let a worker start a contract. A juror signs an approval to have a claim paid, and a buyer can
sign an acceptance to pay without jurors. The argument `requester` is the buyer's key.

The Solana program builds the same bytes from the contract's current state (`ledger/program/contracts/signatures.h`). So
an award is void for any other worker or terms, and an approval for any other claim or chain. Integers are
little-endian, as on Solana.
"""

from __future__ import annotations

import struct
from dataclasses import astuple
from enum import IntEnum
from hashlib import sha256

from ..pool_ids import pool_id
from ..units import JobId, NodeId
from .accounts import Contract, Terms

TERMS = struct.Struct("<Q32s32sQQ3I2HIQQIQI")
"""The fields of `Terms`, in their order."""


class Statement(IntEnum):
    """The kind of a signed statement."""

    AWARD = 1
    APPROVAL = 2
    ACCEPTANCE = 3


def job_id(requester: NodeId, number: int) -> JobId:
    """Return a contract's id, which is known before it starts. A buyer can use each job number only once."""
    return JobId(sha256(b"cyx/contract" + requester + struct.pack("<Q", number)).digest())


FLOAT32 = pool_id("float32")  # the standard pool for float32 jobs, on any hardware


def terms_bytes(terms: Terms) -> bytes:
    """Return the bytes that `start` carries and the award covers."""
    return TERMS.pack(*astuple(terms))


def _message(kind: Statement, network: bytes, job: JobId, worker: NodeId, payload: bytes) -> bytes:
    return b"CYX3" + struct.pack("<I", kind) + sha256(network + job + worker + payload).digest()


def award_message(genesis: bytes, program: bytes, requester: NodeId, worker: NodeId, terms: Terms) -> bytes:
    """Return the message that the buyer signs to let `worker` start under `terms`."""
    return _message(Statement.AWARD, genesis + program, job_id(requester, terms.number), worker, terms_bytes(terms))


def approval_message(
    genesis: bytes, program: bytes, contract: Contract, number: int, units: int, digest: bytes
) -> bytes:
    """Return the message that a juror signs to approve the contract's claim with this number, units and digest."""
    payload = struct.pack("<II", number, units) + digest
    return _message(Statement.APPROVAL, genesis + program, contract.job, contract.worker, payload)


def acceptance_message(genesis: bytes, program: bytes, contract: Contract, units: int) -> bytes:
    """Return the message that the buyer signs to pay for the contract's first `units`."""
    return _message(Statement.ACCEPTANCE, genesis + program, contract.job, contract.worker, struct.pack("<I", units))
