"""Every `job` command finds its job by the prefix of its id or by the name of its run."""

from contextlib import closing
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from cyxnode.cli.job.job import job
from cyxnode.client.record.entries import RunLink, RunSettings
from cyxnode.client.record.store import RunRecord
from cyxnode.client.requester.job_index import JobIndex
from cyxnode.ledger.identity_journal import open_buyer_journal
from cyxnode.ledger.journal import MemoryJournal
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.log.phases import Outcome
from cyxnode.scheduler.contract.events import Reached
from support.market.chronicles import JOB, NAMED, PLACED, STATES, write

ID = base58(JOB)
SUBCOMMANDS = sorted(job.commands.keys() - {"list", "adapter"})  # These two take no job.


def write_run(journal, name, job_id, link=""):
    write(journal, (replace(PLACED, name=name, run=link), replace(NAMED, job=job_id), *STATES["unsold"][2:]))


@pytest.mark.parametrize("subcommand", SUBCOMMANDS)
def test_a_prefix_and_a_name_do_what_the_id_does(command, home, monkeypatch, subcommand):
    monkeypatch.setattr("cyxnode.cli.job.look.now_unix_ms", lambda: 0)
    with closing(open_buyer_journal(home / "requester" / "journal")) as journal:
        write_run(journal, "Zoë's run", JOB)
        write_run(journal, "sweep", b"a" * 32)
        write_run(journal, "sweep", b"b" * 32)

    def run(text):
        return command("job", subcommand, text, *(["--output", str(home / "out")] * (subcommand == "checkpoint")))

    assert run(ID) == run(ID[:4]) == run("Zoë's run")
    assert "no job of this buyer" not in run(ID).err
    assert "no job of this buyer has the name or id prefix 'swee'" in run("swee").err
    ambiguous = run("sweep")
    assert ambiguous.code == 2
    assert all(part in ambiguous.err for part in ("matches 2 jobs", base58(b"a" * 32)[:10], base58(b"b" * 32)[:10]))


def test_a_name_never_silently_hides_an_id(tmp_path):
    journal = MemoryJournal()
    write_run(journal, "", JOB)
    write_run(journal, ID, b"a" * 32)
    write_run(journal, ID[:2], b"b" * 32)
    job_index = JobIndex(tmp_path, journal)
    assert job_index.find(ID).job == JOB
    with pytest.raises(LocalError, match="matches 2 jobs"):
        job_index.find(ID[:2])


def test_a_cancelled_draft_does_not_make_a_name_ambiguous(tmp_path):
    journal = MemoryJournal()
    cancellation = Reached("cancelled", outcome=Outcome.CANCELLED)
    write_run(journal, "night", JOB)
    write(journal, (replace(PLACED, name="night", is_draft=True), cancellation))
    write(journal, (replace(PLACED, name="day", is_draft=True), cancellation))
    job_index = JobIndex(tmp_path, journal)
    assert job_index.find("night").job == JOB
    assert job_index.find("day").outcome == "cancelled"


def test_cancelling_a_reused_name_means_its_only_open_job(tmp_path):
    journal = MemoryJournal()
    write_run(journal, "night", b"a" * 32)
    write(journal, (replace(PLACED, name="night"), NAMED))
    job_index = JobIndex(tmp_path, journal)
    assert job_index.find_to_cancel("night").job == JOB
    write(journal, (replace(PLACED, name="night"), replace(NAMED, job=b"b" * 32)))
    with pytest.raises(LocalError, match="matches 3 jobs"):
        job_index.find_to_cancel("night")


@pytest.mark.parametrize(
    ("arguments", "name"),
    [("tiny", "tiny-v3"), ("tiny-v2", "tiny-v3"), ("tiny --run-name mine", "mine"), ("tiny --model me/large", None)],
)
def test_a_rerun_gets_a_name_of_its_own(command, home, monkeypatch, arguments, name):
    with closing(open_buyer_journal(home / "requester" / "journal")) as journal:
        write_run(journal, "tiny", JOB)
        write_run(journal, "tiny-v2", b"a" * 32)
    settings = RunSettings(kind="finetune", spec={"model": "me/tiny", "data": "chats.jsonl"})
    specs = []
    monkeypatch.setattr(JobIndex, "record", lambda *_: SimpleNamespace(settings=lambda: settings))
    monkeypatch.setattr("cyxnode.cli.job.rerun.submit_finetuning", lambda spec, *_: specs.append(spec))
    output = command("job", "rerun", *arguments.split())
    assert [spec.given().get("run_name") for spec in specs] == [name], output.err


@pytest.mark.parametrize("subcommand", SUBCOMMANDS)
def test_the_name_of_a_multi_node_run_works_where_the_whole_run_is_meant(command, home, monkeypatch, subcommand):
    monkeypatch.setattr("cyxnode.cli.job.look.now_unix_ms", lambda: 0)
    with closing(open_buyer_journal(home / "requester" / "journal")) as journal:
        write_run(journal, "team", b"a" * 32, RunLink("a" * 16, 1, node=0, round_index=0).encode())
        write_run(journal, "team", JOB, RunLink("a" * 16, 1, node=1, round_index=0).encode())
        write_run(journal, "sweep", b"b" * 32, RunLink("b" * 16, 1, round_index=0).encode())
        write_run(journal, "sweep", b"c" * 32, RunLink("c" * 16, 1, round_index=0).encode())

    def run(text):
        return command("job", subcommand, text, *(["--output", str(home / "out")] * (subcommand == "checkpoint")))

    if subcommand == "status":
        assert f"job id        {ID}" in run("team").out
        assert "the weights and metrics are those of one job" in run("team").err
        assert "the state, cost, weights and metrics are those of one job" in run(ID).err
    elif subcommand in ("delete", "metrics", "rerun"):
        assert run("team") == run(ID)
    else:
        assert "matches 2 jobs of one run" in run("team").err
    assert "matches 2 jobs (fix" in run("sweep").err


def test_the_result_of_one_share_names_the_model_of_the_whole_run(command, home):
    """A share's weights load like the run's model, so nothing else would tell the user that they are the wrong ones."""
    with closing(RunRecord.create(home / "requester")) as record:
        model = home / "last.combined.safetensors"
        model.touch()
        record.finish({"weights": str(model)})
    with closing(open_buyer_journal(home / "requester" / "journal")) as journal:
        for node, job_id in enumerate((b"a" * 32, JOB)):
            write_run(journal, "team", job_id, RunLink(record.id, 1, node=node, round_index=0).encode())
    assert f"the run's model is {model}" in command("job", "result", "team").err
    assert f"one node's share of a run, whose model is {model}" in command("job", "result", ID).err

    for path in record.folder.iterdir():
        path.write_bytes(b"damaged" * 1_000)
    result = command("job", "result", ID)
    assert ID in result.out and "one node's share" in result.err
