"""`up` and `run` wait for the chain of a group whose founder's PC is off, for at most `--wait`."""

import json
import signal

import pytest

from support.harness.patience import HANG_S
from support.harness.spare_ports import spare_port
from support.processes.commands import in_process, ready_line, started, until

pytestmark = pytest.mark.long
NODE = ("--no-mdns", "--listen", "127.0.0.1:0", "--device", "cpu", "--json")
JUROR = ("--judge-only", "--rate", "0.02", "--yes")  # Such a node does not measure its CPU.


def test_a_node_reports_its_wait_and_gives_up_when_told_to(tmp_path):
    founder = tmp_path / "founder"
    member = tmp_path / "member"
    founder.mkdir()
    ports = "--peer-port", str(spare_port()), "--rpc-port", str(spare_port())
    with started(
        founder, "network", "create", "--host", "127.0.0.1", "--listen", "127.0.0.1", *ports, "--json"
    ) as chain:
        assert in_process(member, "network", "join", ready_line(chain)["invite"]).returncode == 0
        chain.send_signal(signal.SIGTERM)
        chain.wait(HANG_S)

    refused = in_process(member, "run", *NODE, "--wait", "0")
    assert (refused.returncode, refused.stdout) == (4, "") and "which runs the chain, is off" in refused.stderr
    timed_out = in_process(member, "up", *NODE, "--skip-checks", "--wait", "1s")
    waiting_line = json.loads(timed_out.stdout)
    assert (waiting_line["ready"], waiting_line["wait_s"], timed_out.returncode) == (False, 1, refused.returncode)
    assert "which runs the chain, is off" in waiting_line["waiting"]
    assert "is not a duration" in in_process(member, "run", "--wait", "10").stderr

    log = tmp_path / "member.log"
    with started(member, "up", *NODE, *JUROR, "--skip-checks", log=log) as node:
        until(lambda: '"ready": false' in log.read_text(), "the node waits")
        with started(founder, "network", "run", "--json"):
            assert ready_line(node)["ready"], "without --wait, the first line of standard output is the ready line"
