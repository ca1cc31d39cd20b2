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
from ..runtime.parts import key_bytes, meta, pack
from ..runtime.precompile import SignedMessage, ed25519
from ..runtime.token import create_associated
from .layout import config_address, contract_address, purse_address, registry_address, vault_address

# Instruction numbers. The gaps below 18 are retired instructions, which `legacy/former.py` lists.
DEPOSIT = 1
WITHDRAW = 2
STAKE = 3
CHECK_IN = 4
SEAT = 7
CANCEL_AWARDS = 17
INITIALISE = 18
START = 19
CLAIM = 20
JUDGE = 21
ACCEPT = 22
NOTICE = 23
CLOSE = 24
RELEASE = 25
CONVERT = 26
CONTRACT_AT = {START: 1, CLAIM: 1, SEAT: 0, JUDGE: 1, ACCEPT: 1, NOTICE: 1, CLOSE: 1, RELEASE: 1, CONVERT: 0}
"""The index of the contract among each instruction's accounts."""
NEW_PLACE = 2**32 - 1  # the entry index that asks to append to a juror registry


@dataclass(slots=True)
class InstructionEncoder:
    """Encodes the instructions of one transaction that `signer` signs.

    `contracts` holds the contracts that the instructions refer to, and gains any that they start. `places` maps each
    pool that the signer checks in to onto its entry index in the juror registry.
    """

    program: Pubkey
    signer: NodeId
    config: Config
    contracts: dict[JobId, Contract] = field(default_factory=dict)
    places: dict[bytes, int] = field(default_factory=dict)

    def encode(self, actions: Sequence[ix.Instruction]) -> list[Instruction]:
        """Return the transaction's instructions in order. Raises LocalError if a field cannot be encoded."""
        return [instruction for action in actions for instruction in self._encode_action(action)]

    def _encode_action(self, action: ix.Instruction) -> list[Instruction]:
        match action:
            case ix.Deposit():
                return [deposit(self.program, self.signer, self.signer, self.config.mint, action)]
            case ix.Withdraw():
                return self._withdraw(action)
            case ix.Stake():
                data = pack("<B7xq", STAKE, action.amount)
                return [self._instruction(data, self._signer_account(), self._purse(self.signer), self._config())]
            case ix.CheckIn():
                return [self._check_in(action)]
            case ix.Start():
                return self._start(action)
            case ix.CancelAwards():
                return [
                    self._instruction(
                        pack("<B7xQ", CANCEL_AWARDS, action.number), self._signer_account(), self._purse(self.signer)
                    )
                ]
            case ix.Claim():
                return [self._claim(action)]
            case ix.Judge():
                return self._judge(action)
            case ix.Accept():
                return self._accept(action)
            case ix.Seat():
                return [seat(self.program, self.contracts[action.job])]
            case ix.Notice():
                return [self._instruction(bytes([NOTICE]), self._signer_account(), self._contract(action.job))]
            case ix.Close():
                buyer = self._purse(self.contracts[action.job].requester)
                return [self._instruction(bytes([CLOSE]), *self._settlement_accounts(action.job), buyer)]
            case ix.Release():
                return [
                    self._instruction(
                        bytes([RELEASE]), self._signer_account(), self._contract(action.job), self._purse(self.signer)
                    )
                ]
            case _:
                assert_never(action)

    # accounts

    def _instruction(self, data: bytes, *accounts: AccountMeta) -> Instruction:
        return Instruction(self.program, data, list(accounts))

    def _signer_account(self) -> AccountMeta:
        return meta(Pubkey(self.signer), writable=True, signer=True)

    def _config(self) -> AccountMeta:
        return meta(config_address(self.program))

    def _purse(self, owner: bytes) -> AccountMeta:
        return meta(purse_address(self.program, owner), writable=True)

    def _contract(self, job: JobId) -> AccountMeta:
        return meta(contract_address(self.program, key_bytes(job, "job")), writable=True)

    def _registry(self, job: JobId) -> AccountMeta:
        return meta(registry_address(self.program, self.contracts[job].terms.pool))

    def _settlement_accounts(self, job: JobId) -> tuple[AccountMeta, ...]:
        """Return the leading accounts of every instruction that can end a claim.

        They do not depend on the contract's state, so earlier instructions of the transaction cannot invalidate them.
        """
        purses = self._purse(self.contracts[job].worker), self._purse(self.config.treasury)
        return self._signer_account(), self._contract(job), self._config(), *purses

    # instructions

    def _withdraw(self, action: ix.Withdraw) -> list[Instruction]:
        owner = Pubkey(self.signer)
        mint = Pubkey(self.config.mint)
        accounts = (
            self._signer_account(),
            self._purse(self.signer),
            self._config(),
            meta(associated_token_address(owner, mint), writable=True),
            meta(vault_address(self.program), writable=True),
            meta(TOKEN_PROGRAM),
        )
        withdrawal = self._instruction(pack("<B7xQQ", WITHDRAW, action.amount, action.lamports), *accounts)
        return [create_associated(owner, owner, mint), withdrawal] if action.amount else [withdrawal]

    def _check_in(self, action: ix.CheckIn) -> Instruction:
        pool = key_bytes(action.pool, "pool")
        # Ask for the lifetime by which this client renews. With 0, the program uses the network's longest.
        slots = self.config.waits.check_in if self.config.waits.check_in < 2**16 else 0
        data = pack("<BxHII32s", CHECK_IN, slots, self.places.get(pool, NEW_PLACE), action.memory_mb, pool)
        registry = meta(registry_address(self.program, pool), writable=True)
        return self._instruction(
            data, self._signer_account(), self._purse(self.signer), registry, self._config(), meta(SYSTEM_PROGRAM)
        )

    def _start(self, action: ix.Start) -> list[Instruction]:
        requester = NodeId(key_bytes(action.requester, "requester"))
        try:
            terms = terms_bytes(action.terms)
            message = award_message(self.config.genesis, bytes(self.program), requester, self.signer, action.terms)
        except struct.error as error:
            raise LocalError(f"a number is out of range: {error}", field="terms", fix="use a smaller number") from None
        job = job_id(requester, action.terms.number)
        contract = Contract(job=job, requester=requester, worker=self.signer, terms=action.terms, started_slot=0)
        self.contracts.setdefault(job, contract)
        accounts = (
            self._signer_account(),
            self._contract(job),
            self._purse(requester),
            self._purse(self.signer),
            self._config(),
            meta(INSTRUCTIONS_SYSVAR),
            meta(SYSTEM_PROGRAM),
        )
        signature_check = ed25519([SignedMessage(requester, action.award, message)])
        return [signature_check, self._instruction(bytes([START, 0, 0, 0]) + terms, *accounts)]

    def _claim(self, action: ix.Claim) -> Instruction:
        data = pack("<B7xII32s", CLAIM, action.number, action.units, key_bytes(action.digest, "digest"))
        return self._instruction(data, *self._settlement_accounts(action.job), self._registry(action.job))

    def _judge(self, action: ix.Judge) -> list[Instruction]:
        contract = self.contracts[action.job]
        network = (self.config.genesis, bytes(self.program))
        purses = [self._purse(key_bytes(juror, "signatures")) for juror, _ in action.signatures]
        judge = self._instruction(
            bytes([JUDGE]), *self._settlement_accounts(action.job), meta(INSTRUCTIONS_SYSVAR), *purses
        )
        if (claim := contract.claim) is None or not action.signatures:
            return [judge]  # the program's error will say what is missing
        message = approval_message(*network, contract, claim.number, claim.units, claim.digest)
        return [ed25519([SignedMessage(juror, signature, message) for juror, signature in action.signatures]), judge]

    def _accept(self, action: ix.Accept) -> list[Instruction]:
        contract = self.contracts[action.job]
        data = pack("<B3xI", ACCEPT, action.units)
        message = acceptance_message(self.config.genesis, bytes(self.program), contract, action.units)
        signature_check = ed25519([SignedMessage(contract.requester, action.signature, message)])
        return [
            signature_check,
            self._instruction(data, *self._settlement_accounts(action.job), meta(INSTRUCTIONS_SYSVAR)),
        ]


def seat(program: Pubkey, contract: Contract) -> Instruction:
    """Build the instruction that selects the jury of a contract's open claim. Any key may send it."""
    accounts = [
        meta(contract_address(program, contract.job), writable=True),
        meta(registry_address(program, contract.terms.pool)),
        meta(SLOT_HASHES_SYSVAR),
    ]
    return Instruction(program, bytes([SEAT]), accounts)


def deposit(program: Pubkey, payer: NodeId, owner: bytes, mint: bytes, action: ix.Deposit) -> Instruction:
    """Build a deposit from the wallet of `payer` into the escrow account of `owner`, which may be any key."""
    accounts = [
        meta(Pubkey(payer), writable=True, signer=True),
        meta(purse_address(program, owner), writable=True),
        meta(config_address(program)),
        meta(associated_token_address(Pubkey(payer), Pubkey(mint)), writable=True),
        meta(vault_address(program), writable=True),
        meta(TOKEN_PROGRAM),
        meta(SYSTEM_PROGRAM),
    ]
    data = pack("<B7xQQ32s", DEPOSIT, action.amount, action.lamports, key_bytes(owner, "owner"))
    return Instruction(program, data, accounts)


def initialise(program: Pubkey, authority: Pubkey, config: Config) -> Instruction:
    """Build the instruction that creates Config, the vault and the treasury's escrow account.

    `authority` is the program's upgrade authority, which signs and pays.
    """
    accounts = [
        meta(authority, writable=True, signer=True),
        meta(config_address(program), writable=True),
        meta(vault_address(program), writable=True),
        meta(purse_address(program, config.treasury), writable=True),
        meta(Pubkey(config.mint)),
        meta(TOKEN_PROGRAM),
        meta(SYSTEM_PROGRAM),
        meta(program_data_address(program)),
    ]
    waits = config.waits
    data = pack(
        "<BB6x32s32sQ4I",
        INITIALISE,
        config.deposit_divisor,
        key_bytes(config.genesis, "genesis"),
        key_bytes(config.treasury, "treasury"),
        config.place_stake,
        waits.notice,
        waits.judging,
        waits.check_in,
        waits.place_kept,
    )
    return Instruction(program, data, accounts)


def choose_place(registry: JurorRegistry | None, key: NodeId, config: Config, slot: int) -> int:
    """Return the registry index to check in to: the key's own entry, else an expired one, else NEW_PLACE."""
    entries = registry.places if registry else ()
    own_indices = (index for index, entry in enumerate(entries) if entry.key == key)
    free_indices = (index for index, entry in enumerate(entries) if entry.until + config.waits.place_kept < slot)
    return next(own_indices, next(free_indices, NEW_PLACE))
