"""The status of a home where nothing runs: from its files alone, over HTTP and in a terminal."""

from __future__ import annotations

import json

import httpx2
import pytest

from cyxnode.cli.dashboard.text import status_lines
from cyxnode.client.profile import identity
from cyxnode.client.requester.summary import summarise
from cyxnode.executor.device.gpus import GpuReading, gpus_by_id
from cyxnode.ledger.identity_journal import open_buyer_journal
from cyxnode.node.status.bought import BoughtJobs, bought_row
from cyxnode.node.status.home import HomeReader
from cyxnode.node.status.page.web import dashboard_routes, loopback_app
from cyxnode.node.status.record import Booking, EarningsRecord
from cyxnode.node.status.running import node_url, publish_url
from cyxnode.node.status.slots import slot_rows
from cyxnode.node.status.status import Balances, JobRow, NodeReport
from cyxnode.protocol.errors import RpcRefused
from cyxnode.protocol.slots import SlotStatus
from cyxnode.scheduler.buyer.log.job_log import _submission_key, begin_job_log
from cyxnode.scheduler.contract.events import Bound, Kept, Named, Placed, Reached
from support.processes.commands import in_process

HOSTILE = "\x1b[2J\x9b<img src=x>[red]"


@pytest.fixture
def home(tmp_path):
    """A node that was killed during a job, and a buyer with 30 jobs."""
    pair, folder = identity(tmp_path, "node", None)
    record = EarningsRecord(folder)
    account = record.account((bytes(32), bytes(32)), pair.node_id)
    record.update(account, 1, is_node=True, balances=Balances(stake_micro_cyx=300 * 10**6))
    record.queue(account, b"address", [("tx", 1, 1)])
    record.book(account, [Booking("tx", 1_700_000_000, {"work": 900_000, "judging": 50_000})])
    record.put_jobs(account, [JobRow(job_id="killed", role="worked", status="running", what=HOSTILE)])
    journal = open_buyer_journal(identity(tmp_path, "requester", None)[1] / "journal")
    for number in range(30):
        placement = Placed(kind="train", what="training", price_limit=1, results="", name=f"{number}{HOSTILE}")
        begin_job_log(journal).write(1_700_000_000_000 + number, placement)
    journal.close()
    identity(tmp_path, "bootstrap", None)
    return tmp_path


async def test_a_home_is_shown_from_its_files(home):
    status = await HomeReader(home).status(5)
    node, buyer = status.identities
    assert (node.name, node.running, node.findings[0].code, buyer.is_node) == ("node", None, "not_running", False)
    assert status.earnings.lifetime.earned_micro_cyx == 950_000
    assert [job.name[:2] for job in status.jobs[:5]] == ["29", "28", "27", "26", "25"]
    assert (status.jobs[5].status, status.jobs[5].active) == ("interrupted", False)
    assert status.more_jobs and status.spending.jobs == 30


async def test_a_damaged_record_is_named_and_hides_nothing_else(home):
    EarningsRecord(home / "node").path.write_bytes(b"x" * 4_096)
    status = await HomeReader(home).status()
    assert "is damaged" in status.notes[0] and not status.earnings.days and status.jobs


async def test_only_this_machine_and_its_own_pages_are_served(home):
    transport = httpx2.ASGITransport(loopback_app(dashboard_routes(HomeReader(home)), "key"))
    async with httpx2.AsyncClient(
        transport=transport, base_url="http://127.0.0.1:1", headers={"x-api-key": "key"}
    ) as client:
        for path in ("/", "/dashboard/status", "/licenses.txt"):
            assert "default-src 'none'" in (await client.get(path)).headers["content-security-policy"]
            for headers in ({"host": "example.org"}, {"origin": "https://example.org"}, {"origin": "null"}):
                assert (await client.get(path, headers=headers)).status_code == 403
        assert (await client.post("/dashboard/status")).status_code == 405
        for limit in ("0", "-1", "x", "321", "9" * 5_000):
            assert (await client.get(f"/dashboard/status?limit={limit}")).status_code == 400


def test_the_terminal_shows_the_same_without_a_chain_and_prints_no_escape(home, monkeypatch):
    async def no_chain(*_):
        return "no answer"

    monkeypatch.setattr(HomeReader, "_update", no_chain)
    text, as_json = (in_process(home, "status", *flags).stdout for flags in ((), ("--json",)))
    assert "0.950000" in text and "not running" in text and "figures are the last known: no answer" in text
    assert json.loads(as_json)["jobs"][0]["name"] == f"29{HOSTILE}"
    assert (text + as_json).replace("\n", "").isprintable()


async def test_a_running_node_without_job_rows_is_not_said_to_have_no_jobs(tmp_path):
    async def report():
        return NodeReport(node="node", state="idle")  # as while it downloads the files of its first job

    identity(tmp_path, "node", None)
    lines = status_lines(await HomeReader(tmp_path, own={"node": report}).status())
    assert lines[-1].startswith("No jobs are listed yet. A job appears only after its downloads")


@pytest.mark.parametrize(
    ("path", "code", "is_removed"), [("/invite/token", 401, True), ("/invite/token", 403, False), ("/key", 401, False)]
)
def test_a_home_that_its_group_refuses_is_told_to_get_a_new_invite(home, monkeypatch, path, code, is_removed):
    async def refuse(*_):
        raise RpcRefused("refused", code=code)

    record = EarningsRecord(home / "node")
    record.update(record.latest().id, 2, rpc=f"https://127.0.0.1:1{path}")
    monkeypatch.setattr(HomeReader, "_update", refuse)
    (finding,) = json.loads(in_process(home, "status", "--json").stdout)["identities"][0]["findings"]
    assert finding["code"] == "not_running"
    assert ("new invite" in finding["fix"], "`cyxnode up`" in finding["fix"]) == (is_removed, not is_removed)


def test_a_url_counts_only_while_its_node_lives(tmp_path):
    with publish_url(tmp_path, "http://127.0.0.1:5"):
        assert node_url(tmp_path) == "http://127.0.0.1:5"
    (tmp_path / "run" / "dashboard.url").write_text("http://127.0.0.1:5")  # as after a kill
    assert node_url(tmp_path) == ""


def test_a_gpu_slot_gets_the_sensors_of_its_own_gpu(monkeypatch):
    gpus = (GpuReading("A", 8 * 10**9, 10**9, 0.1, 40, 20), GpuReading("B", 24 * 10**9, 9 * 10**9, 0.9, 71, 310))
    monkeypatch.setattr("cyxnode.node.status.slots.read_gpus", lambda: gpus)
    monkeypatch.setattr("cyxnode.node.status.slots.gpu_minors", lambda: {"GPU-a": 0, "GPU-b": 1})
    own, remote = slot_rows(
        [SlotStatus("gpu1", "cuda", "B", "GPU-b", (), host, 0, 0, 3, 1, 10**7, (), None, "") for host in ("", "far")]
    )
    assert (own.utilization, own.memory_used_bytes, own.temperature_celsius, own.power_watts) == (0.9, 9e9, 71, 310)
    assert (remote.temperature_celsius, remote.memory_total_bytes) == (None, 4 * 10**6)
    assert "0" not in gpus_by_id(gpus, ["GPU-a", "GPU-b"]), "CUDA may number them otherwise"


@pytest.mark.parametrize(("cause", "status"), [("any wording", "paid"), ("2 jurors approved the claim", "verified")])
def test_only_a_claim_that_jurors_approved_is_called_verified(tmp_path, cause, status):
    journal = open_buyer_journal(tmp_path / "journal")
    job_log = begin_job_log(journal)
    job = bytes(32)
    placed_event = Placed(kind="train", what="training", price_limit=1, results="")
    announced = placed_event, Named(genesis=job, program=job, job=job), Reached("announced", "")
    votes = [Kept(what="opinion", by=job, raw=b"vote")] * (status == "verified")
    for fact in (
        *announced,
        Bound(worker=job, price=1, deadline_ms=0),
        *votes,
        Reached("carried", cause, unverified=not votes),
    ):
        job_log.write(1, fact)
        job_log.add(1, fact)
    jobs = BoughtJobs(tmp_path)
    jobs.refresh(1)
    journal.close()
    assert jobs.rows[0].events[-1][1] == f"{status}: {cause}"
    row = bought_row(summarise(job_log, running=True), "requester")
    assert (row.status, row.number) == (row.job_state.label, job_log.number) and row.number


async def test_a_job_whose_submission_is_damaged_is_named(home):
    journal = open_buyer_journal(home / "requester" / "journal")
    journal.put(_submission_key(1), b"\xc1")
    journal.close()
    assert "The journal of requester has damaged records of job draft-1." in (await HomeReader(home).status(5)).notes
