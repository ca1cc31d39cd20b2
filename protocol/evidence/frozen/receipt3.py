"""Receipt version 3: adds `precision`, the worker's report, and evidence of protocol version 2. After its release it
never changes.

Evidence may mix both protocol versions, because a job that was awarded before an upgrade can be judged after it.
"""

from __future__ import annotations

from typing import Annotated, Any

import msgspec
from msgspec import Meta, Struct

from ...envelope.identity import verify
from ...errors import RemoteError
from . import protocol2, receipt2
from .protocol1 import Unsigned, decode
from .receipt2 import Settled

METRIC_NAME = r"^[ -~]{1,40}\Z"
_Name = Annotated[str, Meta(pattern=METRIC_NAME)]
_Micro = Annotated[int, Meta(ge=-(2**53), le=2**53)]


class WorkReport(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a worker states about its work. No juror checks it, and no payment depends on it."""

    compute_time_ms: Unsigned
    final_metrics_micro: Annotated[dict[_Name, _Micro], Meta(max_length=16)] = {}
    gpu_utilization_ppm: Annotated[int, Meta(ge=0, le=1_000_000)] | None = None
    tokens_generated: Unsigned | None = None


class _ReportingClaim(Struct, frozen=True):
    report: bytes = b""
    report_signature: bytes = b""


def report_statement(genesis: bytes, job: bytes, result: str, report: bytes) -> bytes:
    """What a worker signs: its encoded report, for this job and the result with this CID."""
    return b"cyx/report/1" + genesis + job + result.encode() + b"\0" + report


def signed_report(found: Settled) -> dict[str, Any]:
    """The fields of the worker's report. One that is malformed or unsigned is left out, so that a worker cannot spoil
    the receipt of work that was paid."""
    if found.claim is None:
        return {}
    try:
        claim = decode(found.evidence.file, _ReportingClaim)
        report = decode(claim.report, WorkReport)
    except RemoteError:
        return {}
    statement = report_statement(found.network.genesis, found.contract.job, found.claim.result, claim.report)
    return dict(msgspec.to_builtins(report)) if verify(found.contract.worker, statement, claim.report_signature) else {}


class ReceiptFormat(receipt2.ReceiptFormat):
    """`precision` follows from the pool in the terms that the buyer signed and the worker started under."""

    version = 3
    protocols = (*receipt2.ReceiptFormat.protocols, protocol2.Rules())
    fields = (*receipt2.ReceiptFormat.fields, "precision")

    def derive(self, found: Settled) -> dict[str, Any]:
        derived = super().derive(found)
        return {**derived, "metrics": derived["metrics"] | signed_report(found), "precision": found.precision}
