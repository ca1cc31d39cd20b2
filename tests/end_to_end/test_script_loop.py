"""The daily work with a script on real processes: repeating it, continuing it, and watching its files."""

import json
import os
import subprocess
from pathlib import Path

import pytest
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

from support.harness.patience import HANG_S
from support.harness.script_folders import git, needs_git
from support.processes.commands import in_process, started, until
from support.processes.script_packages import write_wheel
from support.processes.script_pair import answer, file_names, output_of, script_pair
from support.processes.script_sandbox import needs_bubblewrap

pytestmark = [pytest.mark.long, needs_bubblewrap]
SHOW = """
import os, sys
print(sys.argv[1:], os.environ.get("MODE"), os.environ.get("TOKEN", "")[::-1], open("data/rows.txt").read())
"""
COUNT = """
import os, pathlib, signal, sys
places = [pathlib.Path(name).expanduser() for name in ("out/checkpoint-1/step", "~/runs/step", "/tmp/out/step")]
steps = [int(place.read_text()) if place.exists() else 0 for place in places]
print("version 1", steps, pathlib.Path("config.txt").read_text(), sys.argv[1:], flush=True)
def save(*_):
    for place, step in zip(places, steps):
        place.parent.mkdir(parents=True, exist_ok=True)
        place.write_text(str(step + 1))
    pathlib.Path("config.txt").write_text("written")
    sys.exit(0)
signal.signal(signal.SIGTERM, save)
save() if "--last" in sys.argv else signal.pause()
"""
CURVES = """
import pathlib, time
from tensorboard.summary import Writer
writer = Writer("runs/first")
pathlib.Path("weights.bin").write_bytes(bytes(10**6))
for step in range(10**6):
    writer.add_scalar("loss", 1 / (step + 1), step)
    writer.flush()
    pathlib.Path("state.json").write_text(str(10**6 - step))
    print("step", step, flush=True)
    time.sleep(0.5)
"""


@pytest.fixture(scope="module")
def group(tmp_path_factory):
    with script_pair(tmp_path_factory.mktemp("loop")) as pair:
        yield pair


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    (folder := tmp_path / "project").mkdir()
    monkeypatch.chdir(folder)
    return folder


def test_a_rerun_has_the_earlier_settings_with_todays_files_from_any_directory(group, project, monkeypatch):
    (project / "show.py").write_text(SHOW)
    (project / ".gitignore").write_text("data/\n")
    (project / "data").mkdir()
    (project / "data/rows.txt").write_text("old")
    options = "--include", "data", "-e", "MODE=fast", "-s", "TOKEN=abc", "--node", "desktop", "--run-name", "sweep"
    first = output_of(group.laptop, "submit", "script", "show.py", *options, "--", "--lr", "1")
    assert first == "['--lr', '1'] fast cba old\n"

    (project / "data/rows.txt").write_text("new")
    monkeypatch.chdir(project.parent)
    refusal = in_process(group.laptop, "job", "rerun", "sweep")
    assert refusal.returncode == 2 and "export TOKEN" in refusal.stderr
    monkeypatch.setenv("TOKEN", "xyz")
    assert output_of(group.laptop, "job", "rerun", "sweep", "--", "--lr", "2") == (
        "['--lr', '1', '--lr', '2'] fast zyx new\n"
    )
    changes = "-e", "MODE=slow", "--output", "results", "--", "show.py", "3"
    assert output_of(group.laptop, "job", "rerun", "sweep-v2", *changes) == "['3'] slow zyx new\n"
    assert len(list(project.parent.glob("results/*.log"))) == 1
    for flags, cause in ((("--rank", "4"), "rank"), (("--continue", "--node", "desktop"), "conflicts")):
        refusal = in_process(group.laptop, "job", "rerun", "sweep-v3", *flags)
        assert refusal.returncode == 2 and cause in refusal.stderr
    (group.laptop / "config.toml").write_text('[submit.script]\nmax_cost = "0.000001"\nnode = "nobody"\n')
    try:
        refusal = in_process(group.laptop, "job", "rerun", "sweep-v3")
    finally:
        (group.laptop / "config.toml").unlink()
    assert refusal.returncode == 2 and "0.000001" in refusal.stderr and "nobody" not in refusal.stderr


def test_a_continued_job_finds_all_earlier_files_and_the_edited_code(group, project):
    (project / "count.py").write_text(COUNT)
    (project / "config.txt").write_text("uploaded")
    first = in_process(group.laptop, "submit", "script", "count.py", "--timeout", "5s", "--run-name", "long")
    assert first.stdout.startswith("version 1 [0, 0, 0] uploaded []\n")
    for text in ("--continue", "cyxnode-home/", "cyxnode-tmp/", "job discard"):
        assert text in first.stderr
    refusal = in_process(group.laptop, "job", "rerun", "long", "--continue", "-e", "MY_API_KEY=abc")
    assert refusal.returncode == 2 and "have not allowed them to read MY_API_KEY" in refusal.stderr

    (project / "count.py").write_text(COUNT.replace("version 1", "version 2"))
    second = answer(group.laptop, "job", "rerun", "long", "--continue", "--timeout", "1h", "--", "--last")
    assert Path(second["log"]).read_text() == "version 2 [1, 1, 1] written ['--last']\n"
    assert file_names(second["folder"]) == {"config.txt", "cyxnode-home/runs/step", "cyxnode-tmp/out/step"}

    (project / "config.txt").write_text("edited")
    assert output_of(group.laptop, "job", "rerun", "long-v2", "--continue") == "version 2 [2, 2, 2] edited ['--last']\n"
    assert output_of(group.laptop, "job", "rerun", "long-v2") == "version 2 [0, 0, 0] edited ['--last']\n"
    assert "may now delete" in output_of(group.laptop, "job", "discard", "long")


def test_modification_times_survive_the_upload_and_the_download(group, project):
    for name, time_s in (("a.pt", 1_700_000_300), ("b.pt", 1_700_000_100), ("c.pt", 1_700_000_200)):
        (project / name).write_text(name)
        os.utime(project / name, (time_s, time_s))
    result = answer(group.laptop, "submit", "script", "--", "sh", "-c", "ls -t *.pt; touch -d @1600000000 out.txt")
    assert Path(result["log"]).read_text().split() == ["a.pt", "c.pt", "b.pt"]
    assert Path(result["folder"], "out.txt").stat().st_mtime == 1_600_000_000


def test_tensorboard_sees_the_curve_of_a_running_job_grow(group, project):
    (project / "curves.py").write_text(CURVES)
    job = answer(group.laptop, "submit", "script", "curves.py", "--detach")["job_id"]
    log = project.with_name("sync.log")
    with started(group.laptop, "job", "sync", job, "*tfevents*", "*.json", "--output", "live", log=log) as follower:
        until(lambda: list(project.glob("live/runs/first/*tfevents*")), "the event file has arrived")
        # It keeps the file's position, as TensorBoard's server does. By default it would keep only ten points.
        events = EventAccumulator("live/runs/first", size_guidance={"tensors": 0})

        def points():
            return events.Tensors("loss") if "loss" in events.Reload().Tags()["tensors"] else []

        earlier_count = len(until(points, "the curve has a point"))
        until(lambda: len(points()) > earlier_count + 3, "the curve has grown")
        for command, cause in ((("rerun", job, "--continue"), "has not ended"), (("discard", job), "has not ended")):
            assert cause in in_process(group.laptop, "job", *command).stderr
        for _ in range(2):
            output_of(group.laptop, "job", "checkpoint", job, "--output", "so-far")
        assert (project / "so-far/weights.bin").exists()
        assert list(answer(group.laptop, "submit", "script", "curves.py", "--dry-run")["files"]) == ["curves.py"]

        output_of(group.laptop, "job", "cancel", job)
        assert follower.wait(HANG_S) == 0, log.read_text()
    assert "tensorboard --logdir" in log.read_text()
    folder = json.loads(in_process(group.laptop, "job", "result", job, "--json").stdout)["folder"]
    exclusions = "--exclude=weights.bin", "--exclude=.cyxnode-download"
    assert subprocess.run(["diff", "--recursive", *exclusions, "live", folder], check=False).returncode == 0
    assert not (project / "live/weights.bin").exists()
    assert "exists" in in_process(group.laptop, "job", "sync", job, "--output", ".").stderr


@needs_git
def test_a_script_that_is_typed_in_a_subfolder_runs_and_is_repeated_there(group, project, monkeypatch):
    git(project, "init")
    (project / "rows.txt").write_text("rows")
    (project / "trainer").mkdir()
    (project / "trainer/fit.py").write_text("print(open('../rows.txt').read()); open('model.txt', 'a').write('step')")
    monkeypatch.chdir(project / "trainer")
    assert output_of(group.laptop, "submit", "script", "fit.py", "--run-name", "nested") == "rows\n"
    monkeypatch.chdir(project.parent)
    second = answer(group.laptop, "job", "rerun", "nested", "--continue")
    assert Path(second["folder"], "trainer/model.txt").read_text() == "stepstep"
    output = in_process(group.laptop, "job", "sync", "nested-v2", "*.txt", "--once", "--output", "live")
    assert output.returncode == 0 and Path("live/trainer/model.txt").read_text() == "stepstep"


def test_a_rerun_gets_the_recorded_versions_from_the_result_or_from_the_worker(group, project):
    (project / "show.py").write_text("import tool\nprint('version', tool.version)")
    (project / "requirements.txt").write_text("--no-index\n-f wheels\ntool")
    write_wheel(project / "wheels", "tool", "1.0")
    first = answer(group.laptop, "submit", "script", "show.py", "--run-name", "fetched")
    assert "\ntool==1.0\n" in Path(first["environment"]).read_text()
    answer(group.laptop, "submit", "script", "show.py", "--run-name", "remote", "--detach")
    assert output_of(group.laptop, "job", "logs", "remote", "--follow").endswith("version 1.0\n")

    write_wheel(project / "wheels", "tool", "2.0")
    for name in ("fetched", "remote"):
        assert output_of(group.laptop, "job", "rerun", name).endswith("version 1.0\n")
    assert output_of(group.laptop, "job", "rerun", "fetched", "--upgrade").endswith("version 2.0\n")
    refusal = in_process(group.laptop, "job", "rerun", "fetched", "--secret", "TOKEN=abc")
    assert refusal.returncode == 2 and "desktop has recorded the packages" in refusal.stderr
    trusting = "--secret", "TOKEN=abc", "--node", "desktop"
    assert output_of(group.laptop, "job", "rerun", "fetched", *trusting).endswith("version 1.0\n")
