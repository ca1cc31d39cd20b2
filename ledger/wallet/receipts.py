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
    """Check a receipt that has passed `verify_receipt` against the chain, and return one line per confirmed fact.

    Raises LocalError if the chain contradicts a field, or if the server lacks the necessary history.
    """
    settlement = open_receipt(receipt)
    network = settlement.network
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
        raise _mismatch_error("network.treasury", "is not the treasury of this network")
    account = bytes(contract_address(Pubkey.from_bytes(network.program), settlement.contract.job))
    calls = await ContractCalls(rpc, network.program, account).all()
    if isinstance(settlement, receipt5.Settled):
        state, jurors = _check_instalments(settlement, replay(calls, config))
    else:
        state, jurors = _check_former(settlement, calls)
    jury_lines = [f"chain: these {jurors} jurors were selected and paid"] if jurors else []
    return [f"chain: contract {base58(settlement.contract.job)} {state}", *jury_lines]


def _check_instalments(settlement: receipt5.Settled, steps: Sequence[ReplayedInstruction]) -> tuple[str, int]:
    """Check a receipt's instalments, and return the contract's state in words and the number of approving jurors."""
    if not steps:
        raise _missing_history_error("start")
    first = steps[0].contract
    last = steps[-1].contract
    terms = settlement.contract.terms
    assert isinstance(terms, protocol3.Terms)
    if first.worker != settlement.contract.worker or terms_bytes(first.terms) != terms.packed():
        raise _mismatch_error("evidence.award", "is not the award that started this contract on the chain")
    signers_by_claim = {
        (step.contract.claims, step.contract.result): step.contract.signers for step in steps if step.paid
    }
    for instalment in settlement.instalments:
        if (signers := signers_by_claim.get((instalment.evidence.number, instalment.digest))) is None:
            raise _missing_history_error(f"payment for claim {instalment.evidence.number}")
        for juror in set(instalment.signers) - set(signers):
            raise _unpaid_juror_error(juror)
    if settlement.instalments and last.paid_units != settlement.contract.units:
        text = f"cover {settlement.contract.units} units, but the chain has paid {last.paid_units}"
        raise _mismatch_error("instalments", text)
    if not settlement.instalments and not last.closed:
        return _OPEN, 0
    state = "was started and finished" if last.closed else "was started, and its claims were paid"
    return state, len(settlement.contract.right)


def _check_former(settlement: receipt2.Settled, calls: Sequence[ProgramCall]) -> tuple[str, int]:
    """Check a receipt of release 0.2.0 or 0.3.0, and return the contract's state in words and the number of jurors."""
    if (former := former_history.replay(calls)) is None:
        raise _missing_history_error("start")
    if former.finished_slot is None:
        if settlement.evidence.answered:
            return _OPEN, 0
        raise _missing_history_error("finish")
    jurors = settlement.contract.right or settlement.contract.decided
    for juror in set(jurors) - {*former.approvers, *former.deciders}:
        raise _unpaid_juror_error(juror)
    return "was started and finished", len(jurors)


def _unpaid_juror_error(juror: bytes) -> LocalError:
    return _mismatch_error("verified_by", f"{base58(juror)} was not paid as a juror on the chain")


def _mismatch_error(field: str, text: str) -> LocalError:
    return LocalError(text, field=f"receipt.{field}", fix="do not rely on this receipt; ask its buyer for the original")


def _missing_history_error(transaction_name: str) -> LocalError:
    fix = "use an RPC server that keeps older transactions"
    return LocalError(f"the RPC server has no {transaction_name} of this job", field="receipt.transactions", fix=fix)
