"""One invite, six machines: network namespaces on one bridge, two of them behind masquerading NATs."""

import json
import shutil
from contextlib import ExitStack

import pytest

from support.harness.patience import HANG_S
from support.network.nat_world import NatWorld, why_not
from support.processes.commands import LOGGED, events, job_file, ready_line, started, until

pytestmark = pytest.mark.long
JURORS = {"ann": "11.0.0.2", "ben": "11.0.0.3", "cai": "11.0.0.4"}


@pytest.fixture
def world():
    if reason := why_not():
        pytest.skip(f"NAT IS NOT TESTED: {reason}")
    world = NatWorld()
    try:
        for name, address in {"creator": "11.0.0.1", **JURORS}.items():
            world.public(name, address)
        # A new port for every connection: no hole can be punched, so the two homes need the creator's relay.
        world.home("worker", "11.0.0.10", "10.1.0", mapping="fully-random")
        world.home("buyer", "11.0.0.11", "10.2.0", mapping="fully-random")
        yield world
    finally:
        world.close()


@pytest.mark.soak
def test_a_host_behind_a_nat_works_and_is_judged_and_paid(world, tmp_path):
    invite = str(tmp_path / "sent.invite")
    with ExitStack() as stack:

        def start(host, *arguments):
            (home := tmp_path / host).mkdir(exist_ok=True)
            log = home / f"{arguments[0]}.log"
            return stack.enter_context(started(home, *LOGGED, *arguments, log=log, prefix=world.command(host)))

        def run(host, *arguments, code=0):
            process = start(host, *arguments)
            out, _ = process.communicate(timeout=HANG_S)
            errors = (tmp_path / host / f"{arguments[0]}.log").read_text()
            assert process.returncode == code, errors[-2_000:]
            return errors if code else out.decode()

        created = ready_line(start("creator", "network", "create", "--json"))
        assert (created["rpc"], created["ports"]) == ("https://11.0.0.1:8899/[redacted]", [8899, 4001])
        shutil.copy(created["invite"], invite)

        up = ("up", invite, "--yes", "--json")
        juror_options = ("--judge-only", "--rate", "0.02")  # Without a rate, `up` measures the CPU to propose one.
        providers = {name: start(name, *up, *juror_options) for name in JURORS} | {"worker": start("worker", *up)}
        nodes = {name: ready_line(process) for name, process in providers.items()}
        assert nodes["worker"]["scripts_from"] == []
        until(lambda: "a relay carries" in (tmp_path / "worker" / "up.log").read_text(), "the worker has a relay")

        order = str(job_file(tmp_path, epochs="3"))
        end = json.loads(run("buyer", "submit", "train", order, "--invite", invite, "--json"))
        assert end["outcome"] == "completed", end
        verified = run("buyer", "receipt", "verify", end["receipt"], "--on-chain")
        assert "these 2 jurors were selected and paid" in verified
        purse = json.loads(run("buyer", "wallet", "balance", nodes["worker"]["node"], "--json"))["escrow"]
        assert purse["done_micro_cyx"] > 0

        run("buyer", "chain", "airdrop", "--name", "second", "--cyx", "900000")
        assert "per home" in run("buyer", "chain", "airdrop", "--name", "third", "--cyx", "100000", code=5)
        assert not events(tmp_path / "creator" / "network.log", "discovery_request_refused")
        for process in providers.values():
            process.terminate()
        assert [process.wait(HANG_S) for process in providers.values()] == [0] * 4
