"""Encodes the values of `protocol/contract/instructions.py` as Solana instructions (`program/contracts/layout.h`).

Several may go in one transaction. Signatures must stand right before the instruction that needs them, so each such
instruction brings its own Ed25519 precompile; compute-budget instructions belong in front of all.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import assert_never

from solders.instruction import AccountMeta, Instruction
from solders.pubkey import Pubkey

from ...protocol.contract import instructions as ix
from ...protocol.contract.accounts import Config, Contract, JurorRegistry
from ...protocol.contract.statements import acceptance_message, approval_message, award_message, job_id, terms_bytes
from ...protocol.errors import LocalError
from ...protocol.units import JobId, NodeId
from ..runtime.addresses import (
    INSTRUCTIONS_SYSVAR,
    SLOT_HASHES_SYSVAR,
    SYSTEM_PROGRAM,
    TOKEN_PROGRAM,
    associated_token_address,
    program_data_address,
)
from ..runtime.parts import create_associated, key_bytes, meta, pack
from ..runtime.precompile import SignedMessage, ed25519
from .layout import config_address, contract_address, purse_address, registry_address, vault_address

DEPOSIT, WITHDRAW, STAKE, CHECK_IN, SEAT, CANCEL_AWARDS = 1, 2, 3, 4, 7, 17  # the others below 18: see `former.py`
INITIALISE, START, CLAIM, JUDGE, ACCEPT, NOTICE, CLOSE, RELEASE, CONVERT = range(18, 27)
CONTRACT_AT = {START: 1, CLAIM: 1, SEAT: 0, JUDGE: 1, ACCEPT: 1, NOTICE: 1, CLOSE: 1, RELEASE: 1, CONVERT: 0}
"""Place of the contract among an instruction's accounts."""
NEW_PLACE = 2**32 - 1  # as the number of a place on a Roll: one more at its end


@dataclass(slots=True)
class InstructionEncoder:
    """One transaction of `signer`. `contracts` holds those that the instructions name, and gains those that they start;
    `places` holds the number of the signer's place on each Roll that it checks in to (`choose_place`)."""

    program: Pubkey
    signer: NodeId
    config: Config
    contracts: dict[JobId, Contract] = field(default_factory=dict)
    places: dict[bytes, int] = field(default_factory=dict)

    def encode(self, actions: Sequence[ix.Instruction]) -> list[Instruction]:
        """All instructions of the transaction, in order. LocalError when a field cannot be encoded."""
        return [instruction for action in actions for instruction in self._one(action)]

    def _one(self, action: ix.Instruction) -> list[Instruction]:
        match action:
            case ix.Deposit():
                return [deposit(self.program, self.signer, self.signer, self.config.mint, action)]
            case ix.Withdraw():
                return self._withdraw(action)
            case ix.Stake():
                data = pack("<B7xq", STAKE, action.amount)
                return [self._make(data, self._signs(), self._purse(self.signer), self._config())]
            case ix.CheckIn():
                return [self._check_in(action)]
            case ix.Start():
                return self._start(action)
            case ix.CancelAwards():
                return [
                    self._make(pack("<B7xQ", CANCEL_AWARDS, action.number), self._signs(), self._purse(self.signer))
                ]
            case ix.Claim():
                return [self._claim(action)]
            case ix.Judge():
                return self._judge(action)
            case ix.Accept():
                return self._accept(action)
            case ix.Seat():
                job = self._contract(action.job)
                roll = self._roll(action.job)
                return [self._make(bytes([SEAT]), job, roll, meta(SLOT_HASHES_SYSVAR))]
            case ix.Notice():
                return [self._make(bytes([NOTICE]), self._signs(), self._contract(action.job))]
            case ix.Close():
                buyer = self._purse(self.contracts[action.job].requester)
                return [self._make(bytes([CLOSE]), *self._deal(action.job), buyer)]
            case ix.Release():
                return [
                    self._make(bytes([RELEASE]), self._signs(), self._contract(action.job), self._purse(self.signer))
                ]
            case _:
                assert_never(action)

    # accounts

    def _make(self, data: bytes, *accounts: AccountMeta) -> Instruction:
        return Instruction(self.program, data, list(accounts))

    def _signs(self) -> AccountMeta:
        return meta(Pubkey(self.signer), writable=True, signer=True)

    def _config(self) -> AccountMeta:
        return meta(config_address(self.program))

    def _purse(self, owner: bytes) -> AccountMeta:
        return meta(purse_address(self.program, owner), writable=True)

    def _contract(self, job: JobId) -> AccountMeta:
        return meta(contract_address(self.program, key_bytes(job, "job")), writable=True)

    def _roll(self, job: JobId) -> AccountMeta:
        return meta(registry_address(self.program, self.contracts[job].terms.pool))

    def _deal(self, job: JobId) -> tuple[AccountMeta, ...]:
        """The first accounts of every instruction that can end a claim. None of them depends on the contract's state,
        so it does not matter what earlier instructions of the transaction change."""
        purses = self._purse(self.contracts[job].worker), self._purse(self.config.treasury)
        return self._signs(), self._contract(job), self._config(), *purses

    # instructions

    def _withdraw(self, action: ix.Withdraw) -> list[Instruction]:
        owner = Pubkey(self.signer)
        mint = Pubkey(self.config.mint)
        accounts = (
            self._signs(), self._purse(self.signer), self._config(),
            meta(associated_token_address(owner, mint), writable=True),
            meta(vault_address(self.program), writable=True), meta(TOKEN_PROGRAM),
        )  # fmt: skip
        paying = self._make(pack("<B7xQQ", WITHDRAW, action.amount, action.lamports), *accounts)
        return [create_associated(owner, owner, mint), paying] if action.amount else [paying]

    def _check_in(self, action: ix.CheckIn) -> Instruction:
        pool = key_bytes(action.pool, "pool")
        data = pack("<B3xII32s", CHECK_IN, self.places.get(pool, NEW_PLACE), action.memory_mb, pool)
        roll = meta(registry_address(self.program, pool), writable=True)
        return self._make(data, self._signs(), self._purse(self.signer), roll, self._config(), meta(SYSTEM_PROGRAM))

    def _start(self, action: ix.Start) -> list[Instruction]:
        requester = NodeId(key_bytes(action.requester, "requester"))
        try:
            terms = terms_bytes(action.terms)
            message = award_message(self.config.genesis, bytes(self.program), requester, self.signer, action.terms)
        except struct.error as error:
            raise LocalError(f"a number is out of range: {error}", field="terms", fix="use a smaller number") from None
        job = job_id(requester, action.terms.number)
        started = Contract(job=job, requester=requester, worker=self.signer, terms=action.terms, started_slot=0)
        self.contracts.setdefault(job, started)
        accounts = (
            self._signs(), self._contract(job), self._purse(requester),
            self._purse(self.signer), self._config(), meta(INSTRUCTIONS_SYSVAR), meta(SYSTEM_PROGRAM),
        )  # fmt: skip
        signed = ed25519([SignedMessage(requester, action.award, message)])
        return [signed, self._make(bytes([START, 0, 0, 0]) + terms, *accounts)]

    def _claim(self, action: ix.Claim) -> Instruction:
        data = pack("<B7xII32s", CLAIM, action.number, action.units, key_bytes(action.digest, "digest"))
        return self._make(data, *self._deal(action.job), self._roll(action.job))

    def _judge(self, action: ix.Judge) -> list[Instruction]:
        contract = self.contracts[action.job]
        network = (self.config.genesis, bytes(self.program))
        purses = [self._purse(key_bytes(juror, "signatures")) for juror, _ in action.signatures]
        judge = self._make(bytes([JUDGE]), *self._deal(action.job), meta(INSTRUCTIONS_SYSVAR), *purses)
        if (claim := contract.claim) is None or not action.signatures:
            return [judge]  # the program names what is missing
        message = approval_message(*network, contract, claim.number, claim.units, claim.digest)
        return [ed25519([SignedMessage(juror, signature, message) for juror, signature in action.signatures]), judge]

    def _accept(self, action: ix.Accept) -> list[Instruction]:
        contract = self.contracts[action.job]
        data = pack("<B3xI", ACCEPT, action.units)
        message = acceptance_message(self.config.genesis, bytes(self.program), contract, action.units)
        signed = ed25519([SignedMessage(contract.requester, action.signature, message)])
        return [signed, self._make(data, *self._deal(action.job), meta(INSTRUCTIONS_SYSVAR))]


def deposit(program: Pubkey, payer: NodeId, owner: bytes, mint: bytes, action: ix.Deposit) -> Instruction:
    """From `payer`'s wallet into anybody's purse."""
    accounts = [
        meta(Pubkey(payer), writable=True, signer=True),
        meta(purse_address(program, owner), writable=True),
        meta(config_address(program)),
        meta(associated_token_address(Pubkey(payer), Pubkey(mint)), writable=True),
        meta(vault_address(program), writable=True),
        meta(TOKEN_PROGRAM), meta(SYSTEM_PROGRAM),
    ]  # fmt: skip
    data = pack("<B7xQQ32s", DEPOSIT, action.amount, action.lamports, key_bytes(owner, "owner"))
    return Instruction(program, data, accounts)


def initialise(program: Pubkey, authority: Pubkey, config: Config) -> Instruction:
    """Config, the vault and the treasury's purse; `authority` may upgrade the program, pays and signs."""
    accounts = [
        meta(authority, writable=True, signer=True),
        meta(config_address(program), writable=True),
        meta(vault_address(program), writable=True),
        meta(purse_address(program, config.treasury), writable=True),
        meta(Pubkey(config.mint)), meta(TOKEN_PROGRAM), meta(SYSTEM_PROGRAM),
        meta(program_data_address(program)),
    ]  # fmt: skip
    waits = config.waits
    data = pack(
        "<BB6x32s32sQ4I", INITIALISE, config.deposit_divisor, key_bytes(config.genesis, "genesis"),
        key_bytes(config.treasury, "treasury"), config.place_stake, waits.notice, waits.judging, waits.check_in,
        waits.place_kept,
    )  # fmt: skip
    return Instruction(program, data, accounts)


def choose_place(roll: JurorRegistry | None, key: NodeId, config: Config, slot: int) -> int:
    """The key's own place, else one that nobody holds any more, else a new one."""
    places = roll.places if roll else ()
    own = (at for at, place in enumerate(places) if place.key == key)
    free = (at for at, place in enumerate(places) if place.until + config.waits.place_kept < slot)
    return next(own, next(free, NEW_PLACE))
