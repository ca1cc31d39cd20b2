"""A member is sent to a new invite when another network answers at its group's address, but not by a captive portal."""

import json
import shutil
import signal
from contextlib import ExitStack, contextmanager

import httpx2
import pytest

import cyxnode
from cyxnode.client.requester.client import check_reachable
from support.harness.patience import HANG_S
from support.harness.spare_ports import spare_port
from support.network.captive_portal import captive_portal
from support.processes.commands import in_process, job_file, ready_line, started, until
from support.processes.gates import Gate, Gates

pytestmark = pytest.mark.long
NODE = ("--no-mdns", "--listen", "127.0.0.1:0", "--device", "cpu", "--json")


class Group:
    """Homes in one folder, whose founders all use the same ports."""

    def __init__(self, folder):
        self.folder = folder
        self.member = folder / "member"
        self.rpc_port = spare_port()
        self.ports = "--peer-port", str(spare_port()), "--rpc-port", str(self.rpc_port)
        self.submit = "submit", "train", str(job_file(folder, epochs="1")), "--wait", "1h", "--json"

    @contextmanager
    def hosted_by(self, founder):
        """Create a founder's network or run it again, and yield its invite."""
        home = self.folder / founder
        home.mkdir(exist_ok=True)
        creation = "create", "--host", "127.0.0.1", "--listen", "127.0.0.1", *self.ports
        with started(home, "network", *(["run"] if (home / "network/chain").exists() else creation), "--json") as chain:
            yield ready_line(chain)["invite"]
            chain.send_signal(signal.SIGTERM)
            chain.wait(HANG_S)

    def join(self, invite, *options):
        result = in_process(self.member, "network", "join", invite, *options)
        assert result.returncode == 0, result.stderr


def asks_for_an_invite(text):
    return all(words in text.lower() for words in ("another network answers", "new invite", "network join --switch"))


@pytest.mark.parametrize("keeps_certificate", [False, True])
def test_every_command_asks_for_a_new_invite_and_that_helps(tmp_path, keeps_certificate):
    group = Group(tmp_path)
    member = group.member
    with group.hosted_by("first") as invite:
        group.join(invite)
    if keeps_certificate:
        (tmp_path / "second/network").mkdir(parents=True)
        shutil.copy(tmp_path / "first/network/tls.pem", tmp_path / "second/network")
    logs = tmp_path / "up.log", tmp_path / "submit.log"
    with ExitStack() as stack:
        waiting_processes = [
            stack.enter_context(started(member, "up", *NODE, "--skip-checks", log=logs[0])),
            stack.enter_context(started(member, *group.submit, log=logs[1])),
        ]
        until(lambda: all("is off or out of reach" in log.read_text() for log in logs), "both wait")
        new_invite = stack.enter_context(group.hosted_by("second"))
        assert [process.wait(HANG_S) for process in waiting_processes] == [4, 4]
        assert all(asks_for_an_invite(log.read_text().splitlines()[-1]) for log in logs)

        for command in (("run", *NODE), group.submit, ("network", "status"), ("doctor",), ("wallet", "balance")):
            result = in_process(member, *command)
            text = " ".join((result.stdout + result.stderr).split())
            assert result.returncode and asks_for_an_invite(text), (command, text)
            assert ("TLS certificate" in text) != keeps_certificate
            assert not any(advice in text for advice in ("is off", "network run", "chain run")), (command, text)
        with pytest.raises(cyxnode.NetworkReplaced) as raised:
            check_reachable(cyxnode.Client(home=member))
        assert asks_for_an_invite(str(raised.value))

        with started(member, "studio", "--port", "0", "--json", log=(log := tmp_path / "studio.log")) as studio:
            facts = ready_line(studio)
            with open(facts["key_file"]) as key_file:
                headers = {"authorization": f"Bearer {key_file.read().strip()}"}

            def page_status():
                status = httpx2.get(f"{facts['url']}/dashboard/status", headers=headers, trust_env=False).json()
                return status["outages"] and status

            status = until(page_status, "the page has a notice")
            assert asks_for_an_invite(f"{status['outages'][0]} {status['network']['problems'][0]['fix']}")
            until(lambda: asks_for_an_invite(log.read_text()), "the studio says so")
            group.join(new_invite, "--switch")
            until(lambda: "connected to the network" in log.read_text(), "the studio follows")
        assert in_process(member, "network", "status").returncode == 0


def test_a_running_node_and_its_job_outlast_a_portal_and_another_network(tmp_path):
    group = Group(tmp_path)
    member = group.member
    gates = Gates(tmp_path)
    job_log = tmp_path / "submit.log"

    def output_of(*command):
        result = in_process(member, *command)
        return " ".join((result.stdout + result.stderr).split())

    def node_findings():
        identities = json.loads(in_process(member, "status", "--json").stdout)["identities"]
        return {finding["code"] for identity in identities if identity["running"] for finding in identity["findings"]}

    with ExitStack() as stack:
        with gates.closed(Gate.CLAIM):
            with group.hosted_by("first") as invite:
                group.join(invite)
                with gates.installed():
                    node = stack.enter_context(started(member, "run", *NODE, log=tmp_path / "node.log"))
                ready_line(node)
                submission = stack.enter_context(started(member, *group.submit, log=job_log))
                until(lambda: gates.held_pids(Gate.CLAIM), "the job is computed")
            with captive_portal(tmp_path, group.rpc_port) as portal:
                until(lambda: portal.handshakes > 3, "the portal is met")
                assert "other_network" not in until(
                    lambda: "chain" in (codes := node_findings()) and codes, "an outage"
                )
            assert not portal.received and "another network" not in job_log.read_text()
        with group.hosted_by("second"):
            until(lambda: "other_network" in node_findings(), "the node reports the other network")
            until(lambda: asks_for_an_invite(job_log.read_text()), "the submission reports it")
            job = json.loads(in_process(member, "job", "list", "--json").stdout)["job_id"]
            until(lambda: asks_for_an_invite(output_of("job", "status", job)), "the followed job's status shows it")
            assert submission.poll() is None
            submission.kill()
            submission.wait()
            for command in (("job", "status", job), ("job", "list"), ("job", "result", job), ("queue",)):
                assert asks_for_an_invite(output := output_of(*command)), output
        with group.hosted_by("first"):
            assert json.loads(in_process(member, "job", "result", job, "--json").stdout)["outcome"] == "completed"
            assert node.poll() is None
            until(lambda: "other_network" not in node_findings(), "the finding is gone")
