"""One real node with two slots: two jobs at once, both paid; then its owner pauses it in the middle of a third."""

from __future__ import annotations

import json
import os
from io import StringIO
from pathlib import Path

import pytest

from support.harness.patience import HANG_S
from support.processes.commands import (
    LOGGED,
    assert_one_line,
    cyxnode,
    events,
    in_process,
    job_file,
    meanwhile,
    processes,
    ready_line,
    until,
)
from support.processes.gates import Gate, Gates

pytestmark = [pytest.mark.long, pytest.mark.skipif(len(os.sched_getaffinity(0)) < 2, reason="needs two CPU cores")]


def test_two_jobs_run_at_once_and_a_pause_hands_a_job_over(tmp_path):
    home = tmp_path / "home"
    with processes(home, *LOGGED) as start:
        (home / "network.toml").write_text("min_jurors = 0\n")
        rpc = ready_line(start("chain", "chain", "run", "--in-memory", "--port", "0"))["url"]
        common = ("--rpc", rpc, "--listen", "127.0.0.1:0")
        buyer = ("--name", "requester", "--rpc", rpc)
        ready_line(start("bootstrap", "bootstrap", "run", *common))
        run = ("run", *common, "--min-jurors", "0", "--no-models", "--faucet")
        owned = (*run, "--slots", "2", "--threads", "1", "--rate", "0.05", "--max-memory", "5G", "--max-disk", "2G")
        gates = Gates(home)
        with gates.installed():
            node = start("node", *owned)
        # A worker stops only once its pay covers the jurors' fees, which takes long at a low rate.
        other_gates = Gates(tmp_path)
        with other_gates.installed():
            other = start("other", *run, "--name", "other", "--rate", "0.5")
        ready = ready_line(node)
        spare = ready_line(other)
        assert [slot["name"] for slot in ready["slots"]] == ["cpu0", "cpu1"]
        assert in_process(home, "chain", "airdrop", "--cyx", "500", *buyer).returncode == 0
        assert_one_line(in_process(home, *run, "--name", "greedy", "--slots", "1000"), "slots", 2)

        def logged(event):
            return events(home / "node.log", event)

        def detached(epochs):
            order = str(job_file(tmp_path, epochs=str(epochs), budget="100"))
            submission = in_process(home, "submit", "train", order, *buyer, "--detach", "--json")
            assert submission.returncode == 0, (submission.stderr, logged("no bid"))
            return json.loads(submission.stdout)["job_id"]

        def receipt(output):
            return json.loads(Path(json.loads(output)["receipt"]).read_text())

        with other_gates.closed(Gate.BID):
            jobs = [detached(1_000), detached(1_000)]
        until(lambda: {one["job"] for one in logged("first progress")} == {*jobs}, "both train")
        assert len(logged("started")) == 2
        assert "worked" not in {one["stage"] for one in logged("contract")}
        for job in jobs:
            in_process(home, "job", "cancel", job, *buyer)
        for job in jobs:
            paid = receipt(in_process(home, "job", "result", job, *buyer, "--json").stdout)
            assert paid["worker"] == ready["node"] and paid["paid"]["worker"] > 0

        order = str(job_file(tmp_path, epochs="15", budget="100"))
        messages = StringIO()

        def pause_the_worker():
            try:
                # A job moves only if its worker knows that the buyer is online.
                until(lambda: "  training  " in messages.getvalue(), "the buyer has a report of the third job")
                assert len(logged("first progress")) == 3
                other_gates.open(Gate.BID)
                assert cyxnode(home, "pause").returncode == 0
            except AssertionError:
                gates.open(Gate.STEP)  # Otherwise the buyer would wait for hours.
                raise

        with gates.closed(Gate.STEP), other_gates.closed(Gate.BID), meanwhile(pause_the_worker):
            whole = receipt(in_process(home, "submit", "train", order, *buyer, "--json", stderr=messages).stdout)
        assert whole["total"]["units"] == {"paid": 15 * 44, "all": 15 * 44} and whole["worker"] == spare["node"]
        # Whether its few steps are claimed depends on the machine's speed: they may not pay the jurors.
        assert any("owner paused it" in one["detail"] for one in logged("contract"))

        node.terminate()
        assert node.wait(timeout=HANG_S) == 0
        again = ready_line(start("again", *run))
        assert ["the owner has stopped work" in slot["paused"] for slot in again["slots"]] == [True]
        assert in_process(home, "resume").returncode == 0
        until(lambda: any("resumed" in one["line"] for one in events(home / "again.log", "told")), "it resumes")
