"""The addresses and byte layouts of the program's accounts (`ledger/program/contracts/layout.h`).

The program calls a key's escrow account a Purse, a juror registry a Roll, and a registry entry a place. Account data
comes from an untrusted RPC server, so a wrong length, tag, version or count raises RemoteError.
"""

from __future__ import annotations

import struct
from dataclasses import fields, replace
from functools import lru_cache
from pathlib import Path
from typing import Final

from solders.pubkey import Pubkey

from ...protocol.contract.accounts import (
    Config,
    Contract,
    JurorRegistry,
    OpenClaim,
    Purse,
    Registration,
    Terms,
    Waits,
)
from ...protocol.contract.draw import JURORS_MAX, SIGNERS_MAX
from ...protocol.contract.statements import TERMS, job_id
from ...protocol.errors import LocalError, RemoteError
from ...protocol.units import Lamports, MicroCyx, NodeId
from ..runtime.addresses import local_keypair

PROGRAM_PATH = Path(__file__).parents[1] / "program" / "contracts.so"  # the built program (sBPF v3)
LOCAL_PROGRAM_ID: Final[bytes] = bytes(local_keypair("contracts").pubkey())  # its address on the local chain
FIRST_LOCAL_PROGRAM_ID: Final[bytes] = bytes(local_keypair("program").pubkey())  # its address in release 0.1.0

# The first byte of an account is its tag, which memcmp filters match.
CONFIG_TAG = 0xD1
PURSE_TAG = 0xD2
ROLL_TAG = 0xD3
CONTRACT_TAG = 0xD4
# The second byte is its layout version. `legacy/former.py` reads contracts of version 1.
LAYOUT_VERSION = 1
CONTRACT_VERSION = 2
LOCKS_MAX = 8
SEED_BYTES = 16  # prefix of the slot hash that a claim stores when its jury is selected
# These apply to a Config of an earlier release, which has no deposit divisor and whose registrations lasted a day.
FORMER_DIVISOR = 3
FORMER_CHECK_INS = 24

_CONFIG = struct.Struct("<3xBH2x32s32s32s32sQII4x3I")
_PURSE = struct.Struct("<8x32s5QQQ8Q")
_ROLL = struct.Struct("<4xI32s")
_PLACE = struct.Struct("<32sQQI4x")
_CONTRACT = struct.Struct("<2x4BH32s32s32s140sI4QIIQ32s16s224s128s")
_PENDING_DRAW = struct.Struct("<32s?B7H")
CONFIG_BYTES = _CONFIG.size
PURSE_BYTES = _PURSE.size
CONTRACT_BYTES = _CONTRACT.size
ROLL_HEAD_BYTES = _ROLL.size
PLACE_BYTES = _PLACE.size
# Offsets within a contract account, for memcmp filters.
REQUESTER_AT = 40
WORKER_AT = 72
POOL_AT = 112


@lru_cache(maxsize=4_096)  # Deriving an address takes several curve operations, and contracts are polled.
def _address(program: Pubkey, *seeds: bytes) -> Pubkey:
    return Pubkey.find_program_address(seeds, program)[0]


def config_address(program: Pubkey) -> Pubkey:
    """Return the address of the program's single Config account."""
    return _address(program, b"config")


def vault_address(program: Pubkey) -> Pubkey:
    """Return the address of the token account that holds the CYX of all escrow accounts and contracts."""
    return _address(program, b"vault")


def purse_address(program: Pubkey, owner: bytes) -> Pubkey:
    """Return the address of a key's escrow account."""
    return _address(program, b"purse", owner)


def registry_address(program: Pubkey, pool: bytes) -> Pubkey:
    """Return the address of a pool's juror registry."""
    return _address(program, b"roll", pool)


def contract_address(program: Pubkey, job: bytes) -> Pubkey:
    """Return the address of a job's contract."""
    return _address(program, b"contract", job)


def check_header(name: str, data: bytes, size: int, tag: int, version: int = LAYOUT_VERSION) -> None:
    """Raise RemoteError unless an account has this size, tag and version."""
    if len(data) != size:
        raise RemoteError(f"{name} account has {len(data)} bytes, not {size}")
    if data[0] != tag or data[1] != version:
        raise RemoteError(f"{name} account starts with {data[:2].hex()}, not {bytes([tag, version]).hex()}")


def first_keys(data: bytes, count: int) -> tuple[NodeId, ...]:
    """Return the first `count` keys of a packed array."""
    return tuple(NodeId(data[32 * index : 32 * index + 32]) for index in range(count))


def decode_config(data: bytes) -> Config:
    """Decode the Config account. Raises RemoteError if it is malformed, and LocalError if it is from release 0.1.0."""
    if (len(data), data[:2]) == (192, b"\xc1\x02"):
        text = "is the program of release 0.1.0; today's code cannot use it, and an upgrade would strand its funds"
        fix = "deploy with a new --program-key and the same --mint; withdraw from the old program with release 0.1.0"
        raise LocalError(text, field="program", fix=fix)
    check_header("Config", data, CONFIG_BYTES, CONFIG_TAG)
    divisor, short_check_in, genesis, mint, _, treasury, place_stake, notice, verdict, *slots = _CONFIG.unpack(data)
    waits = Waits(notice, *slots)
    if not divisor:
        divisor = FORMER_DIVISOR
        waits = replace(waits, check_in=waits.check_in // FORMER_CHECK_INS)
    waits = replace(waits, check_in=min(waits.check_in, short_check_in or waits.check_in))
    return Config(mint, NodeId(treasury), genesis, MicroCyx(place_stake), waits, divisor, verdict)


def with_short_check_in(data: bytes, slots: int) -> bytes:
    """Return a Config account that tells jurors to register for `slots`. Release 0.4.0 skips these bytes."""
    return data[:4] + slots.to_bytes(2, "little") + data[6:]


def decode_purse(data: bytes, config: Config, *, slot: int, lamports: int) -> Purse:
    """Decode an escrow account as of `slot`, with `lamports` above its rent. Raises RemoteError if malformed."""
    check_header("Purse", data, PURSE_BYTES, PURSE_TAG)
    owner, balance, stake, at_risk, done, failed, newest, used, *locks = _PURSE.unpack(data)
    active_locks = sum(end > 0 and end + config.waits.place_kept >= slot for end in locks)
    return Purse(
        owner=NodeId(owner),
        balance=MicroCyx(balance),
        stake=MicroCyx(stake),
        at_risk=MicroCyx(at_risk),
        free_stake=MicroCyx(stake - at_risk - active_locks * config.place_stake),
        done=MicroCyx(done),
        failed=MicroCyx(failed),
        newest_number=newest,
        lamports=Lamports(lamports),
        used=used,
    )


@lru_cache(maxsize=4)  # A registry seldom changes, and all nodes of a simulation read the same one.
def decode_registry(data: bytes) -> JurorRegistry:
    """Decode a juror registry. Raises RemoteError if it is malformed."""
    length = (len(data) - ROLL_HEAD_BYTES) // PLACE_BYTES
    check_header("Roll", data, ROLL_HEAD_BYTES + max(0, length) * PLACE_BYTES, ROLL_TAG)
    declared_length, pool = _ROLL.unpack_from(data)
    if declared_length != length:
        raise RemoteError(f"the juror registry account has {length} entries, but declares {declared_length}")
    entries = (Registration(NodeId(key), *rest) for key, *rest in _PLACE.iter_unpack(data[ROLL_HEAD_BYTES:]))
    return JurorRegistry(pool, tuple(entries))


def decode_terms(data: bytes) -> Terms:
    """Decode a contract's terms from the bytes that an award signs."""
    return Terms(**{field.name: value for field, value in zip(fields(Terms), TERMS.unpack(data), strict=True)})


def decode_contract(data: bytes) -> Contract:
    """Decode a contract account. Raises RemoteError if it is malformed or inconsistent."""
    check_header("Contract", data, CONTRACT_BYTES, CONTRACT_TAG, CONTRACT_VERSION)
    (
        closed,
        late_claims,
        jurors,
        signer_count,
        roll_length,
        result,
        requester,
        worker,
        terms_data,
        paid_units,
        spent,
        started_slot,
        paid_slot,
        notice_slot,
        claims,
        units,
        slot,
        digest,
        seed,
        jury,
        signers,
    ) = _CONTRACT.unpack(data)
    terms = decode_terms(terms_data)
    if closed > 1 or jurors > JURORS_MAX or signer_count > SIGNERS_MAX or (closed and units) or (jurors and not units):
        raise RemoteError("Contract account is in an unknown state")
    if not 0 < terms.units >= paid_units + units or not units <= terms.instalment <= terms.units:
        raise RemoteError(f"Contract account has {paid_units} paid and {units} claimed of {terms.units} units")
    if spent > terms.price:
        raise RemoteError(f"Contract account has spent {spent} of a price of {terms.price}")
    keeps_seed, reserved = _decode_pending_draw(jury, worker)
    # A payment clears the claim's slot. The program of release 0.4.0 left it, but jurors paid in a later slot.
    is_unpaid = closed and slot > 0 and slot >= paid_slot and paid_units < terms.units
    claim = OpenClaim(
        number=claims,
        units=units,
        digest=digest,
        slot=slot,
        roll_length=roll_length,
        seed=seed if jurors or keeps_seed else b"",
        jury=first_keys(jury, jurors),
        reserved=reserved,
    )
    return Contract(
        job=job_id(requester, terms.number),
        requester=NodeId(requester),
        worker=NodeId(worker),
        terms=terms,
        started_slot=started_slot,
        paid_units=paid_units,
        spent=MicroCyx(spent),
        result=result,
        signers=first_keys(signers, signer_count),
        paid_slot=paid_slot,
        claims=claims,
        claim=claim if units else None,
        notice_slot=notice_slot,
        late_claims=late_claims,
        closed=bool(closed),
        unpaid_claim=digest if is_unpaid else b"",
    )


def _decode_pending_draw(jury: bytes, worker: bytes) -> tuple[bool, tuple[int, ...]]:
    """Return whether a claim without a jury keeps an earlier seed, and the registry entries that it has reserved."""
    marker, keeps_seed, count, *indices = _PENDING_DRAW.unpack_from(jury)
    if marker != worker:
        return False, ()
    if count > JURORS_MAX:
        raise RemoteError(f"Contract account has reserved {count} jurors")
    return keeps_seed, tuple(indices[:count])
