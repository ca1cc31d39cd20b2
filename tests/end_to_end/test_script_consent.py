"""An owner's consent to scripts, on real processes of two homes."""

import json
from contextlib import ExitStack

import pytest

from support.harness.patience import HANG_S
from support.processes.commands import LOGGED, cyxnode, in_process, ready_line, started, until
from support.processes.script_sandbox import needs_bubblewrap

pytestmark = [pytest.mark.long, needs_bubblewrap]
CREATE = ("network", "create", "--name", "lab", "--host", "127.0.0.1", "--listen", "127.0.0.1", "--no-upnp")
UP = ("up", "--yes", "--skip-checks", "--no-mdns", "--rate", "0.02", "--listen", "127.0.0.1:0", "--no-models")
SCRIPT = """
import os, pathlib, signal
pathlib.Path(os.environ["XDG_CACHE_HOME"], "download").touch()
pathlib.Path("notes.txt").write_text("so far")
print("the script runs", flush=True)
signal.pause()
"""


def test_a_script_runs_from_the_consent_until_its_withdrawal(tmp_path):
    desktop, laptop, project = folders = [tmp_path / name for name in ("desktop", "laptop", "project")]
    for folder in folders:
        folder.mkdir()
    (project / "wait.py").write_text(SCRIPT)
    submit = ("submit", "script", str(project / "wait.py"))

    def run(home, *arguments, command=cyxnode):
        result = command(home, *arguments)
        assert result.returncode == 0, result.stderr
        return result.stdout

    with ExitStack() as stack:

        def start(home, log_name, *arguments):
            return stack.enter_context(started(home, *arguments, log=tmp_path / f"{log_name}.log"))

        network = start(desktop, "network", *LOGGED, *CREATE, "--peer-port", "0", "--rpc-port", "0", "--json")
        invite = ready_line(network)["invite"]
        node = start(desktop, "node", *LOGGED, *UP, "--device", "cpu", "--json")
        run(laptop, "network", "join", invite)
        assert ready_line(node)["scripts_from"] == []
        refusal = cyxnode(laptop, *submit)
        assert refusal.returncode and "cyxnode up --scripts-from laptop" in refusal.stderr, refusal.stderr

        fingerprint = json.loads(run(laptop, "network", "show", "--json", command=in_process))["home"]["fingerprint"]
        assert "runs scripts from laptop" in run(desktop, "up", "--scripts-from", f"laptop:{fingerprint}")
        buyer = start(laptop, "buyer", *submit)
        assert any(b"the script runs" in line for line in buyer.stdout), (tmp_path / "buyer.log").read_text()
        status = run(desktop, "status", command=in_process)
        assert "runs scripts from laptop (not verified)" in status
        (row,) = (line for line in status.splitlines() if "laptop's script wait.py" in line)
        assert "running, not verified" in row and "%" not in row

        run(desktop, "up", "--no-scripts-from", "laptop", command=in_process)
        assert buyer.wait(HANG_S) != 0
        assert "no longer allows" in (tmp_path / "buyer.log").read_text()
        assert [path.read_text() for path in laptop.rglob("notes.txt")] == ["so far"]

        def worked_job():
            report = json.loads(run(desktop, "status", "--json", command=in_process))
            earnings = report["earnings"]["lifetime"]
            return earnings["earned_micro_cyx"] and (report["jobs"][0], earnings)

        job, earnings = until(worked_job, "the node has booked its pay")
        assert (job["kind"], job["progress"], job["verification"]["verdict"]) == ("script", None, "not verified")
        assert earnings["work_micro_cyx"] == earnings["earned_micro_cyx"]

        caches = desktop / "node" / "scripts" / "caches"
        assert list(caches.rglob("download"))
        run(desktop, "network", "remove", "laptop")
        until(lambda: not [*caches.iterdir(), *(desktop / "node" / "script-consent").iterdir()], "both are erased")
