"""`job list`, `job status` and `job logs` for scripts that have ended."""

import json
import subprocess
from contextlib import closing

import pytest
from msgspec.structs import replace

from cyxnode.client.requester.job_index import open_job_index
from cyxnode.client.requester.script_results import StoredScript
from cyxnode.extensions.scripts.buyer.script_command import shell_word
from cyxnode.ledger.identity_journal import open_buyer_journal
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.scripts import ScriptExit, ScriptResult
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.log.commands import StoredCommand, write_command
from support.market.chronicles import NAMED, PLACED, STATES, write
from support.market.script_world import sleeping_script

COMMIT = "0123456789abcdef0123456789abcdef01234567"


@pytest.fixture
def add_script(home):
    """Return a function that adds an ended script named "sweep" to the journal, and returns its id."""
    job_ids = []

    def add(*words, variables=(), log=b"", script_exit=None):
        job = bytes([97 + len(job_ids)]) * 32
        job_ids.append(base58(job))
        placed = replace(PLACED, kind="script", what="script train.py", name="sweep")
        with closing(open_buyer_journal(home / "requester" / "journal")) as journal:
            write(journal, (placed, replace(NAMED, job=job), *STATES["unsold"][2:]))
            if words:
                order = replace(sleeping_script(1).order, command=words, variables=variables)
                write_command(journal, len(job_ids), StoredCommand(order.command, order.variables))
        with open_job_index(home, "requester") as job_index:
            job_log = job_index.find(job_ids[-1])
            script = StoredScript(job_log, job_index.results_folder(job_log))
        script.log.parent.mkdir(parents=True, exist_ok=True)
        script.log.write_bytes(log)
        if script_exit is not None:
            result = ScriptResult(
                exit=script_exit, files=(), log=cid_of(log), log_bytes=len(log), seconds=1, left_out=()
            )
            script.path("manifest").write_bytes(codec.encode(result))
        return job_ids[-1]

    return add


def test_the_views_show_the_command_line_and_the_commit(command, add_script):
    variables = (("CYXNODE_COMMIT", f"{COMMIT}-dirty"), ("MODE", "a b"))
    job_id = add_script("train.py", "--lr", "0.00317", "two words", variables=variables)
    add_script("train.py", "--lr", "0.5")
    rows = {line[:13].strip(): line[14:] for line in command("job", "status", job_id).out.splitlines()}
    line = "train.py --lr 0.00317 'two words'"
    assert (rows["command"], rows["variables"], rows["commit"]) == (line, "MODE='a b'", f"{COMMIT}-dirty")
    listing = command("job", "list").out
    assert f"sweep: MODE='a b' {line}  # 01234567-dirty" in listing and "sweep: train.py --lr 0.5," in listing
    newer, older = map(json.loads, command("job", "list", "--json").out.splitlines())
    assert newer["commit"] is None
    for fields in (older, json.loads(command("job", "status", job_id, "--json").out)):
        assert fields["command"] == ["train.py", "--lr", "0.00317", "two words"]
        assert (fields["command_line"], fields["variables"]) == (line, {"MODE": "a b"})
        assert (fields["commit"], fields["what"]) == (f"{COMMIT}-dirty", "script train.py")


def test_the_status_says_how_to_continue_or_to_mend_a_script(command, add_script):
    job_id = add_script(script_exit=ScriptExit(cause="timeout", code=143))
    assert f"cyxnode job rerun {job_id} --continue" in command("job", "status", job_id).out
    job_id = add_script(log=b"ImportError: please install tensorboard", script_exit=ScriptExit(cause="exited", code=1))
    text = command("job", "status", job_id).out
    assert f"cyxnode job rerun {job_id} --with tensorboard" in text and "--continue" not in text


def test_a_script_without_a_stored_command_is_listed_by_its_title(command, add_script):
    job_id = add_script()
    assert "sweep: script train.py" in command("job", "list").out
    assert json.loads(command("job", "status", job_id, "--json").out)["command"] is None


def test_only_the_list_shortens_a_command(command, add_script):
    job_id = add_script("train.py", "x" * 1_000, "last")
    assert "last" not in command("job", "list").out and "x last" in command("job", "status", job_id).out


@pytest.mark.parametrize("word", ["", "a b", "it's", "$HOME `id`", "a\nb\t'\\", "\x1b[2J1", "é\u202eb"])
def test_a_shown_word_is_harmless_and_a_shell_reads_it_back(word):
    assert shell_word(word).isprintable()
    assert subprocess.check_output(["bash", "-c", f"printf %s {shell_word(word)}"]).decode() == word


def test_a_shared_name_means_the_newest_log_and_says_so(command, add_script):
    older_id = add_script(log=b"older\n")
    assert command("job", "logs", "sweep")[1:] == ("older\n", "")
    newer_id = add_script(log=b"newer\n")
    ended = command("job", "logs", "sweep")
    assert (ended.code, ended.out) == (0, "newer\n")
    assert "2 jobs are named sweep" in ended.err and newer_id[:8] in ended.err
    assert command("job", "logs", older_id)[1:] == ("older\n", "")


@pytest.mark.parametrize(
    ("log", "count", "expected"),
    [
        (b"a\nb\nc\n", 2, "b\nc\n"),
        (b"a\nb\nc", 1, "c"),
        (b"a\r\nb\r\n", 5, "a\nb\n"),
        (b"a\nb\n", 0, ""),
        (b"a\nb\n" + b"".join(b"\rbar %5d" % step for step in range(20_000)) + b"\n", 2, "b\nbar 19999\n"),
        (b"a\nouter 1\n\rinner\x1b[A\router 2\n\n", 2, "outer 2\ninner\n"),
        (b"".join(b"\xc3\xa9 %d\n" % step for step in range(50_000)), 2, "é 49998\né 49999\n"),
        (b"a\n\x1b]0;title\x07b\x1b[2J\n", 1, "b\n"),
    ],
    ids=["lines", "open line", "fewer lines", "none", "bar", "nested bars", "long", "control codes"],
)
def test_the_tail_has_the_last_lines_that_a_terminal_shows(command, add_script, log, count, expected):
    assert command("job", "logs", add_script(log=log), "--tail", str(count)) == (0, expected, "")
