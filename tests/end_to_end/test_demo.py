"""`cyxnode demo` runs one paid job on real processes, and leaves none of them running however it ends."""

from __future__ import annotations

import json
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from support.harness.patience import HANG_S
from support.processes.commands import (
    assert_one_line,
    cyxnode,
    descendants,
    in_process,
    left_over,
    running,
    started,
    until,
)

pytestmark = pytest.mark.long
KEYS = {
    "job_id",
    "outcome",
    "result_cid",
    "receipt",
    "completed_in_ms",
    "cost_micro_cyx",
    "verified_by",
    "validation_metrics",
    "timeline_ms",
    "balances_before",
    "balances_after",
}
STAGES = ("submitted", "deposited", "announced", "awarded", "started", "claimed", "carried", "paid", "completed")


@pytest.fixture(scope="module")
def demo(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Path, dict[str, Any]]]:
    """A whole demo, run once; its home and what it printed."""
    home = tmp_path_factory.mktemp("demo")
    result = cyxnode(home, "demo", "--json")
    assert result.returncode == 0, result.stderr
    yield home, json.loads(result.stdout)


def test_the_demo_prints_one_object_with_everything(demo: tuple[Path, dict[str, Any]]) -> None:
    _, end = demo
    assert end.keys() >= KEYS
    assert end["outcome"] == "completed"
    assert end["validation_metrics"]["accuracy"] >= 0.95
    assert end["training_metrics"]["final_accuracy"] == end["validation_metrics"]["accuracy"]
    assert len(end["verified_by"]) == 3
    assert end["result_cid"].startswith("baf")
    assert Path(end["weights"]).stat().st_size > 0
    times = [end["timeline_ms"][stage] for stage in STAGES]
    assert times == sorted(times)
    assert end["completed_in_ms"] == times[-1]


def test_the_money_adds_up_over_all_parties(demo: tuple[Path, dict[str, Any]]) -> None:
    _, end = demo
    before = end["balances_before"]
    after = end["balances_after"]
    paid = end["paid"]
    change = {name: after[name]["micro_cyx"] - before[name]["micro_cyx"] for name in before}
    assert sum(change.values()) == 0
    assert -change.pop("requester") == end["cost_micro_cyx"] == paid["worker"] + paid["jurors"] + paid["treasury"]
    assert change.pop("treasury") == paid["treasury"] > 0
    (worker,) = (name for name in change if after[name]["earned_micro_cyx"] > before[name]["earned_micro_cyx"])
    assert change.pop(worker) == paid["worker"]
    assert sorted(change.values())[-3:] == [paid["jurors"] // 3] * 3
    assert all(after[name]["stake_micro_cyx"] == before[name]["stake_micro_cyx"] for name in before)


def test_nothing_is_left_but_results(demo: tuple[Path, dict[str, Any]]) -> None:
    home, end = demo
    assert left_over(home) == []
    (folder,) = home.glob("cyxnode-demo-*")
    assert [path.name for path in folder.iterdir()] == ["results"]
    assert Path(end["receipt"]).parent == folder / "results"


def test_the_receipt_verifies_offline(demo: tuple[Path, dict[str, Any]]) -> None:
    home, end = demo
    result = cyxnode(home, "receipt", "verify", end["receipt"])
    assert result.returncode == 0, result.stderr
    assert "the receipt is valid" in result.stdout


def test_receipt_verify_names_the_tampered_field(demo: tuple[Path, dict[str, Any]], tmp_path: Path) -> None:
    text = Path(demo[1]["receipt"]).read_text().replace('"status": "PAID"', '"status": "PAIR"')
    (tmp_path / "receipt.json").write_text(text)
    result = in_process(tmp_path, "receipt", "verify", str(tmp_path / "receipt.json"))
    assert_one_line(result, "receipt.status", 2)


def wait_for_output(process: subprocess.Popen[bytes], log: Path, text: str) -> None:
    """Wait until the demo has printed `text`."""
    until(lambda: text in log.read_text(errors="replace") or process.poll() is not None, text)
    assert process.poll() is None, log.read_text(errors="replace")


@pytest.mark.parametrize(
    ("sent", "moment", "code"),
    [
        (signal.SIGINT, "  started  ", 130),
        (signal.SIGTERM, "bootstrap  /ip4", 130),
        pytest.param(signal.SIGKILL, "  started  ", -signal.SIGKILL, marks=pytest.mark.soak),  # as in test_python.py
    ],
)
def test_an_interrupted_demo_leaves_no_process(tmp_path: Path, sent: signal.Signals, moment: str, code: int) -> None:
    log = tmp_path / "demo.log"
    with started(tmp_path, "demo", "--nodes", "2", log=log) as process:
        wait_for_output(process, log, moment)
        below = descendants(process)
        assert len(below) >= 2
        process.send_signal(sent)
        assert process.wait(timeout=HANG_S) == code
        until(lambda: not running(below) and not left_over(tmp_path), f"all ended after {sent.name}")
    assert "Traceback" not in log.read_text(errors="replace")
    if sent is not signal.SIGKILL:
        assert list(tmp_path.glob("cyxnode-demo-*")) == []
