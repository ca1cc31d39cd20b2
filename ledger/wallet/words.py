"""Describes transactions in words, from the point of view of one wallet's owner.

Instructions are identified by their program and first byte, and accounts by their position (see
`ledger/program/contracts/layout.h`). Only top-level instructions are described; the balances show the effect of inner
ones.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from dataclasses import dataclass, field

from solders.compute_budget import ID as COMPUTE_BUDGET_PROGRAM

from ...protocol.contract.statements import job_id
from ...protocol.units import JobId, NodeId, base58, format_cyx, format_sol
from ..client.past_transaction import PastTransaction
from ..client.replay import ACCEPT_DATA, CLAIM_DATA, TERMS_AT
from ..client.transaction import cause_and_fix, instruction_error
from ..contracts import instructions as opcodes
from ..contracts.errors import ERRORS
from ..contracts.layout import FIRST_LOCAL_PROGRAM_ID, decode_terms
from ..legacy import first_program, former_history
from ..legacy.former import FORMER_CONTRACT_AT
from ..legacy.former import FormerInstruction as Former
from ..runtime.addresses import (
    ASSOCIATED_TOKEN_PROGRAM,
    ED25519_PRECOMPILE,
    MEMO_PROGRAM,
    SYSTEM_PROGRAM,
    TOKEN_PROGRAM,
)
from ..runtime.calls import PastInstruction
from ..runtime.token import MINT_TO, TRANSFER, TRANSFER_CHECKED
from .movements import CONTRACT_AT

CHECKED_IN = "checked in as a juror"
_SILENT = {bytes(program) for program in (COMPUTE_BUDGET_PROGRAM, ED25519_PRECOMPILE, MEMO_PROGRAM)}
_AMOUNT = struct.Struct("<B7xQ")
_SIGNED_AMOUNT = struct.Struct("<B7xq")
_CHECK_IN = struct.Struct("<B3xII")
_SYSTEM_TRANSFER = struct.Struct("<IQ")
_TRANSFER_LAMPORTS = 2
_TOKEN_AMOUNT = struct.Struct("<BQ")


@dataclass(frozen=True, slots=True)
class WalletView:
    """The addresses needed to describe a wallet's transactions. `job_ids` maps contract accounts to job ids."""

    wallet: bytes
    mint: bytes
    program: bytes
    purse: bytes
    job_ids: dict[bytes, JobId] = field(default_factory=dict)

    def job(self, account: bytes) -> str:
        """Name a job by its id, or by its contract account if the id is unknown."""
        known_id = self.job_ids.get(account)
        return f"job {base58(known_id)}" if known_id else f"the job at {base58(account)}"

    def name(self, address: bytes) -> str:
        """Return "this wallet" for the wallet's own address, and any other address in base58."""
        return "this wallet" if address == self.wallet else base58(address)


def describe_transaction(view: WalletView, transaction: PastTransaction) -> list[str]:
    """Return a line for each noteworthy instruction. For a failed transaction, the lines say what it attempted."""
    lines = []
    for instruction in transaction.instructions:
        try:
            line = _describe_instruction(view, transaction, instruction)
        except struct.error:
            line = f"called program {base58(instruction.program)} with too little data"
        if line:
            lines.append(line)
    return lines


def failure_text(view: WalletView, transaction: PastTransaction) -> str:
    """Return why a transaction failed, or an empty string if it succeeded."""
    if transaction.error is None:
        return ""
    location = instruction_error(transaction.error)
    if location is not None and 0 <= location[0] < len(transaction.instructions):
        index, code = location
        if transaction.instructions[index].program == view.program and code in ERRORS:
            return ERRORS[code]
    cause, fix = cause_and_fix(transaction.error)
    return f"{cause} (fix: {fix})" if fix else cause


def job_account(view: WalletView, instruction: PastInstruction) -> bytes:
    """Return the contract account that an instruction refers to, or empty bytes if there is none."""
    index = CONTRACT_AT.get(instruction.data[0]) if instruction.program == view.program and instruction.data else None
    return instruction.account(index) if index is not None and len(instruction.accounts) > index else b""


def _describe_instruction(view: WalletView, transaction: PastTransaction, instruction: PastInstruction) -> str:
    if instruction.program == view.program:
        describe = _DESCRIBERS.get(instruction.data[0]) if instruction.data else None
        return (
            describe(view, transaction, instruction)
            if describe
            else "called the Solana program with an instruction of a later version"
        )
    if instruction.program == FIRST_LOCAL_PROGRAM_ID:
        return first_program.instruction_text(instruction.data)
    if instruction.program in _SILENT:
        return ""
    if instruction.program == bytes(TOKEN_PROGRAM):
        return _token(view, transaction, instruction)
    if instruction.program == bytes(SYSTEM_PROGRAM):
        return _system(view, instruction)
    if instruction.program == bytes(ASSOCIATED_TOKEN_PROGRAM):
        before, after = transaction.lamports.get(instruction.account(1), (0, 0))
        return f"created the token account of {view.name(instruction.account(2))}" if not before and after else ""
    return f"called program {base58(instruction.program)}"


def _transfer_text(view: WalletView, amount: str, source: bytes, target: bytes) -> str:
    if source == view.wallet:
        return f"sent {amount} to {view.name(target)}"
    if target == view.wallet:
        return f"received {amount} from {view.name(source)}"
    return f"{view.name(source)} sent {amount} to {view.name(target)}"


def _token(view: WalletView, transaction: PastTransaction, instruction: PastInstruction) -> str:
    tag = instruction.data[0] if instruction.data else -1
    if tag not in (TRANSFER, TRANSFER_CHECKED, MINT_TO):
        return "called the token program"
    _, units = _TOKEN_AMOUNT.unpack_from(instruction.data)
    target = transaction.tokens.get(instruction.account({TRANSFER: 1, TRANSFER_CHECKED: 2, MINT_TO: 1}[tag]))
    if target is None:
        return "called the token program"
    amount = f"{format_cyx(units)} CYX" if target.mint == view.mint else f"{units} units of token {base58(target.mint)}"
    if tag == MINT_TO:
        return f"received {amount}, newly minted" if target.owner == view.wallet else f"minted {amount}"
    source = transaction.tokens.get(instruction.account(0))
    return _transfer_text(view, amount, source.owner if source else instruction.account(0), target.owner)


def _system(view: WalletView, instruction: PastInstruction) -> str:
    if len(instruction.data) != _SYSTEM_TRANSFER.size or instruction.data[0] != _TRANSFER_LAMPORTS:
        return "created or changed an account of the System program"
    _, lamports = _SYSTEM_TRANSFER.unpack(instruction.data)
    return _transfer_text(view, f"{format_sol(lamports)} SOL", instruction.account(0), instruction.account(1))


def _initialise(view: WalletView, transaction: PastTransaction, instruction: PastInstruction) -> str:
    return "initialised the Solana program"


def _deposit(view: WalletView, transaction: PastTransaction, instruction: PastInstruction) -> str:
    return f"deposited {format_cyx(_AMOUNT.unpack_from(instruction.data)[1])} CYX into the escrow balance"


def _withdraw(view: WalletView, transaction: PastTransaction, instruction: PastInstruction) -> str:
    return f"withdrew {format_cyx(_AMOUNT.unpack_from(instruction.data)[1])} CYX from the escrow balance"


def _stake(view: WalletView, transaction: PastTransaction, instruction: PastInstruction) -> str:
    amount = _SIGNED_AMOUNT.unpack_from(instruction.data)[1]
    return f"staked {format_cyx(amount)} CYX" if amount >= 0 else f"unstaked {format_cyx(-amount)} CYX"


def _check_in(view: WalletView, transaction: PastTransaction, instruction: PastInstruction) -> str:
    memory_mb = _CHECK_IN.unpack_from(instruction.data)[2]
    return CHECKED_IN if memory_mb else "left the juror registry"


def _start(view: WalletView, transaction: PastTransaction, instruction: PastInstruction) -> str:
    is_new = instruction.data[0] == opcodes.START
    price = format_cyx(
        decode_terms(instruction.data[TERMS_AT:]).price if is_new else former_history.start_price(instruction.data)
    )
    job = view.job(instruction.account(1))
    if instruction.account(2) == view.purse:
        return f"a worker started {job} for {price} CYX"
    return f"started {job} for {price} CYX"


def _cancel_awards(view: WalletView, transaction: PastTransaction, instruction: PastInstruction) -> str:
    job = job_id(NodeId(instruction.account(0)), _AMOUNT.unpack_from(instruction.data)[1])
    return f"cancelled the awards of job {base58(job)}"


def _claim(view: WalletView, transaction: PastTransaction, instruction: PastInstruction) -> str:
    number, units, _ = CLAIM_DATA.unpack_from(instruction.data)
    return f"claimed {units} units of {view.job(instruction.account(1))} (claim {number})"


def _accept(view: WalletView, transaction: PastTransaction, instruction: PastInstruction) -> str:
    (units,) = ACCEPT_DATA.unpack_from(instruction.data)
    return f"the buyer accepted the first {units} units of {view.job(instruction.account(1))}"


def _former(view: WalletView, transaction: PastTransaction, instruction: PastInstruction) -> str:
    return former_history.describe(instruction.data, view.job(job_account(view, instruction)))


_Describer = Callable[[WalletView, PastTransaction, PastInstruction], str]


def _template(text: str) -> _Describer:
    return lambda view, transaction, instruction: text.format(job=view.job(job_account(view, instruction)))


_DESCRIBERS: dict[int, _Describer] = {
    **dict.fromkeys(FORMER_CONTRACT_AT, _former),
    Former.INITIALISE: _initialise,
    Former.START: _start,
    opcodes.INITIALISE: _initialise,
    opcodes.DEPOSIT: _deposit,
    opcodes.WITHDRAW: _withdraw,
    opcodes.STAKE: _stake,
    opcodes.CHECK_IN: _check_in,
    opcodes.START: _start,
    opcodes.CANCEL_AWARDS: _cancel_awards,
    opcodes.CLAIM: _claim,
    opcodes.SEAT: _template("selected the jurors of {job}"),
    opcodes.JUDGE: _template("jurors approved a claim of {job}"),
    opcodes.ACCEPT: _accept,
    opcodes.NOTICE: _template("gave notice on {job}"),
    opcodes.CLOSE: _template("ended the contract of {job}"),
    opcodes.RELEASE: _template("deleted the account of {job}, whose rent returned to the escrow account"),
    opcodes.CONVERT: _template("the upgrade of the Solana program closed {job}"),
}
