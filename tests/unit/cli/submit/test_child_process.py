"""A capture in a forked child gives its result to the command, and otherwise ends as the command itself would."""

import os
import signal
import subprocess
import sys

import pytest

from cyxnode.common.platforms import is_linux
from support.harness.patience import HANG_S

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not is_linux(), reason="only Linux forks")]
PROGRAM = """
import atexit, os, signal, sys
import click
from cyxnode.cli import main
from cyxnode.cli.submit.child_process import start_in_child
from cyxnode.protocol.errors import LocalError

def compute(argument):
    exec(sys.argv[1], globals())
    return os.getpid(), memoryview(argument * 2_000_000)

@click.command()
@click.argument("code", nargs=2)
def command(code):
    if os.environ.get("IGNORES_SIGCHLD"):
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    call = start_in_child(lambda: sys.modules.update(torch=None), compute)  # Without torch, `main` collects nothing.
    names = {"meanwhile": lambda: None}
    exec(sys.argv[2], globals(), names)
    pid, blob = call(b"x", meanwhile=names["meanwhile"])
    print("child" if pid != os.getpid() else "command", blob == b"x" * 2_000_000)

main.cli = command
main.main()
"""
WAITS = "atexit.register(print, 'cleaned up'); print('waiting', flush=True); sys.stdin.read()"


def start(tmp_path, in_child, in_command=""):
    return subprocess.Popen(
        [sys.executable, "-c", PROGRAM, in_child, in_command],
        cwd=tmp_path,
        env=os.environ | {"TMPDIR": str(tmp_path)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    )


def run(tmp_path, in_child, in_command=""):
    with start(tmp_path, in_child, in_command) as process:
        output, errors = process.communicate(timeout=HANG_S)
    return process.returncode, output, errors


def test_the_result_arrives_and_the_child_flushes_its_files(tmp_path):
    assert run(tmp_path, "file = open('log', 'w'); file.write('kept')") == (0, "child True\n", "")
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {"log": "kept"}


def test_what_the_child_prints_comes_before_the_commands_result(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    with start(
        tmp_path, "print('job file'); atexit.register(sys.stdin.read)", "sys.stdout.reconfigure(line_buffering=True)"
    ) as process:
        assert process.stdout.readline() == "job file\n"


def test_a_command_that_cannot_wait_for_children_does_not_fork(tmp_path, monkeypatch):
    monkeypatch.setenv("IGNORES_SIGCHLD", "1")
    assert run(tmp_path, "") == (0, "command True\n", "")


@pytest.mark.parametrize(
    ("in_child", "in_command", "exit_code"),
    [
        ("", "meanwhile = lambda: os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT) and signal.raise_signal(2)", 130),
        ("import pathlib; pathlib.Path.write_bytes = lambda *_: os.kill(os.getpid(), signal.SIGKILL)", "", 6),
    ],
)
def test_a_result_that_is_never_read_is_deleted(tmp_path, in_child, in_command, exit_code):
    assert run(tmp_path, in_child, in_command)[0] == exit_code
    assert not list(tmp_path.iterdir())


def test_an_error_is_printed_once_and_keeps_its_exit_code(tmp_path):
    assert run(tmp_path, "raise LocalError('is wrong', field='model')") == (2, "", "error: model: is wrong\n")


def test_a_killed_child_is_reported(tmp_path):
    exit_code, _, errors = run(tmp_path, "os.kill(os.getpid(), signal.SIGKILL)")
    assert exit_code == 6
    assert "free some memory" in errors


def test_nothing_is_computed_if_the_command_fails_first(tmp_path):
    assert run(tmp_path, "print('ran')", "raise LocalError('no network')") == (2, "", "error: no network\n")


def test_an_interrupted_command_lets_the_child_clean_up(tmp_path):
    with start(tmp_path, WAITS) as process:
        process.stdout.readline()
        process.send_signal(signal.SIGINT)
        assert process.wait(HANG_S) == 130
        assert (process.stdout.read(), process.stderr.read()) == ("cleaned up\n", "\n")


def test_the_child_dies_with_the_command(tmp_path):
    with start(tmp_path, WAITS) as process:
        process.stdout.readline()
        process.kill()
        assert process.stdout.read() == "", "the output ends only when the child has closed it too"


@pytest.mark.parametrize(
    ("imports", "library"),
    [
        ("import cyxnode.cli.submit.placing as placing; placing.import_submission()", "torch"),
        ("import cyxnode.cli.submit.train, cyxnode.prepare.jobs.predictions", "libp2p"),
    ],
)
def test_command_and_child_do_without_each_others_library(imports, library):
    subprocess.run([sys.executable, "-c", f"import sys; sys.modules[{library!r}] = None; {imports}"], check=True)
