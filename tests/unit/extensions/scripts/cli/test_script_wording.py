"""What a script's buyer and its node's owner are told, where the words for other jobs would be untrue."""

import json
from dataclasses import replace
from types import SimpleNamespace

import msgspec
import pytest
import trio

from cyxnode import Outcome, Result
from cyxnode.cli.job.look import print_explanation
from cyxnode.cli.job.text import audit_lines
from cyxnode.cli.provider import down as down_command
from cyxnode.client.network.display import MARKET
from cyxnode.client.record.states import JobState
from cyxnode.client.requester.estimate import estimate_of
from cyxnode.client.requester.explanation import explain
from cyxnode.client.requester.progress import JobProgress, stage_text
from cyxnode.client.requester.worker_reports import ask_workers
from cyxnode.extensions.scripts.buyer.output import ask_output, fetch_snapshot
from cyxnode.extensions.scripts.cli.view import script_lines
from cyxnode.extensions.scripts.sandbox.settings import SCRIPTS_FOLDER
from cyxnode.extensions.scripts.sandbox.storage import Storage
from cyxnode.node.status.worked import WorkedJobs
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.errors import PeerUnreachable, RemoteError
from cyxnode.protocol.evidence.receipt import open_receipt
from cyxnode.protocol.scripts import FileEntry, ScriptExit, ScriptResult
from cyxnode.scheduler.buyer.quote import Quote
from cyxnode.scheduler.buyer.request import Stage
from cyxnode.scheduler.contract.stage_facts import StageFacts
from support.market.script_world import open_script_group, sleeping_script


def test_a_pause_says_that_it_ends_a_script(command, home):
    (home / "node").mkdir(parents=True)
    assert "script" not in command("pause").out
    command("resume")
    Storage(home / "node" / SCRIPTS_FOLDER).create(bytes(32))
    for text in (command("pause").out, command("pause", "--help").out):
        assert "ends for good unless its buyer chose --restart" in " ".join(text.split())
        assert "--after-job" in text


def test_down_says_that_it_ends_a_script(command, home, monkeypatch):
    monkeypatch.setattr(down_command.NodeProcess, "find", lambda _: SimpleNamespace(pid=0))
    monkeypatch.setattr(down_command, "stop_node", lambda process, timeout_s: None)
    monkeypatch.setattr(down_command.UserService, "remove", lambda _: False)
    assert "a running script" not in command("down").out
    Storage(home / "node" / SCRIPTS_FOLDER).create(bytes(32))
    assert "a running script ends for good" in command("down").out


def test_the_help_says_that_hosts_replace_the_saved_ones(command):
    assert "replace those that `up` has saved" in " ".join(command("up", "--help").out.split())


@pytest.mark.slow
async def test_a_running_and_a_queued_script_and_their_dead_node(autojump_clock, capsys):
    async with open_script_group() as (group, peer):
        jobs = [await group.detach(sleeping_script(1_000)) for _ in range(len(peer.compute.slots) + 1)]
        running_job, queued_job = jobs[0], jobs[-1]
        await trio.sleep(100)
        assert WorkedJobs(peer.node)._new_row(running_job.contract).what == "buyer's script train.py"
        async with group.command() as (service, _):
            wire = service.party.wire
            reports = await ask_workers(service.presence, [job.log for job in jobs])
            report = reports[running_job.number]
            assert (report.state, report.progress) == (JobState.RUNNING, None)

            estimate = estimate_of(service, Quote.of(sleeping_script(1).with_terms(budget=0)))
            assert str(estimate).partition(";")[0] == "fits on pc0's CPU"

            explanation = explain(queued_job.log, 0, running=False, report=reports[queued_job.number])
            print_explanation(queued_job.log, explanation, 0, as_json=False)
            text = capsys.readouterr().out
            assert "state      queued" in text and "depends on time" in text
            with pytest.raises(RemoteError, match=r"has not started, so it has no files.*cyxnode queue"):
                await fetch_snapshot(service.purchases.records.data, peer.node_id, queued_job.id)

            group.world.kill(peer)
            with pytest.raises(PeerUnreachable, match=r"no answer from pc0.*--restart.*\(fix: "):
                await ask_output(wire, peer.node_id, running_job.id, 0)


@pytest.mark.slow
async def test_waiting_for_a_running_script_is_not_called_connecting(autojump_clock):
    progress = JobProgress(job="JOB", counts_seconds=True)
    assert "connecting" not in progress.status(0)
    async with open_script_group() as (group, _):
        job = await group.detach(sleeping_script(1_000))
        await trio.sleep(100)
        async with group.command() as (_, run):
            group.events.clear()
            with trio.move_on_after(60):
                await run.resume(job.log)
    lines = [line for event in group.events for line in progress.update(event, 0)]
    assert lines == [("running", "`cyxnode job logs JOB --follow` shows the script's output")]
    assert progress.status(0) == "the script is running"


@pytest.mark.slow
@pytest.mark.parametrize("restart", [True, False])
async def test_after_a_crash_only_a_script_that_will_continue_is_paused(autojump_clock, restart):
    async with open_script_group() as (group, peer), trio.open_nursery() as nursery:
        job = await group.detach(sleeping_script(1_000, restart=restart))
        await trio.sleep(20)
        group.world.kill(peer)
        await trio.sleep(5)
        nursery.start_soon(group.world.start, peer)
        states = set()
        for _ in range(2_000):
            await trio.sleep(0.01)
            if peer.node is not None and (entry := peer.node.listing.entry_of(job.id)) is not None:
                states.add(entry.state)
        assert states and ("paused" in states) == restart


@pytest.mark.slow
async def test_an_audit_calls_the_bid_a_limit_and_a_receipt_names_no_precision(autojump_clock, command, tmp_path):
    async with open_script_group() as (group, _), group.command() as (service, run):
        result = await run.run(await service.priced(sleeping_script(3)))
    text = "\n".join(audit_lines(open_receipt(result.receipt).award))
    assert "for the time limit of 43200 seconds" in text and "\npaid " not in text
    (tmp_path / "receipt.json").write_text(json.dumps(result.receipt))
    text = command("receipt", "verify", str(tmp_path / "receipt.json")).out
    assert "the receipt is valid" in text and "precision" not in text


@pytest.mark.parametrize(
    ("words", "description"),
    [
        ("python -m pkg.train --key hidden", "command python -m pkg.train"),
        ("bash ./run.sh hidden", "command bash ./run.sh"),
        ("bash -c hidden", "command bash"),
        ("notify -m hidden", "command notify"),
    ],
)
def test_a_command_is_listed_by_what_it_runs_and_without_arguments(words, description):
    request = sleeping_script(1)
    order = msgspec.structs.replace(request.order, runs="command", command=tuple(words.split()))
    assert replace(request, order=order).what == description


def test_a_paid_script_is_not_called_done_since_it_may_have_failed():
    class WithoutPrices(type(MARKET)):
        shows_prices = False

    stage = Stage("carried", 0, "", unverified=True, facts=StageFacts(done_units=3, total_units=60))
    assert [stage_text(stage, WithoutPrices(), unit)[0] for unit in ("seconds", "steps")] == ["ran", "computed"]


@pytest.mark.parametrize(
    ("code", "log", "hint"),
    [
        (
            1,
            b"=" * 10_000 + b"\x1b[31mModuleNotFoundError\x1b[0m: No module named 'cv2'\n",
            "rerun job --with opencv-python-headless",
        ),
        (1, b"ModuleNotFoundError: No module named 'apex'\n", "same name: cyxnode job rerun job --with apex"),
        (1, b"ModuleNotFoundError: No module named 'timm.layers'\n", "another version of timm"),
        (1, b"`np.asfarray` was removed in the NumPy 2.0 release.\n", "numpy<2"),
        (1, b"more about types accepted by default with weights_only https://pytorch.org\n", "WEIGHTS_ONLY_LOAD=1"),
        (1, b"ModuleNotFoundError: No module named 'tf'\nTypeError: Descriptors cannot be created directly", "=python"),
        (1, b"ModuleNotFoundError: Neither `tensorboard` nor `tensorboardX` is available.\n", "--with tensorboard"),
        (1, b"ValueError: numpy.dtype size changed, may indicate binary incompatibility\n", "numpy<2"),
        (1, b'Traceback (most\n  File "/job/a/b.py"\nrelative import with no known parent', "-- python -m a.b"),
        (1, b"ImportError: Please install tensorboard to use it\n", "--with tensorboard"),
        (1, b"ImportError: \nT5Tokenizer requires the SentencePiece library\n", "--with sentencepiece"),
        (1, b"ImportError: It requires you to run `pip install -U scikit-learn`\n", "--with scikit-learn"),
        (1, b"ImportError: Please install apex with `pip install 'apex[all]'`.\n", "--with 'apex[all]'"),
        (1, b"ModuleNotFoundError: No module named 'timm'\n" + b"torchrun's report\n" * 300, "--with timm"),
        (1, b"You could install tensorboard.\nImportError: cannot import name 'x'\n", ""),
        (0, b"ModuleNotFoundError: No module named 'apex'\n", ""),
        (1, b"ValueError\n", ""),
        (1, b"TypeError: ReduceLROnPlateau.__init__() got an unexpected keyword argument 'verbose'\n", "torch<2.7"),
    ],
    ids=[
        "module",
        "unknown",
        "submodule",
        "gone",
        "checkpoint",
        "protobuf",
        "optional",
        "numpy",
        "relative",
        "please",
        "requires",
        "pip",
        "unknown advice",
        "torchrun",
        "no advice",
        "success",
        "other",
        "scheduler",
    ],
)
@pytest.mark.parametrize("is_empty", [True, False])
def test_the_summary_tells_an_empty_folder_and_how_to_mend_an_import(tmp_path, code, log, hint, is_empty):
    entries = () if is_empty else (FileEntry(path="model.pt", size=0, cid=cid_of(b"")),)
    script_exit = ScriptExit(cause="exited", code=code)
    script_result = ScriptResult(exit=script_exit, files=entries, log=cid_of(log), log_bytes=len(log), seconds=1)
    (tmp_path / "manifest").write_bytes(codec.encode(script_result))
    (tmp_path / "log").write_bytes(log)
    files = {kind: str(tmp_path / kind) for kind in ("folder", "log", "manifest")}
    outcome = Outcome.FAILED if code else Outcome.COMPLETED
    result = Result("job", outcome, "", 0, None, (), None, files=files, exit_code=code)
    rows = {line[:13].strip(): line[14:] for line in script_lines(result, MARKET)}
    assert (rows["folder"], "files" in rows) == (files["folder"], is_empty)
    assert hint in rows["hint"] if hint else "hint" not in rows


@pytest.mark.parametrize(
    ("cause", "code", "is_explained"),
    [("timeout", 0, True), ("stopped", 0, True), ("timeout", 143, False), ("exited", 0, False)],
)
def test_the_summary_explains_a_clean_exit_after_a_stop(tmp_path, cause, code, is_explained):
    script_result = ScriptResult(
        exit=ScriptExit(cause=cause, code=code), files=(), log=cid_of(b""), log_bytes=0, seconds=1
    )
    (tmp_path / "manifest").write_bytes(codec.encode(script_result))
    files = {"manifest": str(tmp_path / "manifest")}
    result = Result("job", Outcome.FAILED, "", 0, None, (), None, files=files, exit_code=code)
    assert any("SIGTERM" in line for line in script_lines(result, MARKET)) == is_explained
