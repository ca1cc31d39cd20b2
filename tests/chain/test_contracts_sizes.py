"""The sizes, compute units and fees of the program's transactions match the recorded results and stay within limits."""

from __future__ import annotations

import importlib.util
import json
from pathlib import Path

import pytest

BENCHMARKS = Path(__file__).parents[2] / "benchmarks"


@pytest.mark.slow
async def test_measured_sizes_units_and_fees_are_those_on_record(monkeypatch: pytest.MonkeyPatch) -> None:
    """After an intended change, commit it on main, and run `benchmarks/program.py` and `scripts/write_docs.py`."""
    monkeypatch.syspath_prepend(BENCHMARKS)
    spec = importlib.util.spec_from_file_location("program_costs", BENCHMARKS / "program.py")
    assert spec is not None and spec.loader is not None
    benchmark = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(benchmark)
    measurements = await benchmark.measure()
    assert measurements["passed"], "a whole job costs too much, or a transaction is too large"
    stored = json.loads((BENCHMARKS / "results" / "program.json").read_text())
    assert measurements == {key: value for key, value in stored.items() if key != "runs"}
