"""`cyxnode job list | status | explain | trace | audit` over journals of all kinds, without a network."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import pytest

from cyxnode.cli.main import main
from cyxnode.client.programs import ProgramFiles
from cyxnode.client.requester.adapter import AdapterPlan
from cyxnode.ledger.identity_journal import open_buyer_journal
from cyxnode.ledger.sqlite_journal import DATABASE_FILE, SqliteJournal
from cyxnode.protocol.problems import Problem
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.log.job_log import RECORDS, begin_job_log
from cyxnode.scheduler.contract.events import Declined, Reached
from cyxnode.scheduler.contract.stage_facts import problem_facts
from support.market.chronicles import JOB, NAMED, PLACED, QUEUED, SETTLED, STATES, WORKER, tell, write

CHAIN_DOWN = ("--rpc", "http://127.0.0.1:1")
NAME = base58(JOB)
SUBMIT = 4711  # the process that has the journal open


class Ended(NamedTuple):
    code: int
    out: str
    err: str

    @property
    def json(self) -> Any:
        return json.loads(self.out)


Command = Callable[..., Ended]


@pytest.fixture
def job(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Command:
    """Runs `cyxnode job ARGUMENTS` in this process."""
    for name in ("RPC", "PROGRAM", "LOG_LEVEL", "LOG_FORMAT"):
        monkeypatch.delenv(f"CYXNODE_{name}", raising=False)
    monkeypatch.setenv("CYXNODE_HOME", str(tmp_path))

    def run(*arguments: str) -> Ended:
        monkeypatch.setattr(sys, "argv", ["cyxnode", "job", *arguments])
        with pytest.raises(SystemExit) as exit_info:
            main()
        captured = capsys.readouterr()
        assert "Traceback" not in captured.err
        return Ended(int(exit_info.value.code or 0), captured.out, captured.err)

    return run


@pytest.fixture
def journal(tmp_path: Path) -> Iterator[SqliteJournal]:
    """The requester's journal, open as a running `submit` has it."""
    opened = open_buyer_journal(tmp_path / "requester" / "journal")
    yield opened
    opened.close()


@pytest.fixture
def submit_is_up(tmp_path: Path) -> Iterator[None]:
    """A program follows the first two jobs."""
    with ProgramFiles(tmp_path / "requester").joined() as program:
        assert program.follow(1) and program.follow(2)
        yield


def refused(result: Ended, field: str, text: str) -> None:
    (line,) = result.err.strip().splitlines()
    assert line.startswith(f"error: {field}: ") and "(fix: " in line and text in line, line
    assert result.code == 2 and result.out == ""


def test_a_buyer_without_jobs_gets_a_message_and_no_files_are_created(job: Command, tmp_path: Path) -> None:
    assert job("list").out == "requester has submitted no job yet\n"
    assert job("list", "--json").out == ""
    refused(job("status", NAME), "job_id", "job list")
    refused(job("list", "--name", "a/b"), "name", "letters")
    assert list(tmp_path.iterdir()) == []


def test_all_jobs_are_listed_newest_first(job: Command, journal: SqliteJournal) -> None:
    for state in ("cancelled", "settled", "draft"):
        write(journal, STATES[state])
    rows = [json.loads(line) for line in job("list", "--json").out.splitlines()]
    assert [(row["job_id"], row["outcome"], row["detached"]) for row in rows] == [
        ("draft-3", None, True),
        (NAME, "completed", False),
        ("draft-1", "cancelled", False),
    ]
    assert [json.loads(line)["job_id"] for line in job("list", "--json", "--limit", "1").out.splitlines()] == [
        "draft-3"
    ]
    heading, *lines = job("list").out.splitlines()
    assert heading.split()[:4] == ["id", "kind", "state", "submitted"]
    assert len(lines) == 4 and NAME[:10] in lines[2] and "budget: too little" in lines[3]
    assert "stopped" in lines[0] and "submit it again" in lines[1]


@pytest.mark.slow
@pytest.mark.parametrize("command", ["status", "explain", "trace"])
@pytest.mark.parametrize("state", STATES)
def test_every_state_is_shown_while_submit_is_running(
    job: Command, journal: SqliteJournal, submit_is_up: None, command: str, state: str
) -> None:
    write(journal, STATES[state])
    name = "draft-1"
    text = job(command, name)
    facts = job(command, name, "--json").json
    assert text.code == 0 and text.out and not text.err
    assert "unknown" not in text.out
    assert (facts["job_id"] in (NAME, name) and facts["job_id"] in text.out) or command == "trace"
    if command == "explain":
        assert facts["why"] in text.out
        assert facts["waits_for"] or facts["advice"]


def test_a_job_is_found_by_its_prefix_and_ambiguity_is_refused(job: Command, journal: SqliteJournal) -> None:
    write(journal, SETTLED)
    assert job("status", NAME[:5], "--json").json["job_id"] == NAME
    other = (JOB[:-1] + bytes([JOB[-1] ^ 1]), JOB[:-1] + bytes([JOB[-1] ^ 2]))
    for one in other:
        write(journal, (PLACED, msgspec.structs.replace(NAMED, job=one)))
    result = job("status", NAME[:5])
    refused(result, "job_id", "matches 3 jobs")
    assert all(base58(one) in result.err for one in (JOB, *other))
    refused(job("explain", "0"), "job_id", "no job of this buyer")
    refused(job("explain", ""), "job_id", "no job of this buyer")


def test_status_shows_the_result_and_receipt_of_a_settled_job(
    job: Command, journal: SqliteJournal, tmp_path: Path
) -> None:
    number = write(journal, SETTLED)
    results = tmp_path / "requester" / "results"
    results.mkdir()
    (results / f"{NAME}.receipt.json").write_text("{}")
    lines = job("status", f"draft-{number}").out.splitlines()
    assert [line[:14].strip() for line in lines[:7]] == [
        "job id", "status", "result", "receipt", "completed in", "cost", "verified by",
    ]  # fmt: skip
    assert lines[0].endswith(NAME) and lines[1].endswith("completed") and lines[2][14:].startswith("ipfs://")
    assert lines[3].endswith(f"{NAME}.receipt.json")
    assert job("status", NAME, "--json").json["receipt"].endswith(".receipt.json")


def test_a_running_job_shows_its_maximum_cost(job: Command, journal: SqliteJournal, submit_is_up: None) -> None:
    write(journal, STATES["running"])
    out = job("status", NAME).out
    assert "at most 5.000000 CYX" in out and base58(WORKER) in out


def test_declines_are_counted_with_hints(job: Command, journal: SqliteJournal, submit_is_up: None) -> None:
    write(journal, QUEUED)
    assert job("explain", NAME, "--json").json["nodes"][0] == {
        "count": 2, "reason": "PRICE", "said": "from 0.03 CYX here", "advice": "raise --budget or --max-cost",
    }  # fmt: skip
    assert "2 nodes too expensive: from 0.03 CYX here" in job("explain", NAME).out


def test_a_detached_job_is_explained_while_the_chain_is_down(job: Command, journal: SqliteJournal) -> None:
    write(journal, STATES["running"])
    assert "status        unknown, " in job("status", NAME).out
    command_result = job("explain", NAME, *CHAIN_DOWN)
    assert command_result.code == 0 and "it is detached" in command_result.out
    assert "could not be reached" in command_result.out and "job result" in command_result.out
    refused(job("explain", NAME, "--rpc", "nonsense"), "rpc", "URL")


def test_the_phases_of_a_trace_sum_to_the_total_time(job: Command, journal: SqliteJournal) -> None:
    write(journal, SETTLED)
    facts = job("trace", NAME, "--json").json
    assert list(facts["parts_ms"]) == ["purse", "sale", "work", "judging", "payment"]
    assert sum(facts["parts_ms"].values()) == facts["stages_ms"]["completed"]
    assert [one["state"] for one in facts["transitions"]][-1] == "settled"
    assert all(one["cause"] for one in facts["transitions"])
    text = job("trace", NAME).out
    assert text.count("█") > len(facts["transitions"])
    assert "completed" in text and not any(word in text for word in ("carried", "settled", "accepted"))


def test_an_unsold_job_cannot_be_audited(job: Command, journal: SqliteJournal) -> None:
    write(journal, STATES["unsold"])
    refused(job("audit", NAME), "job_id", f"cyxnode job explain {NAME}")


def test_control_characters_from_peers_are_not_printed(
    job: Command, journal: SqliteJournal, submit_is_up: None
) -> None:
    nasty = "\x1b[2J[red]\x07"
    facts = (*QUEUED, Declined(node=b"9" * 32, reason="BUSY", hint=nasty), Reached("failed", nasty))
    write(journal, facts)
    for command in ("list", "status", "explain", "trace"):
        result = job(command, *((NAME,) if command != "list" else ()))
        assert "\x1b" not in result.out and "\x07" not in result.out
        assert "red" in result.out


@pytest.mark.parametrize("command", ["list", "status", "explain", "trace", "audit"])
def test_damaged_records_are_reported_without_hiding_the_rest(
    job: Command, journal: SqliteJournal, command: str
) -> None:
    number = write(journal, SETTLED)
    for place in (1, 5, 12):
        journal.put(RECORDS + number.to_bytes(8, "big") + place.to_bytes(4, "big"), b"\xff nonsense")
    result = job(command, *((NAME,) if command != "list" else ()))
    if command == "audit":
        assert (result.code == 2 and "(fix: " in result.err) or "error: " in result.err
    else:
        assert result.code == 0 and ("3 records" in result.out + result.err or command == "list")


def test_a_damaged_journal_is_named(job: Command, journal: SqliteJournal, tmp_path: Path) -> None:
    write(journal, SETTLED)
    journal.close()
    (tmp_path / "requester" / "journal" / DATABASE_FILE).write_text("nonsense\n")
    refused(job("explain", NAME), "data dir", str(tmp_path / "requester" / "journal"))


def test_all_jobs_of_a_process_that_is_up_are_running(job: Command, journal: SqliteJournal, submit_is_up: None) -> None:
    """A gateway has many at a time."""
    write(journal, STATES["running"])
    tell(begin_job_log(journal), 1, PLACED)
    for name in (NAME, "draft-2"):
        explanation = job("explain", name, *CHAIN_DOWN).out
        assert "it is detached" not in explanation and "`submit` process exited" not in explanation


def test_a_program_that_follows_other_jobs_is_not_the_submit_of_a_job(
    job: Command, journal: SqliteJournal, submit_is_up: None
) -> None:
    for _ in range(2):
        tell(begin_job_log(journal), 1, PLACED)
    write(journal, STATES["running"])
    assert "it is detached" in job("explain", NAME, *CHAIN_DOWN).out


def test_job_result_prints_the_paths_of_a_saved_result(job: Command, journal: SqliteJournal, tmp_path: Path) -> None:
    write(journal, SETTLED)
    folder = tmp_path / "requester" / "results"
    folder.mkdir()
    (folder / f"{NAME}.safetensors").write_bytes((2).to_bytes(8, "little") + b"{}")
    (folder / f"{NAME}.receipt.json").write_text("{}")
    command_result = job("result", NAME[:8], "--json")
    report = command_result.json
    assert report.pop("money")["cost_micro_cyx"] == report.pop("cost_micro_cyx") == 1_428_000
    assert report.pop("verification") == job("status", NAME, "--json").json["verification"]
    assert command_result.code == 0 and report == {
        "job_state": "ended",
        "outcome": "completed",
        "fix": "",
        "steps_done": None,
        "steps_ordered": None,
        "worse_than_start": None,
        "start_comparison": None,
        "job_id": NAME,
        "reason": "",
        "locked_micro_cyx": 0,
        "weights": str(folder / f"{NAME}.safetensors"),
        "outputs": "",
        "answers": "",
        "receipt": str(folder / f"{NAME}.receipt.json"),
    }
    assert str(folder) in job("result", NAME).out


def test_results_are_looked_for_where_submit_put_them(job: Command, journal: SqliteJournal, tmp_path: Path) -> None:
    placement = msgspec.structs.replace(PLACED, results=str(tmp_path / "elsewhere"))
    write(journal, tuple(placement if one is PLACED else one for one in SETTLED))
    (tmp_path / "elsewhere").mkdir()
    for suffix in ("answers.json", "receipt.json"):
        (tmp_path / "elsewhere" / f"{NAME}.{suffix}").write_text("{}")
    assert job("result", NAME, "--json").json["answers"].startswith(str(tmp_path / "elsewhere"))


@pytest.mark.parametrize(
    ("state", "text"),
    [
        ("unsold", "no bid"),
        ("failed", "workers left it"),
        ("cancelled", "too little"),
        ("draft", "before it was announced"),
    ],
)
def test_job_result_explains_why_there_is_no_result(
    job: Command, journal: SqliteJournal, state: str, text: str
) -> None:
    write(journal, STATES[state])
    command_result = job("result", "draft-1")
    assert command_result.code == 7 and text in command_result.out and "not available" in command_result.out
    assert job("result", "draft-1", "--json").json["weights"] == ""


def test_a_fine_tuning_whose_submit_died_is_stopped_in_job_result_too(job: Command, journal: SqliteJournal) -> None:
    write(journal, (msgspec.structs.replace(PLACED, adapter=AdapterPlan({"r": 8}).encode()),))
    assert job("result", "draft-1", "--json").json["job_state"] == "stopped"


def test_job_result_has_the_fix_that_job_status_has(job: Command, journal: SqliteJournal) -> None:
    write(journal, (*QUEUED, Reached.of("unsold", problem_facts(Problem.with_fix("no bid", "raise the budget")))))
    assert job("result", NAME, "--json").json["fix"] == job("status", NAME, "--json").json["fix"] == "raise the budget"


def test_cancelling_a_conversation_of_a_server_does_not_stop_the_server(
    job: Command, journal: SqliteJournal, submit_is_up: None
) -> None:
    write(journal, (msgspec.structs.replace(PLACED, kind="converse", process=0), *STATES["running"][1:]))
    refused(job("cancel", NAME), "job_id", "is a conversation of a gateway or studio")


def test_a_result_is_not_fetched_while_its_submit_is_at_work(
    job: Command, journal: SqliteJournal, submit_is_up: None
) -> None:
    write(journal, STATES["running"])
    command_result = job("result", NAME)
    assert command_result.code == 7 and "`submit` is still running" in command_result.out


def test_fetching_a_result_needs_a_bootstrap_address(job: Command, journal: SqliteJournal) -> None:
    write(journal, STATES["running"])
    journal.close()
    refused(job("result", NAME, *CHAIN_DOWN), "bootstrap", "cyxnode up --local")


def test_every_view_of_an_unverified_job_says_so(job: Command, journal: SqliteJournal, tmp_path: Path) -> None:
    paid = Reached("carried", "the claim was paid unverified: 64 of 64 units", unverified=True)
    write(journal, (*STATES["running"], paid, *SETTLED[-2:]))
    (folder := tmp_path / "requester" / "results").mkdir()
    (folder / f"{NAME}.safetensors").write_bytes((2).to_bytes(8, "little") + b"{}")
    (folder / f"{NAME}.receipt.json").write_text("{}")
    assert all("\nverification  not verified: " in job(command, NAME).out for command in ("status", "result"))
    assert "without a juror's approval" in job("explain", NAME).out
