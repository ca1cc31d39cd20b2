"""Runs a network's commands as separate processes: submitting a job, watching it, and the failure cases.

The nodes simulate their computation, so a job takes as long as a test needs. `test_demo.py` trains a real model.
"""

from __future__ import annotations

import json
import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import httpx2
import pytest

from cyxnode.client.requester.client import Client
from cyxnode.ledger.identity_journal import open_buyer_journal
from cyxnode.node.status.page.key import read_key
from cyxnode.node.status.running import node_url
from support.gateway.browsers import CONTRAST, FITS_WIDTH, open_browser
from support.harness.patience import HANG_S
from support.processes.commands import (
    LOGGED,
    assert_one_line,
    cyxnode,
    environment,
    events,
    eventually,
    in_process,
    job_file,
    meanwhile,
    processes,
    ready_line,
    started,
    suspend_between_writes,
    until,
)
from support.processes.gates import Gate, Gates
from support.processes.other_platforms import LIKE_WINDOWS, install_without_torch, running_as
from support.programs.installed_programs import installed_program

pytestmark = pytest.mark.long
NODES = 5
SIMULATED = ("--simulated", "0.01", "--min-jurors", "3", "--faucet")
"""Seconds for a unit of the digits, of which an epoch has 44."""
CANCELLED_EPOCHS = 20
"""A cancelled job goes on until its price covers the jurors' fees. A much shorter one would reach its end first."""
MARKUP = "<img src=x onerror=alert(1)>"
NOBODY_THERE = "/ip4/127.0.0.1/tcp/9/p2p/12D3KooWSCm8AHpFgxJxVwgw5EhtNbWkT86KuUVHew5fGMoAZsZg"


@dataclass
class Network:
    """The running processes of a network. Nodes are named a, b, c and so on, and each has its own log file."""

    home: Path
    rpc: str
    nodes: dict[str, subprocess.Popen[bytes]]
    gates: Gates

    def log(self, name: str) -> Path:
        return self.home / f"{name}.log"

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return in_process(self.home, *arguments, "--rpc", self.rpc)

    def look(self, what: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run `cyxnode job WHAT ... --json` and assert that it succeeds."""
        result = in_process(self.home, "job", what, *arguments, "--json")
        assert result.returncode == 0, result.stderr
        return result

    def balance(self, name: str) -> int:
        """Return the sum of a buyer's wallet and escrow balance, in micro-CYX."""
        balances = json.loads(self.run("wallet", "balance", "--name", name, "--json").stdout)
        return int(balances["micro_cyx"] + (balances["escrow"] or {"balance_micro_cyx": 0})["balance_micro_cyx"])

    def working(self) -> list[tuple[str, str]]:
        """(node, job) of every contract that a live node has started, newest last."""
        found = [
            (record["timestamp"], name, record["job"])
            for name, process in self.nodes.items()
            if process.poll() is None
            for record in events(self.log(name), "started")
        ]
        return [(name, job) for _, name, job in sorted(found)]

    def await_contract(self, earlier_contracts: int) -> tuple[str, str]:
        """Wait until `working` has more than this many entries, and return the newest."""
        return until(lambda: self.working()[earlier_contracts:], "somebody works")[-1]


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Network]:
    """Run the network that this file's tests share."""
    yield from running(tmp_path_factory.mktemp("by-hand"))


@pytest.fixture
def quick_network(tmp_path: Path) -> Iterator[Network]:
    """Run a network on which a buyer can close a contract seconds after giving notice."""
    yield from running(tmp_path / "home", "--quick")


def running(home: Path, *chain_options: str) -> Iterator[Network]:
    """A chain, a bootstrap node and five nodes."""
    with processes(home, *LOGGED) as start:
        rpc = ready_line(start("chain", "chain", "run", "--in-memory", "--port", "0", *chain_options))["url"]
        common = ("--rpc", rpc, "--listen", "127.0.0.1:0")
        ready_line(start("bootstrap", "bootstrap", "run", *common))
        options = (*common, *SIMULATED, "--display-name", MARKUP)
        gates = Gates(home)
        with gates.installed():
            nodes = {name: start(name, "run", *options, "--name", name) for name in "abcde"[:NODES]}
        for process in nodes.values():
            assert ready_line(process)["node"]
        network = Network(home, rpc, nodes, gates)
        # A node registers after its ready line, and the number of approvals follows from the size of the jury.
        until(lambda: json.loads(network.run("chain", "info", "--json").stdout)["jurors"] == NODES, "all are jurors")
        yield network
        for process in nodes.values():
            process.terminate()
        for process in nodes.values():
            assert process.wait(timeout=HANG_S) in (0, -signal.SIGKILL)


def test_a_job_is_submitted_watched_paid_and_proven(network: Network, tmp_path: Path) -> None:
    assert network.run("chain", "airdrop", "--name", "alice", "--cyx", "50").returncode == 0
    order = str(job_file(tmp_path, epochs="2"))
    arguments = ("submit", "train", order, "--name", "alice", "--rpc", network.rpc, "--json")
    earlier_contracts = len(network.working())
    gates = network.gates
    log = tmp_path / "submit.log"
    with gates.closed(Gate.CLAIM), gates.closed(Gate.VERDICT), started(network.home, *arguments, log=log) as submit:
        _, job = network.await_contract(earlier_contracts)
        why = json.loads(network.look("explain", job[:12], "--name", "alice").stdout)
        with started(network.home, "job", "watch", job, "--rpc", network.rpc, "--json") as watcher:
            lines = [json.loads(watcher.stdout.readline())]
            while not (any("state" in line for line in lines) and any(line.get("progress_ppm") for line in lines)):
                lines.append(json.loads(watcher.stdout.readline()))
            until(lambda: "  started  " in log.read_text(), "the buyer sees the contract")
            gates.open(Gate.CLAIM)
            until(lambda: "  jury selected  " in log.read_text(), "the buyer sees the open claim")
            gates.open(Gate.VERDICT)
            lines += map(json.loads, watcher.communicate(timeout=HANG_S)[0].splitlines())
        out, _ = submit.communicate(timeout=HANG_S)
    end = json.loads(out)
    assert (submit.returncode, end["outcome"], end["job_id"]) == (0, "completed", job), end
    assert network.balance("alice") == 50_000_000 - end["cost_micro_cyx"]
    compared = in_process(network.home, "receipt", "verify", end["receipt"], "--rpc", network.rpc)
    assert compared.returncode == 0, compared.stderr
    assert "chain: these 3 jurors were selected and paid" in compared.stdout

    assert watcher.returncode == 0 and {line["job"] for line in lines} == {job}
    states = [line["state"] for line in lines if "state" in line]
    assert states[0] == "working" and states[-1] == "ended"
    assert any(line.get("progress_ppm", 0) > 0 for line in lines)

    assert why["job_id"] == job and why["outcome"] is None, "beside a submit that owns the journal"
    assert why["waits_for"] and why["then"]
    status = json.loads(network.look("status", job, "--name", "alice").stdout)
    for name in ("outcome", "receipt", "cost_micro_cyx", "weights"):
        assert status[name] == end[name]
    assert set(end["verified_by"]) <= set(status["verified_by"])
    (row,) = [json.loads(line) for line in network.look("list", "--name", "alice").stdout.splitlines()]
    assert (row["job_id"], row["outcome"], row["detached"]) == (job, "completed", False)
    way = json.loads(network.look("trace", job, "--name", "alice").stdout)
    assert [one["state"] for one in way["transitions"]][-1] == "settled" and way["parts_ms"]["judging"]
    by_journal, by_receipt = (network.look("audit", what, "--name", "alice").stdout for what in (job, end["receipt"]))
    assert by_journal == by_receipt and json.loads(by_journal)["ranking"]
    assert json.loads(network.look("result", job, "--name", "alice").stdout)["weights"] == end["weights"]
    late_watch = network.run("job", "watch", job[:12], "--name", "alice")
    assert (late_watch.returncode, late_watch.stdout) == (0, f"ended: completed; see `cyxnode job status {job}`\n")


def test_a_cancelled_job_costs_what_was_done(network: Network, tmp_path: Path) -> None:
    network.run("chain", "airdrop", "--name", "dora", "--cyx", "50")
    order = str(job_file(tmp_path, epochs=str(CANCELLED_EPOCHS), budget="30"))

    def cancel() -> None:
        until(lambda: network.gates.held_pids(Gate.CANCEL), "the job has made its first steps")
        _, job = network.working()[-1]
        assert cyxnode(network.home, "job", "cancel", job, "--name", "dora").returncode == 0

    with network.gates.closed(Gate.CANCEL), meanwhile(cancel):
        end = json.loads(network.run("submit", "train", order, "--name", "dora", "--json").stdout)
    receipt = json.loads(Path(end["receipt"]).read_text())
    assert (end["outcome"], end["job_id"]) == ("cancelled", network.working()[-1][1])
    assert 0 < receipt["units"]["paid"] < receipt["units"]["all"]
    assert 0 < end["paid"]["worker"] < receipt["price_micro_cyx"]
    assert network.balance("dora") == 50_000_000 - end["cost_micro_cyx"]


def test_a_job_is_cancelled_while_its_submit_is_suspended(network: Network, tmp_path: Path) -> None:
    """The suspended process holds the identity's only libp2p host, so `job cancel` must do without one."""
    network.run("chain", "airdrop", "--name", "erin", "--cyx", "50")
    order = str(job_file(tmp_path, epochs=str(CANCELLED_EPOCHS), budget="30"))
    arguments = ("submit", "train", order, "--name", "erin", "--run-name", "typo", "--rpc", network.rpc, "--json")

    def status() -> dict[str, Any]:
        return json.loads(network.look("status", "typo", "--name", "erin").stdout)

    with ExitStack() as stack:
        with network.gates.closed(Gate.CANCEL):
            submit = stack.enter_context(started(network.home, *arguments))
            until(
                lambda: network.gates.held_pids(Gate.CANCEL) and status()["worker"],
                "it is running",
            )
            suspend_between_writes(submit, network.home / "erin")
            cancel = cyxnode(network.home, "job", "cancel", "typo", "--name", "erin")
            assert (cancel.returncode, cancel.stderr) == (0, "")
            assert status()["job_state"] == "cancelling"
        node, job = network.working()[-1]
        stages = partial(events, network.log(node), "contract")
        until(lambda: any((event["job"], event["stage"]) == (job, "paid") for event in stages()), "the worker closes")
        submit.send_signal(signal.SIGCONT)
        end = json.loads(submit.communicate(timeout=HANG_S)[0])
    units = json.loads(Path(end["receipt"]).read_text())["units"]
    assert (end["outcome"], end["job_id"]) == ("cancelled", job) and 0 < units["paid"] < units["all"]


def test_the_result_of_a_killed_submit_can_be_fetched_later(network: Network, tmp_path: Path) -> None:
    network.run("chain", "airdrop", "--name", "carol", "--cyx", "50")
    earlier_contracts = len(network.working())
    order = str(job_file(tmp_path, epochs="2"))
    arguments = ("submit", "train", order, "--name", "carol", "--rpc", network.rpc)
    with network.gates.closed(Gate.CLAIM), started(network.home, *arguments) as submit:
        _, job = network.await_contract(earlier_contracts)
        submit.kill()
    left = json.loads(network.look("explain", job, "--name", "carol", "--rpc", network.rpc).stdout)
    assert left["outcome"] != "completed" and f"cyxnode job result {job}" in " ".join(left["advice"])
    fetched = network.run("job", "result", job, "--name", "carol", "--json")
    assert fetched.returncode == 0, fetched.stderr
    end = json.loads(fetched.stdout)
    assert Path(end["weights"]).stat().st_size > 0
    assert in_process(network.home, "receipt", "verify", end["receipt"], "--rpc", network.rpc).returncode == 0
    assert json.loads(network.look("status", job, "--name", "carol").stdout)["outcome"] == "completed"


def assert_all_views_agree(network: Network, end: dict[str, Any]) -> None:
    wallets = {
        node: json.loads(network.run("wallet", "balance", "--name", node, "--json").stdout) for node in network.nodes
    }
    status = json.loads(in_process(network.home, "status", "--json").stdout)
    for one in (one for one in status["identities"] if one["is_node"]):
        sums = one["earnings"]["lifetime"]
        wallet = wallets[one["name"]]
        assert sums["earned_micro_cyx"] == wallet["escrow"]["balance_micro_cyx"]
        assert sums == wallet["earnings"]["lifetime"] and one["running"] and one["running"]["slots"]
        folder = network.home / one["name"]
        headers = {"x-api-key": read_key(folder)}
        metrics = httpx2.get(f"{node_url(folder)}/metrics", headers=headers, trust_env=False, timeout=HANG_S).text
        assert float(re.findall(r"\ncyxnode_earned_micro_cyx (.*)", metrics)[0]) == sums["earned_micro_cyx"]
    rows = [job for job in status["jobs"] if job["job_id"] == end["job_id"]]
    assert sorted(job["role"] for job in rows) == ["bought", "judged", "judged", "judged", "worked"]
    assert [job["earned_micro_cyx"] for job in rows if job["role"] == "worked"] == [end["paid"]["worker"]]
    assert [job["role"] for job in rows if not job["curve"]] == ["judged"] * 3


def assert_readable(page: Any) -> None:
    assert page.evaluate(FITS_WIDTH) and page.evaluate(CONTRAST) >= 4.5 and not page.locator("img").count()


def test_status_wallet_metrics_and_the_page_agree_with_the_chain(network: Network, tmp_path: Path) -> None:
    name = MARKUP
    network.run("chain", "airdrop", "--name", "erin", "--cyx", "50")
    order = job_file(tmp_path, epochs="3")
    order.write_text(f"{order.read_text()}\nrun_name = {name!r}\n")
    end = json.loads(network.run("submit", "train", str(order), "--name", "erin", "--json").stdout)
    eventually(lambda: assert_all_views_agree(network, end))

    with started(network.home, "dashboard", "--port", "0", "--json") as process, open_browser() as browser:
        url = ready_line(process)["url"]
        wrong = list[str]()
        for scheme, width, served_by in (("light", 1_280, url), ("dark", 360, node_url(network.home / "a"))):
            page = browser.new_page(color_scheme=scheme, viewport={"width": width, "height": 800})
            page.set_default_timeout(HANG_S * 1_000)
            page.on("console", lambda balances: wrong.append(balances.text))
            page.on("pageerror", lambda error: wrong.append(str(error)))
            key = read_key(network.home if served_by == url else network.home / "a")
            page.goto(f"{served_by}/#/runs?key={key}")
            page.get_by_role("radio", name="Bought").click()
            page.get_by_role("link", name=name).click()
            page.get_by_role("region", name="Details").get_by_text(end["job_id"]).wait_for()
            assert_readable(page)
            page.go_back()
            for role in ("bought", "worked"):
                page.locator("tr", has_text=end["job_id"][:8]).filter(has_text=f"{role} ").locator("input").check()
            assert_readable(page)
            page.get_by_role("link", name="Compare 2").click()
            assert page.locator(".runs-subject").first.inner_text() == name
            for metric in ("Loss", "Learning rate"):
                assert page.get_by_role("figure", name=metric, exact=True).get_by_role("listitem").count() == 2
            assert_readable(page)
            page.go_back()
            page.get_by_role("button", name="Clear").click()
            page.get_by_text("to compare them").wait_for()
            assert not page.locator("tr input:checked").count()
            page.goto(f"{served_by}/#/group")
            page.wait_for_selector(f".group-member >> text={name}")
            assert page.locator(".group-node .group-slot").count() >= NODES
            assert_readable(page)
        assert not wrong


@pytest.fixture(scope="module")
def packed(tmp_path_factory: pytest.TempPathFactory) -> bytes:
    """A job that was captured, tried and packed without Linux."""
    folder = tmp_path_factory.mktemp("packed")
    with running_as(LIKE_WINDOWS):
        result = cyxnode(folder, "submit", "train", str(job_file(folder, epochs="2")), "--pack", str(folder / "order"))
    assert result.returncode == 0, result.stderr
    return (folder / "order").read_bytes()


@contextmanager
def gateway_of(network: Network, name: str) -> Iterator[httpx2.Client]:
    assert network.run("chain", "airdrop", "--name", name, "--cyx", "50").returncode == 0
    options = ("--name", name, "--rpc", network.rpc, "--listen", "127.0.0.1:0", "--json", "--until-stdin-closes")
    with started(network.home, "gateway", *options, log=network.log(name)) as gateway:
        ready = ready_line(gateway)
        with httpx2.Client(base_url=ready["url"], headers={"x-api-key": ready["key"]}, timeout=HANG_S) as client:
            yield client
        gateway.communicate(timeout=HANG_S)
        assert gateway.returncode == 0, network.log(name).read_text()


def buy(gateway: httpx2.Client, packed: bytes) -> None:
    file = gateway.post("/v1/files", data={"purpose": "training"}, files={"file": packed})
    response = gateway.post("/v1/jobs", json={"type": "training", "file": file.json()["id"], "budget": 4})
    job = f"/v1/jobs/{response.json()['job_id']}"
    gateway.get(f"{job}/events")
    assert (done := gateway.get(job).json())["status"] == "completed", done
    assert gateway.get(f"{job}/result").is_success


def test_two_programs_of_a_buyer_need_nothing_that_windows_lacks(network: Network, tmp_path: Path) -> None:
    chain = ("--name", "windows", "--rpc", network.rpc)
    with running_as(LIKE_WINDOWS), gateway_of(network, "windows"):  # it runs the libp2p host for the other
        job = str(job_file(tmp_path, epochs="2"))
        result = cyxnode(network.home, "submit", "train", job, *chain, "--json")
        assert result.returncode == 0, result.stderr
        assert (network.home / "windows" / "run" / "host.sock").is_file()
        listed = cyxnode(network.home, "job", "list", "--name", "windows", "--json")
        balance = cyxnode(network.home, "wallet", "balance", *chain)
    end = json.loads(result.stdout)
    assert end["outcome"] == json.loads(listed.stdout)["outcome"] == "completed" and Path(end["weights"]).is_file()
    assert balance.returncode == 0 and "could not" not in balance.stderr, balance.stderr


def test_a_buyer_installs_and_runs_on_python_3_13(network: Network, packed: bytes, tmp_path: Path) -> None:
    venv = install_without_torch(installed_program("python3.13"), tmp_path)
    installed = {path.name for path in (venv / "lib" / "python3.13" / "site-packages").iterdir()}
    assert not installed & {"plyvel", "sklearn", "fastecdsa"}
    with running_as([venv / "bin" / "cyxnode"]):
        with gateway_of(network, "newest") as gateway:
            buy(gateway, packed)
        listed = cyxnode(network.home, "job", "list", "--name", "newest", "--json")
    assert json.loads(listed.stdout)["outcome"] == "completed"


def test_three_programs_buy_with_one_key_and_outlive_each_other(
    network: Network, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The programs are `submit`, a Python client and a gateway."""
    for name, value in environment(network.home).items():
        monkeypatch.setenv(name, value)
    buyer = ("--name", "shared", "--rpc", network.rpc)
    assert network.run("chain", "airdrop", "--name", "shared", "--cyx", "500").returncode == 0

    def jobs() -> list[Any]:
        return [json.loads(line) for line in network.look("list", "--name", "shared").stdout.splitlines()]

    def order(epochs: int) -> Path:
        (folder := tmp_path / str(epochs)).mkdir(exist_ok=True)
        return job_file(folder, epochs=str(epochs), budget="30")

    with ExitStack() as stack:

        def start(*arguments: str) -> subprocess.Popen[bytes]:
            log = tmp_path / f"{arguments[0]}.log"
            return stack.enter_context(started(network.home, *arguments, *buyer, "--json", log=log))

        gateway = start("gateway", "--listen", "127.0.0.1:0", "--no-key")
        url = ready_line(gateway)["url"]
        with network.gates.closed(Gate.CANCEL):
            endless = start("submit", "train", str(order(CANCELLED_EPOCHS)))
            until(lambda: network.gates.held_pids(Gate.CANCEL), "the long job is held")
        (long_job,) = until(lambda: [job for job in jobs() if job["job_state"] == "running"], "the long job runs")
        assert not long_job["detached"]
        with Client(home=network.home, name="shared", rpc=network.rpc) as client:
            own = client.submit(order(2))
            short = json.loads(in_process(network.home, "submit", "train", str(order(2)), *buyer, "--json").stdout)
            assert short["outcome"] == client.result(own).outcome == "completed"
            whole = (weights := Path(short["weights"])).read_bytes()
            weights.write_bytes(whole[:-3])
            assert client.result(short["job_id"]).weights == whole == weights.read_bytes()
            weights.write_bytes(whole[:-3])
            again = in_process(network.home, "job", "result", short["job_id"], *buyer)
            assert again.returncode == 0 and "bytes instead of" in again.stderr and weights.read_bytes() == whole
            assert httpx2.get(f"{url}/v1/jobs/{own}", timeout=HANG_S, trust_env=False).json()["job_id"] == own

            gateway.kill()  # it ran the libp2p host for all
            assert client.result(client.submit(order(3))).outcome == "completed"
            client.cancel(long_job["job_id"])
            assert client.result(long_job["job_id"]).outcome == "cancelled"
        assert json.loads(endless.communicate(timeout=HANG_S)[0])["outcome"] == "cancelled"

    assert sorted(job["outcome"] for job in jobs()) == ["cancelled", "completed", "completed", "completed"]
    assert network.balance("shared") == 500_000_000 - sum(job["cost_micro_cyx"] for job in jobs())


def test_the_market_says_that_no_node_serves_a_model(network: Network) -> None:
    listing = network.run("market", "models", "--wait", "60")
    assert listing.returncode == 0, listing.stderr
    assert listing.stdout.startswith("no node serves a model: "), listing.stdout


def test_chain_info_reports_the_juror_count_and_url(network: Network) -> None:
    facts = json.loads(network.run("chain", "info", "--json").stdout)
    assert facts["jurors"] == NODES and facts["rpc"] == network.rpc


def test_submit_is_refused_without_enough_cyx_or_sol(network: Network, tmp_path: Path) -> None:
    network.run("chain", "airdrop", "--name", "poor", "--cyx", "1")
    assert_error(network.run("submit", "train", str(job_file(tmp_path)), "--name", "poor"), "budget", 2)
    assert network.balance("poor") == 1_000_000
    network.run("chain", "airdrop", "--name", "no-sol", "--cyx", "9", "--sol", "0")
    assert_error(network.run("submit", "train", str(job_file(tmp_path)), "--name", "no-sol"), "wallet", 2)


def assert_error(result: subprocess.CompletedProcess[str], field: str, code: int) -> None:
    """Assert that the last line of standard error is a one-line error for `field`."""
    *_, last = result.stderr.strip().splitlines()
    assert "Traceback" not in result.stderr
    assert_one_line(subprocess.CompletedProcess(result.args, result.returncode, "", last), field, code)


def test_an_unreachable_network_ends_as_unsold_with_the_reason(network: Network, tmp_path: Path) -> None:
    network.run("chain", "airdrop", "--name", "alone", "--cyx", "9")
    arguments = ("submit", "train", str(job_file(tmp_path)), "--name", "alone", "--bootstrap", NOBODY_THERE)
    result = network.run(*arguments)
    assert result.returncode == 7 and "Traceback" not in result.stderr
    assert "status        unsold: " in result.stdout
    assert network.balance("alone") == 9_000_000
    (row,) = [json.loads(line) for line in network.look("list", "--name", "alone").stdout.splitlines()]
    why = json.loads(network.look("explain", row["job_id"], "--name", "alone").stdout)
    assert why["outcome"] == "unsold" and "nothing was paid" in why["why"]


def test_ports_that_are_taken_are_named(network: Network) -> None:
    port = network.rpc.rsplit(":", 1)[1]
    assert_one_line(in_process(network.home, "chain", "run", "--in-memory", "--port", port), "port", 2)
    for command in (("bootstrap", "run", "--name", "lamp"), ("run", "--name", "late", *SIMULATED)):
        assert_one_line(network.run(*command, "--listen", f"127.0.0.1:{port}"), "port", 2)


def test_an_identity_cannot_run_in_two_processes(network: Network) -> None:
    result = network.run("run", "--name", "a", "--listen", "127.0.0.1:0")
    assert_one_line(result, "data dir", 2)
    assert "in use by another process" in result.stderr


def test_a_damaged_journal_is_never_repaired_in_silence(network: Network) -> None:
    journal = network.home / "damaged" / "journal"
    open_buyer_journal(journal).close()
    (journal / "records.sqlite3").write_text("nonsense\n")
    assert_one_line(network.run("run", "--name", "damaged", "--listen", "127.0.0.1:0"), "data dir", 2)


def test_an_unknown_job_cannot_be_watched(network: Network) -> None:
    assert_error(network.run("job", "watch", "11111111111111111111111111111112"), "job_id", 2)


@pytest.mark.soak
def test_another_worker_takes_the_place_of_a_killed_one(quick_network: Network, tmp_path: Path) -> None:
    network = quick_network
    network.run("chain", "airdrop", "--name", "bob", "--cyx", "50")
    order = str(job_file(tmp_path, epochs="12"))

    def kill_the_worker() -> None:
        try:
            worker, _ = network.await_contract(0)
            network.nodes[worker].kill()
            network.nodes[worker].wait()
        finally:
            network.gates.open(Gate.CLAIM)

    with network.gates.closed(Gate.CLAIM), meanwhile(kill_the_worker):
        submit = network.run("submit", "train", order, "--name", "bob", "--json", "--replace-after", "30")
    end: dict[str, Any] = json.loads(submit.stdout)
    assert (submit.returncode, end["outcome"]) == (0, "completed"), end
    assert "  resuming  " in submit.stderr
    assert network.working()[-1][1] == end["job_id"], "a node that is alive has worked on it"
    receipt = json.loads(Path(end["receipt"]).read_text())
    assert receipt["units"]["paid"] == receipt["units"]["all"] == 12 * 44, "on what nobody has judged nothing is built"
    assert in_process(network.home, "receipt", "verify", end["receipt"], "--rpc", network.rpc).returncode == 0
