"""Compares a receipt with the chain: the contract existed, and the program drew and paid these jurors.

The file alone proves who signed. Only the chain knows who was on the jury.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

from solders.pubkey import Pubkey

from ...protocol.contract.statements import terms_bytes
from ...protocol.errors import LocalError
from ...protocol.evidence.frozen import protocol3, receipt2, receipt5
from ...protocol.evidence.receipt import contract_receipts, open_receipt, payment_fields
from ...protocol.evidence.verdict import named_failures, names_payment
from ...protocol.evidence.verification import FailedClaim
from ...protocol.units import base58, parse_id
from ..client.contract_calls import ContractCalls
from ..client.ledger import LedgerClient
from ..client.past_transaction import read_transaction
from ..client.replay import ReplayedInstruction, replay
from ..client.rpc import HistoryRpc
from ..contracts.layout import contract_address
from ..legacy import former_history
from ..runtime.calls import ProgramCall

_OPEN = "was started and is open: its worker is paid when it ends"


@dataclass(slots=True)
class ChainFindings:
    """One line per fact that the chain confirms, and the claims that failed there."""

    lines: list[str] = field(default_factory=list)
    failures: list[FailedClaim] = field(default_factory=list)


async def chain_findings(receipt: dict[str, Any], ledger: LedgerClient, rpc: HistoryRpc) -> ChainFindings:
    """Check every contract and failed claim of a receipt that has passed `verify_receipt` against the chain.

    Raises LocalError if the chain contradicts a field, or if the server lacks the necessary history.
    """
    findings = ChainFindings()
    calls = list[ProgramCall]()
    for part in contract_receipts(receipt):
        calls = await _check_contract(open_receipt(part), ledger, rpc, findings)
    if names_payment(receipt):
        findings.lines.insert(0, await _check_payment(receipt, calls, ledger, rpc))
    for failure in named_failures(receipt):
        if failure in findings.failures:
            continue
        job = parse_id(failure.job_id, field="receipt.failed_claims")
        if not (steps := replay(await _calls_of(job, ledger, rpc), await ledger.config())):
            raise _missing_history_error(f"contract {failure.job_id}")
        _follow_claims(steps, findings)
        if failure not in findings.failures or base58(steps[0].contract.requester) != receipt["requester"]:
            text = f"claim {failure.number} of contract {failure.job_id} is no failed claim of this buyer and worker"
            raise _mismatch_error("failed_claims", text)
    return findings


async def _check_payment(
    receipt: dict[str, Any], calls: Sequence[ProgramCall], ledger: LedgerClient, rpc: HistoryRpc
) -> str:
    """Check the payment that a receipt names against the `calls` of its last contract, and describe it."""
    stated_fields = receipt["transactions"]
    signature = stated_fields["payment"]
    steps = replay(calls, await ledger.config())
    paying_transactions = [
        call.transaction
        for call, (before, after) in zip(calls[1:], pairwise(step.contract for step in steps), strict=False)
        if before.paid_units < receipt["units"]["paid"] <= after.paid_units
    ]
    if not paying_transactions and not (steps and steps[-1].contract.closed):
        raise _missing_history_error("payment")
    if signature not in paying_transactions:
        raise _mismatch_error("transactions.payment", "is not the transaction that paid for this work")
    if (transaction := await read_transaction(rpc, signature)) is None:
        raise _missing_history_error("payment")
    fields = payment_fields(signature, transaction.slot, transaction.unix_s)
    for name, value in fields.items():
        if stated_fields.get(name, value) != value:
            raise _mismatch_error(f"transactions.{name}", f"is {value} on the chain")
    time = fields.get("payment_time", "a time that this RPC server does not know")
    return f"chain: paid in slot {transaction.slot}, at {time}, by transaction {signature}"


async def _calls_of(job: bytes, ledger: LedgerClient, rpc: HistoryRpc) -> list[ProgramCall]:
    account = bytes(contract_address(Pubkey.from_bytes(ledger.program), job))
    return await ContractCalls(rpc, ledger.program, account).all()


def _follow_claims(steps: Sequence[ReplayedInstruction], findings: ChainFindings) -> None:
    """Add a contract's repeated and failed claims. Before release 0.5.0, other work could replace a failed claim."""
    for before, after in pairwise(step.contract for step in steps):
        claim = before.claim
        if claim is None or (after.claims == before.claims and not after.closed):
            continue
        name = f"chain: claim {claim.number} of contract {base58(before.job)}"
        if after.claim is not None and (after.claim.digest, after.claim.units) == (claim.digest, claim.units):
            findings.lines.append(f"{name} was repeated unchanged as claim {after.claim.number}")
        else:
            cause = "it was unpaid when the contract closed" if after.closed else "other work replaced it"
            findings.lines.append(f"{name} failed: {cause}")
            findings.failures.append(FailedClaim(base58(before.job), base58(before.worker), claim.number))


async def _check_contract(
    settlement: receipt2.Settled, ledger: LedgerClient, rpc: HistoryRpc, findings: ChainFindings
) -> list[ProgramCall]:
    """Check one contract of a receipt, and return its calls."""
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
    calls = await _calls_of(settlement.contract.job, ledger, rpc)
    if isinstance(settlement, receipt5.Settled):
        steps = replay(calls, config)
        state, jurors = _check_instalments(settlement, steps)
        _follow_claims(steps, findings)
    else:
        state, jurors = _check_former(settlement, calls)
    jury_lines = [f"chain: these {jurors} jurors were selected and paid"] if jurors else []
    findings.lines += [f"chain: contract {base58(settlement.contract.job)} {state}", *jury_lines]
    return calls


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
    payments = {
        after.result: after
        for before, after in pairwise(step.contract for step in steps)
        if after.result != before.result
    }
    unlisted_fees = 0
    for instalment in settlement.instalments:
        if (payment := payments.get(instalment.digest)) is None:
            if last.closed:
                text = f"the chain has no payment for claim {instalment.evidence.number} with this result"
                raise _mismatch_error("instalments", text)
            raise _missing_history_error(f"payment for claim {instalment.evidence.number}")
        signers = payment.signers
        unlisted_fees += len(set(signers) - set(instalment.signers))
        for juror in set(instalment.signers) - set(signers):
            raise _unpaid_juror_error(juror)
    if settlement.instalments and last.paid_units != settlement.contract.units:
        text = f"cover {settlement.contract.units} units, but the chain has paid {last.paid_units}"
        raise _mismatch_error("instalments", text)
    if not settlement.instalments and not last.closed:
        return _OPEN, 0
    state = "was started and finished" if last.closed else "was started, and its claims were paid"
    if unlisted_fees:
        state += f", with more jurors' fees than the receipt lists: {unlisted_fees}"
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
