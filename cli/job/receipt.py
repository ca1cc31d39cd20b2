"""`cyxnode receipt show` and `verify`. They need no key, and work offline unless asked to check the chain."""

from __future__ import annotations

import json
import os
from dataclasses import asdict
from pathlib import Path
from typing import Any

import click
import trio

from ...client.config import load_config
from ...client.profile import DEFAULT_RPC
from ...common.text import plain
from ...protocol.causes import shortened
from ...protocol.errors import LocalError, file_errors
from ...protocol.evidence.bill import receipt_bill
from ...protocol.evidence.receipt import (
    RECEIPT_MAX_BYTES,
    is_version_1,
    load_receipt,
    verify_receipt,
)
from ...protocol.evidence.verdict import assess
from ...protocol.evidence.verification import VERIFIED, FailedClaim
from ..options.settings import buyer_options, program_option
from .receipt_text import failure_text, receipt_lines

_PROOFS = ("evidence", "digests", "signature")
VERIFY_DETAILS = """
Exit code 0 means that the file is valid, which the receipt of an unverified job is too. A script should use --json, and
read `verification.verdict`, `on_chain` and `result_checked`.

The result's hash covers what the worker delivered last. It does not cover an exported adapter, an earlier or best
checkpoint, or the combined weights of several nodes. For a model on a server, the worker's signatures cover the
responses, but not the prompts.

--on-chain works for as long as a private chain exists. On a Solana cluster, it depends on the RPC server's history.
"""


@click.group()
def receipt() -> None:
    """Show or verify a receipt."""


def read_receipt(path: Path) -> bytes:
    """Return the bytes of a receipt file. Raises LocalError if it is unreadable or too large to be a receipt."""
    with file_errors(path, field="receipt", fix="give the path of a receipt, or a run name of `cyxnode job list`"):
        if path.stat().st_size > RECEIPT_MAX_BYTES:
            raise LocalError("is too large to be a receipt", field="receipt", fix="fetch the file again")
        return path.read_bytes()


@receipt.command(epilog=VERIFY_DETAILS)
@click.argument("source", metavar="RECEIPT", type=click.Path())
@click.option(
    "--rpc",
    "--url",
    default=None,
    metavar="URL",
    help="Also check the receipt against the chain at this Solana RPC URL.",
)
@click.option("--on-chain", is_flag=True, help="Also check the receipt against the chain that other commands use.")
@click.option(
    "--result",
    type=click.Path(),
    metavar="FILE",
    help="The result file to hash, or the name of its run. By default, the job's result beside the receipt.",
)
@buyer_options
@program_option
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def verify(
    source: str, rpc: str | None, on_chain: bool, result: str | None, identity: Path, program: str | None, as_json: bool
) -> None:
    """Check a receipt and its result, and print a verdict for the whole job and what was not checked. RECEIPT is a
    file, or the run name or id of one of your jobs."""
    from ...client.requester.run_files import path_or_run
    from .receipt_result import check_result

    file = path_or_run(source, "receipt", identity, field="receipt")
    result_file = None if result is None else path_or_run(result, "result", identity, field="result")
    document = load_receipt(read_receipt(file))
    checks = verify_receipt(document)
    result_check = check_result(document, file, result_file)
    checks += result_check.checked
    if on_chain and rpc is None:
        configured_rpc = load_config(identity.parent).get(("receipt", "verify"), "rpc")
        rpc = os.environ.get("CYXNODE_RPC") or configured_rpc or DEFAULT_RPC
    chain_lines, failures = ([], []) if rpc is None else trio.run(_compare_with_chain, document, rpc, program)
    checks += chain_lines
    assessment = assess(document, on_chain=rpc is not None, failures=failures)
    verification = assessment.verification
    not_checked = [*result_check.not_checked, *assessment.not_checked]
    bill = receipt_bill(document)
    if as_json:
        fields = {"valid": True, "checked": checks, **asdict(assessment), "not_checked": not_checked}
        if bill is not None:
            fields |= {"work_micro_cyx": bill.split.work, "verification_micro_cyx": bill.split.verification}
            fields["minimum_claims"] = bill.minimum_claims
        click.echo(json.dumps(fields | {"on_chain": rpc is not None, "result_checked": bool(result_check.checked)}))
        return
    lines = [f"ok  {line}" for line in checks]
    lines += [f"paid for  {bill}"] if bill is not None and str(bill) else []
    lines += [f"failed claim  {failure_text(failure)}" for failure in verification.failed_claims]
    lines += [f"not checked  {line}" for line in not_checked]
    is_script = "precision" in document and document["precision"] is None
    label = "" if is_script else f"precision {assessment.precision}: "
    lines += [label + assessment.guarantee, "the receipt is valid"]
    condition = ", if the chain confirms it" if rpc is None and verification.verdict == VERIFIED else ""
    lines.append(f"verdict{condition}: {verification}")
    click.echo("\n".join(map(plain, lines)))


async def _compare_with_chain(
    document: dict[str, Any], rpc: str, program: str | None
) -> tuple[list[str], list[FailedClaim]]:
    """Check a receipt against the chain, and return a line for each check that passed, and the failed claims."""
    from ...ledger.wallet.receipts import chain_findings
    from ...protocol.envelope.identity import KeyPair
    from ..chain.session import open_wallet

    async with open_wallet(rpc, program, KeyPair.generate()) as reader:
        if is_version_1(document):
            from ...client.legacy import receipts

            return await receipts.check_on_chain(document, reader.rpc, reader.ledger.program), []
        findings = await chain_findings(document, reader.ledger, reader.rpc)
        return findings.lines, findings.failures


@receipt.command()
@click.argument("source", metavar="RECEIPT", type=click.Path())
@buyer_options
@click.option("--json", "as_json", is_flag=True, help="Print the receipt's own fields, without its signed evidence.")
def show(source: str, identity: Path, as_json: bool) -> None:
    """Summarise a receipt: what was delivered, what it cost, and who verified it. RECEIPT is a file, or the run name or
    id of one of your jobs. Use `verify` before you trust it."""
    from ...client.requester.run_files import path_or_run

    document = load_receipt(read_receipt(path_or_run(source, "receipt", identity, field="receipt")))
    if as_json:
        click.echo(json.dumps({key: value for key, value in document.items() if key not in _PROOFS}))
        return
    try:
        click.echo("\n".join(receipt_lines(document)))
    except (TypeError, ValueError, AttributeError, KeyError, OverflowError) as error:
        raise LocalError(
            shortened(f"is malformed ({error})", 200), field="receipt", fix="fetch the file again"
        ) from None
