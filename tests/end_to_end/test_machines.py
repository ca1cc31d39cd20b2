"""Nodes with different floating-point behaviour share a pool, and verify one another's work.

They use one CPU with different instruction sets and libraries, so their summation order and results differ from the
first step on. Each node has its own region, which guarantees that it gets a job.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from support.harness.patience import HANG_S
from support.processes.commands import LOGGED, events, job_file, processes, ready_line, started, until

MACHINES = {
    "usual": (),
    "old": ("--instructions", "default"),
    "large": ("--threads", "2"),
    "old-and-large": ("--instructions", "default", "--threads", "3"),
    "new": ("--instructions", "avx512"),
}


def has(flag: str) -> bool:
    """Return whether the CPU has this instruction set flag."""
    return f" {flag} " in Path("/proc/cpuinfo").read_text().replace("\n", " ")


@pytest.mark.long
@pytest.mark.soak
def test_machines_of_different_arithmetic_judge_one_another(tmp_path: Path) -> None:
    machines = dict(MACHINES) if has("avx512f") else MACHINES | {"new": ("--threads", "4")}
    home = tmp_path / "home"
    with processes(home, *LOGGED) as start:
        rpc = ready_line(start("chain", "chain", "run", "--in-memory", "--port", "0"))["url"]
        common = ("--rpc", rpc, "--listen", "127.0.0.1:0", "--faucet")
        ready_line(start("bootstrap", "bootstrap", "run", *common[:4]))
        options = ("--min-jurors", "3", "--no-models")
        nodes = {
            name: start(name, "run", *common, *options, "--name", name, "--region", name, *how)
            for name, how in machines.items()
        }
        for process in nodes.values():
            ready_line(process)
        for name in machines:
            order = job_file(tmp_path, epochs="1", region=repr(name))
            arguments = ("submit", "train", str(order), "--name", "buyer", "--rpc", rpc, "--faucet", "--json")
            with started(home, *arguments, log=tmp_path / f"{name}.txt") as submit:
                end = json.loads(submit.communicate(timeout=5 * HANG_S)[0])
            assert (submit.returncode, end["outcome"]) == (0, "completed"), (name, end)
            (worked,) = events(home / f"{name}.log", "started")
            assert worked["job"] == end["job_id"]
        found = [one for name in machines for one in events(home / f"{name}.log", "claim judged")]
        statuses = [one["status"] for one in found if one["status"] != "unavailable"]  # a slow one was replaced
        assert set(statuses) == {"valid"} and len(statuses) >= 3 * len(machines), found
        for process in nodes.values():
            process.terminate()
        until(lambda: all(process.poll() is not None for process in nodes.values()), "all nodes have left")
