"""`job list` says what has failed and why, which settings differ, and which run is best. It can be filtered."""

import json
from contextlib import closing

import pytest
from msgspec.structs import replace

from cyxnode.client.record.entries import RunLink, RunSettings
from cyxnode.client.record.store import RunRecord
from cyxnode.client.requester.job_index import JobIndex
from cyxnode.client.runs.sweep_table import sweep_of
from cyxnode.ledger.identity_journal import open_buyer_journal
from cyxnode.protocol.loss_curve import LOSS_MAX
from cyxnode.scheduler.buyer.log.job_log import last_number
from cyxnode.scheduler.contract.events import Worked
from cyxnode.scheduler.contract.training_metrics import TrainingMetrics
from support.market.chronicles import NAMED, PLACED, STATES, write


@pytest.fixture
def add(home):
    def add(name, state="settled", *, loss=None, initial_loss=None, rows="rows", sweep="", kind="train", **spec):
        link = ""
        if kind == "train":
            run = RunRecord.create(home / "requester", sweep=sweep)
            spec = {"model": "tiny", "run_name": name, "output": f"out/{name}", "rank": 8} | spec
            run.set_settings(RunSettings(kind="finetune", spec=spec, captured={"validation data": rows}))
            link = RunLink(run.id, 64).encode()
        with closing(open_buyer_journal(home / "requester" / "journal")) as journal:
            job = bytes([100 + last_number(journal)]) * 32
            events = [replace(event, job=job) if event == NAMED else event for event in STATES[state][1:]]
            if loss is not None:
                metrics = TrainingMetrics(batch_micro={"loss": 1}, validation_micro={"loss": round(loss * 1e6)})
                if initial_loss is not None:
                    metrics = replace(
                        metrics,
                        initial_validation_micro=round(initial_loss * 1e6),
                        paid_validation_micro=round(loss * 1e6),
                    )
                events.append(Worked(progress_ppm=1, epoch=0, loss_micro=1, metrics=metrics))
            write(journal, (replace(PLACED, name=name, run=link, kind=kind), *events))

    return add


def listed(command, *options):
    return {job["name"]: job for job in map(json.loads, command("job", "list", "--json", *options).out.splitlines())}


def test_the_list_names_the_failed_run_the_differences_and_the_best(command, add):
    add("slow", loss=0.9, learning_rate=1e-4)
    add("good", loss=0.5, learning_rate=3e-4)
    add("wild", "failed", loss=0.1, learning_rate=1.0)
    add("other", loss=0.2, rows="other rows", model="large", learning_rate=5e-5)
    _, other, wild, good, slow = command("job", "list").out.splitlines()
    assert "failed" in wild and "learning_rate=1.0 (8 workers left it" in wild
    assert "0.5 best" in good and good.endswith("learning_rate=0.0003")
    assert "best" not in other + wild + slow and "=" not in other
    jobs = listed(command)
    assert (jobs["good"]["is_best"], jobs["good"]["differing_settings"]) == (True, {"learning_rate": 3e-4})


def test_a_rerun_competes_with_its_sweep_and_a_filter_hides_no_difference(command, add):
    add("rates-1", loss=0.9, sweep="rates", learning_rate=1e-4)
    add("rates-2", loss=0.5, sweep="rates", rows="the same rows in other batches", learning_rate=3e-4)
    add("rates-3", "failed", loss=0.1, sweep="rates", learning_rate=1.0)
    add("again", loss=0.7, learning_rate=2e-4)
    add("once more", loss=0.8, learning_rate=4e-4)
    assert [name for name, job in listed(command).items() if job["is_best"]] == ["rates-2"]
    _, failed = command("job", "list", "--state", "failed").out.splitlines()
    assert "learning_rate=1.0" in failed and " 0.1 " not in failed


def test_a_run_that_got_worse_says_so_in_the_list_and_in_its_sweep_s_table(home, command, add):
    add("rates-1", loss=0.5, initial_loss=1.6, sweep="rates", learning_rate=1e-4)
    add("rates-2", loss=34.0, initial_loss=1.6, sweep="rates", learning_rate=10.0)
    _, ruined, good = command("job", "list").out.splitlines()
    assert ruined.endswith("(worse than the start)") and "worse" not in good
    with closing(open_buyer_journal(home / "requester" / "journal")) as journal:
        job_index = JobIndex(home / "requester", journal)
        sweep = sweep_of(job_index.folder, list(map(job_index.summary, job_index.sweep("rates"))), {})
    assert [run.reason.partition(":")[0] for run in sweep.runs] == ["", "the result is worse than the start"]


def test_a_run_without_a_finite_loss_is_never_the_best(command, add):
    add("wild", loss=LOSS_MAX, learning_rate=1.0)
    add("wilder", loss=LOSS_MAX, learning_rate=2.0)
    assert [job["is_best"] for job in listed(command).values()] == [False, False]


@pytest.mark.parametrize(
    ("options", "names"),
    [
        (["--state", "failed"], ["old"]),
        (["--state", "failed", "--state", "unsold"], ["shell", "old"]),
        (["--state", "completed", "--limit", "1"], ["rates-2"]),
        (["--state", "stopped"], ["left"]),
        (["--kind", "script"], ["shell"]),
        (["--sweep", "rates"], ["rates-2", "rates-1"]),
        (["--sweep", "%"], []),
    ],
)
def test_the_list_is_filtered(command, add, options, names):
    add("old", "failed")
    add("rates-1", sweep="rates")
    add("rates-2", sweep="rates")
    add("shell", "unsold", kind="script")
    add("left", "draft")
    add("chat", kind="converse")
    assert list(listed(command, *options)) == names


def test_status_takes_several_jobs_and_a_sweep(command, add):
    add("alone")
    add("rates-1", sweep="rates")
    add("rates-2", "failed", sweep="rates")
    jobs = map(json.loads, command("job", "status", "rates", "alone", "--json").out.splitlines())
    assert [(job["name"], job["outcome"]) for job in jobs] == [
        ("rates-1", "completed"),
        ("rates-2", "failed"),
        ("alone", "completed"),
    ]
    refusal = command("job", "status", "alone", "missing")
    assert (refusal.code, refusal.out) == (2, "")


def test_deleting_a_sweep_frees_its_names_and_keeps_its_cost_and_other_runs(command, add, home):
    add("kept")
    add("rates-1", sweep="rates")
    add("rates-2", "failed", sweep="rates")
    add("open", "running")
    before = listed(command)
    results = home / "requester" / "results"
    results.mkdir()
    for name in ("kept", "rates-1"):
        for suffix in ("safetensors", "receipt.json"):
            (results / f"{before[name]['job_id']}.{suffix}").touch()
    assert "add --yes" in command("job", "delete", "rates").err
    assert "open has not ended" in command("job", "delete", "rates", "open", "--yes").err
    assert len(list(results.iterdir())) == 4

    assert command("job", "delete", "rates", "--yes").out == "deleted rates-1\ndeleted rates-2\n"
    assert sorted(path.name.partition(".")[2] for path in results.iterdir()) == ["receipt.json"] * 2 + ["safetensors"]
    runs = {path.name for path in (home / "requester" / "runs").iterdir()}
    assert runs == {before["kept"]["record_id"], before["open"]["record_id"]}
    assert command("job", "status", "rates").code == command("job", "status", "rates-1").code == 2
    deleted = json.loads(command("job", "status", before["rates-1"]["job_id"], "--json").out)
    assert (deleted["is_deleted"], deleted["cost_micro_cyx"]) == (True, before["rates-1"]["cost_micro_cyx"])
