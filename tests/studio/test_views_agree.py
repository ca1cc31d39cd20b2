"""Takes a job in each state and with each outcome through the commands, Python, the routes and the page."""

import json
from contextlib import closing
from dataclasses import dataclass, replace

import pytest
import trio
from msgspec import structs

from cyxnode import JobState, Outcome
from cyxnode.client.account import find_account
from cyxnode.client.programs import ProgramFiles
from cyxnode.client.requester.job_index import JobIndex
from cyxnode.client.requester.offline import open_offline_session
from cyxnode.client.requester.result import read_result
from cyxnode.gateway.auth.keys import Keys
from cyxnode.gateway.runs.stored import KeyRuns
from cyxnode.ledger.identity_journal import open_buyer_journal
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.log.costs import ContractRecord, write_contract
from cyxnode.scheduler.buyer.log.delays import Delay, write_delay
from cyxnode.scheduler.buyer.log.stops import store_stop
from cyxnode.scheduler.contract.events import Reached
from support.gateway.stored_runs import add_run
from support.gateway.studio_world import Studio
from support.market import chronicles
from support.market.chronicles import CARRIED, CONTRACT, NAMED, PLACED, QUEUED, RUNNING, SETTLED, STATES
from support.processes.commands import in_process

pytestmark = pytest.mark.long
ABSENT_CHAIN = "http://127.0.0.1:1"
RUN_SETTINGS = {"model": "me/tiny", "data": "file-0"}


@dataclass
class Case:
    """The word that every view must show for a job with these events, and `status` as `/v1/runs` stores it."""

    label: str
    events: tuple = RUNNING
    run_status: str = "running"
    is_followed: bool = True

    @property
    def fields(self):
        state = self.label.replace("worker unreachable", "worker offline")  # Programs keep the released value.
        return ("ended", state) if state in list(Outcome) else (state, None)


CASES = [
    Case("submitted", QUEUED),
    *(Case(label) for label in ("downloading", "queued", "running", "paused", "cancelling")),
    Case("worker unreachable", (*RUNNING, Reached("worker silent", "no answer from ada"))),
    Case("waiting for a juror", (*RUNNING, Reached("no jurors", "none is online"))),
    Case("stopped", (*RUNNING, Reached("refused", "step 3 is wrong"))),
    Case("ready", is_followed=False),
    Case("unknown", is_followed=False),
    Case("completed", SETTLED, "succeeded"),
    Case("stopped early", (*CARRIED, Reached("completed", "no gain", outcome="stopped early")), "succeeded"),
    Case("cancelled", (*CARRIED, Reached("cancelled", "the buyer cancelled")), "succeeded"),
    Case("failed", STATES["failed"], "failed"),
    Case("failed", (*CARRIED, Reached("completed", "the loss is not finite", outcome="failed")), "succeeded"),
    Case("unsold", STATES["unsold"], "failed"),
    Case("unsold", (*QUEUED, Reached("cancelled", "it did not start in time", outcome="unsold")), "failed"),
]


def write_job(journal, programs, index, case):
    job = bytes([index + 1]) * 32
    events = (structs.replace(PLACED, name=f"case-{index:02}"), structs.replace(NAMED, job=job), *case.events[2:])
    number = chronicles.write(journal, events)
    if case.label in ("downloading", "queued", "paused"):
        write_delay(journal, job, Delay(state=case.label, heard_at_ms=chronicles.AT_MS))
    if case.label == "cancelling":
        store_stop(journal, number)
    if case.label == "ready":
        contract = replace(CONTRACT, job=job, paid_units=64)
        write_contract(journal, number, ContractRecord(job=job, status="open", contract=contract))
    if case.is_followed and case.fields[1] is None:
        assert programs.follow(number)
    return base58(job)


def write_run(job_index, index, case, job):
    keys = Keys(job_index.folder / "gateway-keys")
    record = job and job_index.find_record(job).id
    spec = RUN_SETTINGS | {"run_name": f"case-{index:02}"}
    return add_run(KeyRuns(keys, keys.owners()[0]), spec, case.fields[1] and Outcome(case.label), record).id


def fields_of(body):
    return body["job_state"], body["outcome"]


def check_commands(home, cases):
    def output(*arguments):
        return in_process(home, *arguments).stdout

    listing = {row["job_id"]: row for row in map(json.loads, output("job", "list", "--json").splitlines())}
    report = {row["job_id"]: row for row in json.loads(output("status", "--limit=50", "--json"))["jobs"]}
    tables = output("job", "list"), output("status", "--limit=50")
    for job, case in cases.items():
        commands = ["status", "explain"] + ["result"] * (case.is_followed and case.run_status != "succeeded")
        bodies = [json.loads(output("job", command, job, "--json")) for command in commands]
        assert {fields_of(body) for body in (listing[job], report[job], *bodies)} == {case.fields}
        assert f"state      {case.label}" in output("job", "explain", job)
        assert f"{'outcome' if case.fields[1] else 'status':14}{case.label}" in output("job", "status", job)
        for table in tables:
            assert any(job[:8] in line and f"  {case.label}" in line for line in table.splitlines()), table


async def check_python(home, cases):
    async with open_offline_session(find_account(home=home, rpc=ABSENT_CHAIN), "no chain") as session:
        summaries = {summary.job_id: summary for summary in await session.summaries(100)}
        for job, case in cases.items():
            assert (summaries[job].job_state, summaries[job].outcome) == case.fields
            assert read_result(session.job_index.find(job), {}).outcome == case.fields[1]


def check_routes(studio, path, cases, *, id_key="id"):
    rows = {row[id_key]: row for row in studio.http.get(f"{path}?limit=50").raise_for_status().json()["data"]}
    for name, case in cases.items():
        detail = studio.http.get(f"{path}/{name}").raise_for_status().json()
        assert fields_of(rows[name]) == fields_of(detail) == case.fields, path


def check_page(studio, page, route, cases):
    page.goto("about:blank")
    page.goto(studio.link(route))
    for index, case in enumerate(cases.values()):
        row = page.get_by_role("row").filter(has_text=f"case-{index:02}")
        assert row.locator(".runs-state").inner_text() == case.label


def test_every_view_shows_the_same_state_and_outcome(tmp_path, page):
    home = tmp_path / "home"
    _, folder = find_account(home=home, rpc=ABSENT_CHAIN).profile.identity()
    (home / "config.toml").write_text(f'rpc = "{ABSENT_CHAIN}"\n')
    with closing(open_buyer_journal(folder / "journal")) as journal, ProgramFiles(folder).joined() as programs:
        jobs = {write_job(journal, programs, index, case): case for index, case in enumerate(CASES)}
        check_commands(home, jobs)
        trio.run(check_python, home, jobs)
        with Studio(home) as studio:
            check_routes(studio, "/v1/jobs", jobs, id_key="job_id")
            check_routes(studio, "/v1/studio/runs", jobs)
            check_page(studio, page, "/runs", jobs)
            check_page(studio, page, "/runs?tab=jobs", jobs)

            completed_job = next(job for job, case in jobs.items() if case.label == "completed")
            saved_job = write_job(journal, programs, len(jobs) + 1, Case("completed", SETTLED))
            orders = [
                *((case, job) for job, case in jobs.items()),
                (Case("preparing"), ""),
                (Case("saving"), saved_job),
            ]
            job_index = JobIndex(folder, journal)
            runs = {write_run(job_index, index, *order): order[0] for index, order in enumerate(orders)}
            for path in ("/v1/runs", "/v1/fine_tuning/jobs", "/v1/studio/runs"):
                check_routes(studio, path, runs)
            check_page(studio, page, "/runs", runs)

            page.get_by_role("link", name="case-11").click()
            page.get_by_role("button", name="Rename").click()
            page.get_by_label("Name", exact=True).fill("<b>Pingüino</b>")
            page.keyboard.press("Enter")
            page.get_by_role("heading", name="<b>Pingüino</b>").wait_for()
            assert completed_job in in_process(home, "job", "status", "<b>Pingüino</b>").stdout
            page.get_by_role("button", name="Delete").click()
            page.get_by_role("button", name="Delete the run").click()
            page.get_by_role("link", name="case-12").wait_for()
            page.get_by_role("link", name="Pingüino").wait_for(state="detached")
            assert "its run was deleted" in in_process(home, "job", "result", completed_job).stdout
            page.goto("about:blank")
    assert {field for case in runs.values() for field in case.fields} == {*JobState, *Outcome, None}
