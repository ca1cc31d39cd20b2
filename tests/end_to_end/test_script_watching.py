"""A running script is seen on real processes: its usage, the times of its lines, and its files."""

import json
import time
from datetime import datetime
from pathlib import Path

import pytest

import cyxnode
from support.processes.commands import in_process, started, until
from support.processes.script_pair import answer, output_of, script_pair
from support.processes.script_sandbox import needs_bubblewrap

pytestmark = [pytest.mark.long, needs_bubblewrap]
SCRIPT = """
import pathlib, signal, time
data = b"x" * 200_000_000
pathlib.Path("out").mkdir()
pathlib.Path("out/loss.csv").write_text("1,2")
for number in range({}):
    pathlib.Path(f"{{number}}.png").touch()
print("first", int(time.time()))
time.sleep(2)
print("second", int(time.time()))
signal.pause()
"""


@pytest.fixture
def home(tmp_path):
    with script_pair(tmp_path) as pair:
        yield pair.laptop


def start_script(home, folder, name, pictures):
    (folder / "project").mkdir()
    (script := folder / "project" / "train.py").write_text(SCRIPT.format(pictures))
    output_of(home, "submit", "script", str(script), "--detach", "--run-name", name)
    until(lambda: "second" in output_of(home, "job", "logs", name), "the script has printed")


def end_script(home, name):
    output_of(home, "job", "cancel", name)
    return json.loads(in_process(home, "job", "result", name, "--json").stdout)


def test_a_script_shows_its_usage_times_and_files_while_it_runs_and_afterwards(home, tmp_path):
    start_script(home, tmp_path, "seen", 1)
    usage = answer(home, "job", "status", "seen")["usage"]
    assert 200e6 < usage["ram_bytes"] < usage["ram_limit_bytes"] and usage["cpu_cores"] and usage["gpus"] == []
    assert f" of {usage['cpu_cores']} core" in output_of(home, "job", "status", "seen")
    with started(home, "job", "watch", "seen") as watch:
        usage_lines = (line for line in watch.stdout if b"usage" in line)
        assert all(b"CPU" in line and b"RAM" in line for line in (next(usage_lines), next(usage_lines)))

    log = output_of(home, "job", "logs", "seen", "--timestamps")
    (first_stamp, _, first_s), (second_stamp, _, second_s) = map(str.split, log.splitlines())
    times_s = [datetime.fromisoformat(stamp).timestamp() for stamp in (first_stamp, second_stamp)]
    assert int(first_s) <= times_s[0] <= times_s[1] and int(second_s) <= times_s[1] <= time.time()
    files = answer(home, "job", "files", "seen")
    assert [(file["path"], file["size_bytes"]) for file in files["files"]] == [("0.png", 0), ("out/loss.csv", 3)]
    assert not files["has_ended"] and not files["cut_off"]
    with cyxnode.Client(home=home) as client:
        assert client.usage("seen").ram_bytes > 200e6
        assert "".join(client.logs("seen", timestamps=True)) == log
        assert [file.path for file in client.files("seen", "*.csv").files] == ["out/loss.csv"]

    result = end_script(home, "seen")
    assert Path(result["log"]).read_text().startswith(f"first {first_s}\nsecond {second_s}\n")
    assert output_of(home, "job", "logs", "seen", "--timestamps").startswith(log)
    assert answer(home, "job", "files", "seen") == files | {"has_ended": True}
    assert answer(home, "job", "status", "seen")["usage"] is None


def test_a_list_says_that_it_is_cut_off(home, tmp_path):
    start_script(home, tmp_path, "many", 2_100)
    running = in_process(home, "job", "files", "many")
    assert len(running.stdout.splitlines()) == 500 and "cut off: it has only the 500 files" in running.stderr
    assert not answer(home, "job", "files", "many", "out")["cut_off"]
    end_script(home, "many")
    assert "further files are packed in more-files.tar" in in_process(home, "job", "files", "many").stderr
