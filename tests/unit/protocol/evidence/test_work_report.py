"""The worker's figures in a receipt are those that it signed for this job and result, or else absent."""

from __future__ import annotations

import struct

import pytest
from msgspec.structs import replace

from cyxnode.client.requester.worker_figures import worker_figures
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.evidence.frozen.receipt3 import WorkReport, report_statement
from cyxnode.protocol.evidence.frozen.receipt4 import _total_report
from cyxnode.protocol.evidence.receipt import verify_receipt
from cyxnode.protocol.limits.deal import WORK_REPORT_MAX_BYTES
from fuzz.sample_receipt import WORKER, awarded, receipt
from support.network.sample_messages import CLAIM_FILE, GENESIS, KEY

REPORT = codec.encode(
    WorkReport(compute_time_ms=1_500, final_metrics_micro={"loss": 250_000}, gpu_utilization_ppm=870_000)
)


def claim(report=REPORT, key=WORKER, job=None):
    statement = report_statement(GENESIS, job or awarded().contract.job, CLAIM_FILE.result, report)
    return replace(CLAIM_FILE, report=report, report_signature=key.sign(statement))


def test_the_buyer_cannot_change_what_the_worker_signed():
    honest = receipt(awarded().paid(claim()))
    assert any("its own statement" in line for line in verify_receipt(honest))
    assert worker_figures(honest) == {"compute_time_ms": 1500, "final_metrics": {"loss": 0.25}, "gpu_utilization": 0.87}
    with pytest.raises(LocalError, match=r"receipt\.metrics"):
        verify_receipt(receipt(awarded().paid(claim()), metrics=honest["metrics"] | {"compute_time_ms": 1}))


def test_a_bad_report_is_left_out_and_the_receipt_holds():
    escape = codec.encode(WorkReport(compute_time_ms=1, final_metrics_micro={"\x1b[2J": 1}))
    unsigned = replace(CLAIM_FILE, report=REPORT)
    for one in (CLAIM_FILE, unsigned, claim(key=KEY), claim(job=bytes(32)), claim(b"\xc1"), claim(escape)):
        bad = receipt(awarded().paid(one))
        assert verify_receipt(bad) and worker_figures(bad) == {}


def test_the_times_of_all_instalments_add_up_and_the_metrics_are_the_last_ones():
    first = claim(codec.encode(WorkReport(compute_time_ms=500, gpu_utilization_ppm=70_000)))
    first_instalment = awarded(instalments=2).paid(first, losses=struct.pack("<2f", 3, 2))
    assert receipt(first_instalment.paid(claim(), losses=struct.pack("<2f", 1, 0.5)))["metrics"] == {
        "first_loss_micro": 3_000_000,
        "final_loss_micro": 500_000,
        "final_metrics_micro": {"loss": 250_000},
        "compute_time_ms": 2_000,
        "gpu_utilization_ppm": 670_000,
    }
    assert "compute_time_ms" not in receipt(awarded(instalments=2).paid().paid(claim()))["metrics"]


def test_the_largest_report_fits_a_claim():
    metrics = {f"{number:040}": -(2**53) for number in range(16)}
    largest_report = WorkReport(
        compute_time_ms=2**53, final_metrics_micro=metrics, gpu_utilization_ppm=10**6, tokens_generated=2**53
    )
    assert len(codec.encode(largest_report)) <= WORK_REPORT_MAX_BYTES


def test_stages_are_weighted_by_time_and_incomplete_figures_are_omitted():
    first = {"compute_time_ms": 1, "gpu_utilization_ppm": 800}
    second = {"compute_time_ms": 3, "gpu_utilization_ppm": 0}
    assert _total_report([first, second]) == {"compute_time_ms": 4, "gpu_utilization_ppm": 200}
    assert _total_report([first, {"compute_time_ms": 3}]) == {"compute_time_ms": 4}
    assert _total_report([first, {}]) == {}
