"""Where a command starts that is typed in a subfolder of the uploaded folder."""

import pytest

from cyxnode import LocalError
from cyxnode.protocol.scripts import read_manifest
from support.harness.script_folders import check_command, write_files

FILES = {
    "top.py": "",
    "both.py": "",
    "configs/base.yaml": "",
    "dataset/rows.csv": "",
    "trainer/both.py": "",
    "trainer/plain.py": "",
    "trainer/train.py": "open('../dataset/rows.csv')",
    "trainer/run.sh": "#!/bin/sh\npython train.py",
    "trainer/Makefile": "",
    "trainer/pkg/__init__.py": "",
    "trainer/pkg/fit.py": "",
}


@pytest.fixture
def check(tmp_path, monkeypatch):
    monkeypatch.chdir(write_files(tmp_path / "project", FILES) / "trainer")
    return lambda line: check_command(tmp_path / "home", line, folder="..")


@pytest.mark.parametrize(
    ("line", "command"),
    [
        ("python plain.py", "python plain.py"),
        ("python ../top.py", "python ../top.py"),
        ("torchrun --nproc-per-node 2 train.py", "torchrun --nproc-per-node 2 train.py"),
        ("python -m pkg.fit", "python -m pkg.fit"),
        ("fit --data=../dataset/rows.csv", "fit --data=../dataset/rows.csv"),
        ("make", "make"),
        ("train.py", "python train.py"),
        ("plain.py ../dataset", "python plain.py ../dataset"),
        ("run.sh", "./run.sh"),
    ],
)
def test_a_command_that_is_written_for_the_subfolder_starts_there(check, line, command):
    script = check(line)
    assert (script.order.runs, script.order.command) == ("command", ("env", "--chdir=trainer", *command.split()))
    assert script.warnings == () and "starts in trainer/" in script.notes()[0]
    assert script.order.title.split()[0] == command.split()[0]
    assert set(script.selection.sizes) == set(FILES)


def test_a_job_has_its_start_folder_even_if_all_its_files_are_ignored(check, tmp_path, monkeypatch):
    monkeypatch.chdir(write_files(tmp_path / "project", {".gitignore": "logs/", "logs/old.txt": ""}) / "logs")
    script = check("python ../top.py")
    assert "--chdir=logs" in script.order.command
    assert script.selection.empty_folders == ["logs"] and "logs/old.txt" not in script.selection.sizes


@pytest.mark.parametrize(
    ("line", "command"),
    [
        ("python top.py", "python top.py"),
        ("python both.py", "python both.py"),
        ("python trainer/train.py", "python trainer/train.py"),
        ("plain.py", "trainer/plain.py"),
        ("train.py configs/base.yaml", "trainer/train.py configs/base.yaml"),
    ],
)
def test_a_command_that_works_from_the_top_starts_there(check, line, command):
    script = check(line)
    assert script.order.command == tuple(command.split())
    assert "and not in the current folder" in script.notes()[0]


def test_the_subfolders_program_is_executable_and_is_checked(check, tmp_path):
    request = check("run.sh").request(tmp_path / "home" / "requester")
    files = read_manifest(request.blobs[request.order.manifest]).files
    assert [entry.path for entry in files if entry.is_executable] == ["trainer/run.sh"]
    write_files(tmp_path / "project", {"trainer/plain.py": "if x"})
    with pytest.raises(LocalError, match=r"trainer/plain\.py, line 1"):
        check("python plain.py")
