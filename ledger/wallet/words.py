"""What a transaction did, in words, as the owner of one wallet sees it.

Instructions are told apart by their program and first byte, roles by their place among the accounts, see
`ledger/program/contracts/layout.h`. Only what stands at the top level of a transaction is told; balances say the rest.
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
from ..client.transaction import cause_text, instruction_error
from ..contracts import instructions as ours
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

_SILENT = {bytes(program) for program in (COMPUTE_BUDGET_PROGRAM, ED25519_PRECOMPILE, MEMO_PROGRAM)}
_AMOUNT = struct.Struct("<B7xQ")
_SIGNED_AMOUNT = struct.Struct("<B7xq")
_CHECK_IN = struct.Struct("<B3xII")
_SYSTEM_TRANSFER = struct.Struct("<IQ")
_TRANSFER_LAMPORTS = 2
_TOKEN_AMOUNT = struct.Struct("<BQ")


@dataclass(frozen=True, slots=True)
class WalletView:
    """Whose words: a wallet, the mint of CYX, the program, the wallet's purse; job ids by contract account."""

    wallet: bytes
    mint: bytes
    program: bytes
    purse: bytes
    job_ids: dict[bytes, JobId] = field(default_factory=dict)

    def job(self, account: bytes) -> str:
        """A job by its id, or by its account where the id is not known."""
        known = self.job_ids.get(account)
        return f"job {base58(known)}" if known else f"the job at {base58(account)}"

    def name(self, address: bytes) -> str:
        """An address, or 'this wallet'."""
        return "this wallet" if address == self.wallet else base58(address)


def words(view: WalletView, past: PastTransaction) -> list[str]:
    """A line for each instruction that did something worth telling; of a failed transaction what it tried to do."""
    lines = []
    for one in past.instructions:
        try:
            line = _line(view, past, one)
        except struct.error:
            line = f"called program {base58(one.program)} with too little data"
        if line:
            lines.append(line)
    return lines


def failure(view: WalletView, past: PastTransaction) -> str:
    """Why a transaction failed; empty when it succeeded."""
    if past.error is None:
        return ""
    found = instruction_error(past.error)
    if found is not None and 0 <= found[0] < len(past.instructions):
        index, code = found
        if past.instructions[index].program == view.program and code in ERRORS:
            return ERRORS[code]
    return cause_text(past.error)


def job_account(view: WalletView, one: PastInstruction) -> bytes:
    """The contract that an instruction is about; empty when it is about none."""
    place = CONTRACT_AT.get(one.data[0]) if one.program == view.program and one.data else None
    return one.account(place) if place is not None and len(one.accounts) > place else b""


def _line(view: WalletView, past: PastTransaction, one: PastInstruction) -> str:
    if one.program == view.program:
        tell = _OURS.get(one.data[0]) if one.data else None
        return tell(view, past, one) if tell else "called the Solana program with an instruction of a later version"
    if one.program == FIRST_LOCAL_PROGRAM_ID:
        return first_program.instruction_text(one.data)
    if one.program in _SILENT:
        return ""
    if one.program == bytes(TOKEN_PROGRAM):
        return _token(view, past, one)
    if one.program == bytes(SYSTEM_PROGRAM):
        return _system(view, one)
    if one.program == bytes(ASSOCIATED_TOKEN_PROGRAM):
        before, after = past.lamports.get(one.account(1), (0, 0))
        return f"created the token account of {view.name(one.account(2))}" if not before and after else ""
    return f"called program {base58(one.program)}"


def _moved(view: WalletView, amount: str, source: bytes, target: bytes) -> str:
    if source == view.wallet:
        return f"sent {amount} to {view.name(target)}"
    if target == view.wallet:
        return f"received {amount} from {view.name(source)}"
    return f"{view.name(source)} sent {amount} to {view.name(target)}"


def _token(view: WalletView, past: PastTransaction, one: PastInstruction) -> str:
    tag = one.data[0] if one.data else -1
    if tag not in (TRANSFER, TRANSFER_CHECKED, MINT_TO):
        return "called the token program"
    _, units = _TOKEN_AMOUNT.unpack_from(one.data)
    target = past.tokens.get(one.account({TRANSFER: 1, TRANSFER_CHECKED: 2, MINT_TO: 1}[tag]))
    if target is None:
        return "called the token program"
    amount = f"{format_cyx(units)} CYX" if target.mint == view.mint else f"{units} units of token {base58(target.mint)}"
    if tag == MINT_TO:
        return f"received {amount}, newly minted" if target.owner == view.wallet else f"minted {amount}"
    source = past.tokens.get(one.account(0))
    return _moved(view, amount, source.owner if source else one.account(0), target.owner)


def _system(view: WalletView, one: PastInstruction) -> str:
    if len(one.data) != _SYSTEM_TRANSFER.size or one.data[0] != _TRANSFER_LAMPORTS:
        return "created or changed an account of the System program"
    _, lamports = _SYSTEM_TRANSFER.unpack(one.data)
    return _moved(view, f"{format_sol(lamports)} SOL", one.account(0), one.account(1))


def _initialise(view: WalletView, past: PastTransaction, one: PastInstruction) -> str:
    return "initialised the Solana program"


def _deposit(view: WalletView, past: PastTransaction, one: PastInstruction) -> str:
    return f"deposited {format_cyx(_AMOUNT.unpack_from(one.data)[1])} CYX into the escrow balance"


def _withdraw(view: WalletView, past: PastTransaction, one: PastInstruction) -> str:
    return f"withdrew {format_cyx(_AMOUNT.unpack_from(one.data)[1])} CYX from the escrow balance"


def _stake(view: WalletView, past: PastTransaction, one: PastInstruction) -> str:
    amount = _SIGNED_AMOUNT.unpack_from(one.data)[1]
    return f"staked {format_cyx(amount)} CYX" if amount >= 0 else f"unstaked {format_cyx(-amount)} CYX"


def _check_in(view: WalletView, past: PastTransaction, one: PastInstruction) -> str:
    ready = _CHECK_IN.unpack_from(one.data)[2]
    return "checked in as a juror" if ready else "left the juror registry"


def _start(view: WalletView, past: PastTransaction, one: PastInstruction) -> str:
    is_new = one.data[0] == ours.START
    price = format_cyx(decode_terms(one.data[TERMS_AT:]).price if is_new else former_history.start_price(one.data))
    job = view.job(one.account(1))
    if one.account(2) == view.purse:
        return f"a worker started {job} for {price} CYX"
    return f"started {job} for {price} CYX"


def _cancel_awards(view: WalletView, past: PastTransaction, one: PastInstruction) -> str:
    job = job_id(NodeId(one.account(0)), _AMOUNT.unpack_from(one.data)[1])
    return f"cancelled the awards of job {base58(job)}"


def _claim(view: WalletView, past: PastTransaction, one: PastInstruction) -> str:
    number, units, _ = CLAIM_DATA.unpack_from(one.data)
    return f"claimed {units} units of {view.job(one.account(1))} (claim {number})"


def _accept(view: WalletView, past: PastTransaction, one: PastInstruction) -> str:
    return f"the buyer accepted the first {ACCEPT_DATA.unpack_from(one.data)[0]} units of {view.job(one.account(1))}"


def _former(view: WalletView, past: PastTransaction, one: PastInstruction) -> str:
    return former_history.describe(one.data, view.job(job_account(view, one)))


_Teller = Callable[[WalletView, PastTransaction, PastInstruction], str]


def _says(text: str) -> _Teller:
    return lambda view, past, one: text.format(job=view.job(job_account(view, one)))


_OURS: dict[int, _Teller] = {
    **dict.fromkeys(FORMER_CONTRACT_AT, _former),
    Former.INITIALISE: _initialise,
    Former.START: _start,
    ours.INITIALISE: _initialise,
    ours.DEPOSIT: _deposit,
    ours.WITHDRAW: _withdraw,
    ours.STAKE: _stake,
    ours.CHECK_IN: _check_in,
    ours.START: _start,
    ours.CANCEL_AWARDS: _cancel_awards,
    ours.CLAIM: _claim,
    ours.SEAT: _says("selected the jurors of {job}"),
    ours.JUDGE: _says("jurors approved a claim of {job}"),
    ours.ACCEPT: _accept,
    ours.NOTICE: _says("gave notice on {job}"),
    ours.CLOSE: _says("closed {job}"),
    ours.RELEASE: _says("deleted the account of {job}, whose rent returned to the escrow account"),
    ours.CONVERT: _says("the upgrade of the Solana program closed {job}"),
}
