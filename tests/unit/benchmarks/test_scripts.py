"""The benchmark of script jobs runs at a tiny size, and its meters see what a job sends and uses."""

import runpy
import sys
from pathlib import Path

import pytest

from support.network.nat_world import why_not
from support.processes.script_sandbox import needs_bubblewrap

FOLDER = Path(__file__).parents[3] / "benchmarks"


@pytest.mark.long
@needs_bubblewrap
def test_the_parts_without_a_model_measure_real_jobs(monkeypatch):
    if reason := why_not():
        pytest.skip(reason)
    monkeypatch.setattr(sys, "path", [str(FOLDER), *sys.path])
    benchmark = runpy.run_path(str(FOLDER / "scripts.py"), run_name="imported")
    with benchmark["isolated_group"]() as group:
        assert benchmark["measure_first_line"](group, rounds=1)["first_line_s"] > 0
        memory = benchmark["measure_result"](group, result_mb=2)
        traffic = benchmark["measure_resent"](group, folder_bytes=10_000_000)
        assert benchmark["measure_log"](group, log_bytes=4_000, rounds=1)["log_of_local"] > 0
        assert benchmark["measure_many_files"](group, count=600, rounds=1)["many_files_of_tar"] > 0
    assert min(memory.values()) > 0.02, "a Python process with cyxnode's modules needs more than that"
    assert memory["result_peak_gb"] < memory["result_peak_rss_gb"]
    assert traffic["sent_of_folder"] > 1
    assert 0 < traffic["resent_of_folder"] < traffic["sent_of_folder"] - 0.9
