"""The worker's figures in a receipt are those that it signed for this job and result, or else absent."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from cyxnode.client.requester.worker_figures import worker_figures
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.evidence.frozen.receipt3 import WorkReport, report_statement
from cyxnode.protocol.evidence.frozen.receipt4 import _total_report
from cyxnode.protocol.evidence.receipt import open_receipt, verify_receipt
from cyxnode.protocol.limits.deal import WORK_REPORT_MAX_BYTES
from fuzz.sample_receipt import WORKER, receipt
from sample_messages import CLAIM_FILE, GENESIS, KEY

REPORT = codec.encode(
    WorkReport(compute_time_ms=1_500, final_metrics_micro={"loss": 250_000}, gpu_utilization_ppm=870_000)
)


def claim(report=REPORT, key=WORKER, job=None):
    statement = report_statement(GENESIS, job or open_receipt(receipt()).contract.job, CLAIM_FILE.result, report)
    return replace(CLAIM_FILE, report=report, report_signature=key.sign(statement))


def test_the_buyer_cannot_change_what_the_worker_signed():
    honest = receipt(claim())
    assert any("its own statement" in line for line in verify_receipt(honest))
    assert worker_figures(honest) == {"compute_time_ms": 1500, "final_metrics": {"loss": 0.25}, "gpu_utilization": 0.87}
    with pytest.raises(LocalError, match=r"receipt\.metrics"):
        verify_receipt(receipt(claim(), metrics=honest["metrics"] | {"compute_time_ms": 1}))


def test_a_bad_report_is_left_out_and_the_receipt_holds():
    escape = codec.encode(WorkReport(compute_time_ms=1, final_metrics_micro={"\x1b[2J": 1}))
    unsigned = replace(CLAIM_FILE, report=REPORT)
    for bad in (CLAIM_FILE, unsigned, claim(key=KEY), claim(job=bytes(32)), claim(b"\xc1"), claim(escape)):
        assert verify_receipt(receipt(bad)) and worker_figures(receipt(bad)) == {}


def test_the_largest_report_fits_a_claim():
    metrics = {f"{number:040}": -(2**53) for number in range(16)}
    most = WorkReport(
        compute_time_ms=2**53, final_metrics_micro=metrics, gpu_utilization_ppm=10**6, tokens_generated=2**53
    )
    assert len(codec.encode(most)) <= WORK_REPORT_MAX_BYTES


def test_stages_are_weighted_by_their_time_and_no_gap_counts_as_zero():
    first, second = {"compute_time_ms": 1, "gpu_utilization_ppm": 800}, {"compute_time_ms": 3, "gpu_utilization_ppm": 0}
    assert _total_report([first, second]) == {"compute_time_ms": 4, "gpu_utilization_ppm": 200}
    assert _total_report([first, {"compute_time_ms": 3}]) == {"compute_time_ms": 4}
    assert _total_report([first, {}]) == {}
