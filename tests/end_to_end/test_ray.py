"""One node in front of a real Ray cluster of three raylets, with a real juror and buyers, in a network namespace."""

from __future__ import annotations

import json
import subprocess
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import pytest

from support.harness.patience import HANG_S
from support.processes.commands import (
    CYXNODE,
    LOGGED,
    descendants,
    environment,
    events,
    in_process,
    job_file,
    ready_line,
    running,
    started,
    until,
)
from support.processes.patient_node import patient_nodes
from support.programs.ray_world import ADDRESS, ray_world, why_not

pytestmark = pytest.mark.long


@pytest.fixture
def cluster(tmp_path: Path):
    """A ready node with one slot on the second of three machines, and its juror."""
    if reason := why_not():
        pytest.skip(reason)
    home = tmp_path / "home"
    home.mkdir()
    (home / "network.toml").write_text("min_jurors = 0\n")
    log = home / "node.log"
    with ray_world(hidden=home) as world, ExitStack() as stack:

        def start(name, *arguments):
            command = started(home, *LOGGED, *arguments, "--json", log=home / f"{name}.log", prefix=world.prefix)
            return stack.enter_context(command)

        def cyxnode(*arguments):
            command = [*world.prefix, *CYXNODE, *arguments]
            return subprocess.run(command, env=environment(home), capture_output=True, check=True).stdout

        def logged_lines(words):
            return [one["line"] for one in events(log, "told") if words in one["line"]]

        def submit(name, epochs):
            (tmp_path / name).mkdir()
            order = job_file(tmp_path / name, epochs=str(epochs), budget='"100 CYX"')
            return start(name, "submit", "train", str(order), "--name", name, "--rpc", rpc, "--faucet")

        chain = start("chain", "chain", "run", "--in-memory", "--port", "0")
        world.start_head()
        rpc = ready_line(chain)["url"]
        common = ("--rpc", rpc, "--listen", "127.0.0.1:0")
        bootstrap = start("bootstrap", "bootstrap", "run", *common)
        world.start_machine(2)
        ready_line(bootstrap)
        common += ("--faucet", "--min-jurors", "0", "--no-models", "--device", "cpu")
        with patient_nodes():
            node = start("node", "run", *common, "--name", "node", "--ray", ADDRESS)
        juror = start("juror", "run", *common, "--name", "juror", "--judge-only")
        (slot,) = ready_line(node)["slots"]
        assert slot["name"] == f"{slot['host']}/cpu0" and 0 < slot["ram_free_mb"] <= 2_000
        ready_line(juror)
        yield SimpleNamespace(
            world=world, home=home, slot=slot, submit=submit, logged_lines=logged_lines, cyxnode=cyxnode
        )

        own = descendants(node)
        node.terminate()
        assert node.wait(timeout=HANG_S) == 0
        until(lambda: not running(own), "the node has left nothing behind")


def test_a_job_runs_on_a_machine_of_the_cluster_and_is_paid(cluster) -> None:
    end = json.loads(cluster.submit("buyer", 2).communicate(timeout=3 * HANG_S)[0])
    assert end["outcome"] == "completed" and end["paid"]["worker"] > 0 and end["verified_by"]
    assert [one["host"] for one in events(cluster.home / "node.log", "session opened")] == [cluster.slot["host"]]


@pytest.mark.soak  # network/test_cluster_agents.py moves a job without Ray
def test_jobs_are_placed_cancelled_and_survive_the_loss_of_a_machine(cluster) -> None:
    world = cluster.world
    home = cluster.home
    slot = cluster.slot
    submit = cluster.submit
    logged_lines = cluster.logged_lines
    log = home / "node.log"
    world.start_machine(3)  # it joins a running node
    until(lambda: len(logged_lines(" adds ")) == 2, "both machines have a slot")

    endless = submit("endless", 2_000)
    cancelled = until(lambda: events(log, "first progress"), "the first job runs")[0]["job"]
    finite = submit("finite", 30)
    moved = until(lambda: events(log, "first progress")[1:], "the second job runs")[0]["job"]
    assert in_process(home, "job", "cancel", cancelled, "--name", "endless").returncode == 0
    until(lambda: any(one["job"] == moved for one in events(log, "checkpoint copied")), "a checkpoint is safe")
    host_by_job = {one["job"]: one["host"] for one in events(log, "session opened")}
    assert host_by_job[cancelled] != host_by_job[moved]

    lost = 2 if host_by_job[moved] == slot["host"] else 3
    doomed = world.agent_processes(lost)
    assert len(doomed) > 2
    world.raylet(lost).kill()
    until(lambda: not running(doomed), "the lost machine's workers have ended")
    assert not list((world.folder / str(lost)).glob("cyxnode-ray-*/run-*"))

    ends = [json.loads(buyer.communicate(timeout=3 * HANG_S)[0]) for buyer in (endless, finite)]
    assert [(end["job_id"], end["outcome"]) for end in ends] == [(cancelled, "cancelled"), (moved, "completed")]
    part, whole = (json.loads(Path(end["receipt"]).read_text())["units"] for end in ends)
    assert 0 < part["paid"] < part["all"] and whole["paid"] == whole["all"]
    assert all(end["paid"]["worker"] > 0 and end["verified_by"] for end in ends)
    (move,) = events(log, "job continues")
    copied = [one["step"] for one in events(log, "checkpoint copied") if one["job"] == moved]
    assert (move["job"], move["slots"]) == (moved, [f"{host_by_job[cancelled]}/cpu0"]) and move["step"] >= copied[0]
    assert len(events(log, "started")) == 2, "the job has kept its contract"
    assert f"{host_by_job[cancelled]}/cpu0" in cluster.cyxnode("status").decode()

    remaining = world.agent_processes(5 - lost)
    world.raylet(1).kill()  # the head's, through which the node is connected
    until(lambda: logged_lines("lost the Ray cluster"), "the node has noticed")
    until(lambda: not running(remaining), "the other machine is free again")
    for number in list(world.started):
        world.stop(number)
    world.start_head()
    until(lambda: logged_lines("reconnected"), "the node is back")
