"""`job metrics`, `job result` and `job cancel` take several jobs, and a sweep's name stands for all of its runs."""

import csv
import json
from contextlib import closing

import pytest
from msgspec.structs import replace

from cyxnode.client.record.entries import RunLink, RunSettings
from cyxnode.client.record.store import RunRecord
from cyxnode.ledger.identity_journal import open_buyer_journal
from cyxnode.protocol.errors import ChainUnreachable
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.log.stops import read_stop
from support.harness.command_line import refused
from support.market.chronicles import NAMED, PLACED, STATES, write


@pytest.fixture
def add_run(home):
    """Return a function that stores a run of the sweep `lr`, and returns its job's number."""
    identity = home / "requester"

    def add(number, state, losses=()):
        name = f"lr-{number}"
        with closing(open_buyer_journal(identity / "journal")) as journal:
            record = RunRecord.create(identity, name=name, sweep="lr")
            spec = {"model": "me/tiny", "data": "chats.jsonl", "learning_rate": number / 10, "run_name": name}
            record.set_settings(RunSettings(kind="finetune", spec=spec))
            record.add_losses(dict(enumerate(losses, 1)))
            record.add_validation(len(losses), {"loss": losses[-1] + 1} if losses else {})
            placed = replace(PLACED, name=name, run=RunLink(record.id, 64).encode())
            return state and write(journal, (placed, replace(NAMED, job=bytes([number]) * 32), *STATES[state][2:]))

    return add


@pytest.fixture
def sessions(monkeypatch):
    """Lists the attempts to open a session, all of which fail."""
    attempts = []

    def open_session(account, observe=None):
        attempts.append(account)
        raise ChainUnreachable("the chain does not answer")

    monkeypatch.setattr("cyxnode.client.requester.session.open_session", open_session)
    return attempts


def test_metrics_compares_settings_last_values_and_curves(command, add_run):
    add_run(1, "unsold", [3.0, 2.0])
    add_run(2, "unsold", [3.0, 1.5, 0.5])
    ended = command("job", "metrics", "lr-1", "lr-2")
    assert [line.split() for line in ended.out.splitlines()[:5]] == [
        ["run", "lr-1", "lr-2"],
        ["learning_rate", "0.1", "0.2"],
        ["steps", "2", "3"],
        ["last", "loss", "2", "0.5"],
        ["last", "validation_loss", "3", "1.5"],
    ]
    assert ["3", "-", "0.5"] in [line.split() for line in ended.out.splitlines()]
    assert command("job", "metrics", "lr", "lr-1") == ended and ended.code == 0
    single_outputs = [command("job", "metrics", name, "--json").out for name in ("lr-1", "lr-2")]
    assert command("job", "metrics", "lr", "--json").out == "".join(single_outputs)
    rows = list(csv.DictReader(command("job", "metrics", "lr", "--csv").out.splitlines()))
    assert [(row["lr-1/loss"], row["lr-2/loss"]) for row in rows] == [("3.0", "3.0"), ("2.0", "1.5"), ("", "0.5")]


@pytest.mark.parametrize("subcommand", ["metrics", "result", "cancel"])
def test_a_wrong_name_stops_the_command_before_anything_is_done(command, home, add_run, sessions, subcommand):
    number = add_run(1, "queued")
    refused(command("job", subcommand, "lr-1", "typo"), "job_id", "typo")
    with closing(open_buyer_journal(home / "requester" / "journal")) as journal:
        assert read_stop(journal, number) is None and not sessions


def test_results_share_one_session_whose_failure_hides_no_stored_job(command, add_run, sessions):
    for number, state in enumerate(("queued", "queued", "unsold"), 1):
        add_run(number, state)
    ended = command("job", "result", "lr-1", "lr-2", "lr-3", "--json")
    assert (ended.code, len(sessions)) == (ChainUnreachable.exit_code, 1)
    assert ended.out == command("job", "result", "lr-3", "--json").out
    assert all(f"error: {name}: the chain does not answer" in ended.err for name in ("lr-1", "lr-2"))


@pytest.mark.parametrize("subcommand", ["result", "watch"])
def test_the_table_of_a_sweep_needs_no_network_and_names_a_run_without_a_job(command, add_run, sessions, subcommand):
    add_run(1, "unsold")
    add_run(2, None)
    ended = command("job", subcommand, "lr")
    assert (ended.code, sessions) == (7, [])
    assert "lr-1 unsold: no bid" in ended.out and "(fix: cyxnode job rerun lr-2)" in ended.out
    table = json.loads(command("job", subcommand, "lr", "--json").out)
    assert (table["sweep"], table["best"], table["runs"][0]["job_id"]) == ("lr", None, base58(bytes([1]) * 32))


def test_a_run_without_a_job_can_be_repeated(command, add_run):
    add_run(1, None)
    assert 'repeating lr-1 with run_name "lr-1-v2"' in command("job", "rerun", "lr-1", "--dry-run").err


def test_cancel_stores_every_cancellation_although_one_job_has_ended(command, home, add_run, sessions, monkeypatch):
    monkeypatch.setattr("cyxnode.cli.job.cancel._deliver", lambda *_: False)
    numbers = [add_run(number, state) for number, state in enumerate(("unsold", "queued", "queued"), 1)]
    ended = command("job", "cancel", "lr-1", "lr-2", "lr-3")
    assert ended.code == 2 and "error: lr-1: job_id: has ended: unsold" in ended.err
    with closing(open_buyer_journal(home / "requester" / "journal")) as journal:
        assert [read_stop(journal, number) is not None for number in numbers] == [False, True, True]
    assert "lr-1" not in command("job", "cancel", "lr").err


def test_a_sweep_that_has_ended_cannot_be_cancelled(command, add_run):
    add_run(1, "unsold")
    refused(command("job", "cancel", "lr"), "job_id", "no run that is still open")
