"""Compares a receipt with the chain: the contract existed, and the program drew and paid these jurors.

The file alone proves who signed. Only the chain knows who was on the jury.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from solders.pubkey import Pubkey

from ...protocol.contract.statements import terms_bytes
from ...protocol.errors import LocalError
from ...protocol.evidence.frozen import protocol3, receipt2, receipt5
from ...protocol.evidence.receipt import open_receipt
from ...protocol.units import base58
from ..client.contract_calls import ContractCalls
from ..client.ledger import LedgerClient
from ..client.replay import ReplayedInstruction, replay
from ..client.rpc import HistoryRpc
from ..contracts.layout import contract_address
from ..legacy import former_history
from ..runtime.calls import ProgramCall

_OPEN = "was started and is open: its worker is paid when it ends"


async def check_on_chain(receipt: dict[str, Any], ledger: LedgerClient, rpc: HistoryRpc) -> list[str]:
    """What the chain confirms of a receipt that `verify_receipt` has passed, one line each. LocalError names the field
    that it contradicts, or what the server has forgotten."""
    found = open_receipt(receipt)
    network = found.network
    if ledger.program != network.program:
        raise LocalError(
            "is a different Solana program than --program", field="receipt.network.program", fix="give --program"
        )
    config = await ledger.config()
    if config.genesis != network.genesis:
        raise LocalError(
            "is a different network than that of --rpc", field="receipt.network.genesis", fix="give its --rpc"
        )
    if config.treasury != network.treasury:
        raise _contradicted("network.treasury", "is not the treasury of this network")
    account = bytes(contract_address(Pubkey.from_bytes(network.program), found.contract.job))
    calls = await ContractCalls(rpc, network.program, account).all()
    if isinstance(found, receipt5.Settled):
        state, jurors = _check_instalments(found, replay(calls, config))
    else:
        state, jurors = _check_former(found, calls)
    selected = [f"chain: these {jurors} jurors were selected and paid"] if jurors else []
    return [f"chain: contract {base58(found.contract.job)} {state}", *selected]


def _check_instalments(found: receipt5.Settled, steps: Sequence[ReplayedInstruction]) -> tuple[str, int]:
    """How the contract stands, and how many jurors approved its claims."""
    if not steps:
        raise _forgotten("start")
    first = steps[0].contract
    last = steps[-1].contract
    terms = found.contract.terms
    assert isinstance(terms, protocol3.Terms)
    if first.worker != found.contract.worker or terms_bytes(first.terms) != terms.packed():
        raise _contradicted("evidence.award", "is not the award that started this contract on the chain")
    paid = {(step.contract.claims, step.contract.result): step.contract.signers for step in steps if step.paid}
    for one in found.instalments:
        if (signers := paid.get((one.evidence.number, one.digest))) is None:
            raise _forgotten(f"payment for claim {one.evidence.number}")
        for juror in set(one.signers) - set(signers):
            raise _not_paid(juror)
    if found.instalments and last.paid_units != found.contract.units:
        text = f"cover {found.contract.units} units, but the chain has paid {last.paid_units}"
        raise _contradicted("instalments", text)
    if not found.instalments and not last.closed:
        return _OPEN, 0
    state = "was started and finished" if last.closed else "was started, and its claims were paid"
    return state, len(found.contract.right)


def _check_former(found: receipt2.Settled, calls: Sequence[ProgramCall]) -> tuple[str, int]:
    """The same for a contract of releases 0.2.0 and 0.3.0."""
    if (former := former_history.replay(calls)) is None:
        raise _forgotten("start")
    if former.finished_slot is None:
        if found.evidence.answered:
            return _OPEN, 0
        raise _forgotten("finish")
    jurors = found.contract.right or found.contract.decided
    for juror in set(jurors) - {*former.approvers, *former.deciders}:
        raise _not_paid(juror)
    return "was started and finished", len(jurors)


def _not_paid(juror: bytes) -> LocalError:
    return _contradicted("verified_by", f"{base58(juror)} was not paid as a juror on the chain")


def _contradicted(field: str, text: str) -> LocalError:
    return LocalError(text, field=f"receipt.{field}", fix="do not rely on this receipt; ask its buyer for the original")


def _forgotten(what: str) -> LocalError:
    fix = "use an RPC server that keeps older transactions"
    return LocalError(f"the RPC server has no {what} of this job", field="receipt.transactions", fix=fix)
