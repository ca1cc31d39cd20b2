"""What the audit of `cyxnode treasury decoy` reports."""

from __future__ import annotations

from cyxnode.cli.treasury.decoy import report_lines
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.service import DecoyReport
from support.market.chronicles import CONTRACT, JURORS


def test_the_report_names_approvers_and_does_not_count_silence_as_a_rejection():
    finding, *lines = report_lines(
        DecoyReport(CONTRACT, dict(zip(JURORS, ("invalid", "valid", "unavailable"), strict=True)))
    )
    assert finding == "1 of the 3 jurors who answered approved the invalid result"
    assert [line for line in lines if "approved" in line] == [f"{base58(JURORS[1])}  approved without verifying"]
    assert "shows nothing" in report_lines(DecoyReport(CONTRACT, {}))[0]
