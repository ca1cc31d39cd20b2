"""`cyxnode submit script` before anything is ordered, its summary, and the offer of it in capture's refusals."""

import json
from pathlib import Path

import pytest

from cyxnode import Outcome, Result, ScriptJob
from cyxnode.client.limits import LARGE_UPLOAD_BYTES
from cyxnode.extensions.scripts.buyer import job
from cyxnode.extensions.scripts.cli import submit as script_command
from cyxnode.extensions.scripts.cli.view import exit_code_of
from cyxnode.protocol.errors import LocalError
from cyxnode.scheduler.buyer.terms import JobTerms
from support.harness.command_line import refused

FILES = {
    "train.py": '# /// script\r\n# dependencies = ["trl>=1"]\r\n# ///\r\n',
    "open.py": "# /// script\n# dependencies = []\nprint(1)\n",
    "toml.py": "# /// script\n# dependencies = [trl]\n# ///\n",
    "requirement.py": '# /// script\n# dependencies = ["trl=1"]\n# ///\n',
    "broken.ipynb": '{"cells": [',
    "other.ipynb": "[]",
    "book.ipynb": '{"cells": []}',
    "run.sh": "echo 1",
    "tools/run": "#!/bin/sh\n",
    "data.csv": "",
    "crlf.sh": "#!/bin/bash\r\necho 1\r\n",
}
OFFER = "on a member's node, not verified: cyxnode submit script job.py"


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    folder = tmp_path / "project"
    (folder / "tools").mkdir(parents=True)
    for name, text in FILES.items():
        (folder / name).write_bytes(text.encode())
    monkeypatch.chdir(folder)
    return folder


@pytest.mark.parametrize(
    ("words", "runs", "expected"),
    [
        ("train.py -- --lr 1e-4 --json", "script", "train.py --lr 1e-4 --json"),
        ("book.ipynb", "notebook", "book.ipynb"),
        ("-- python3.12 -m train", "command", "python3.12 -m train"),
        ("run.sh first", "command", "bash ./run.sh first"),
        ("tools/run", "command", "./run"),
        ("tools/run --folder .", "command", "./tools/run"),
    ],
)
def test_a_dry_run_says_what_would_run(command, words, runs, expected):
    fields = json.loads(command("submit", "script", "--dry-run", "--json", *words.split()).out)
    assert (fields["runs"], fields["command"]) == (runs, expected.split())


@pytest.mark.parametrize(
    ("words", "field", "text"),
    [
        ("missing.py", "script", "is not a file"),
        ("tools", "script", "is not a file"),
        ("https://example.org/train.py", "script", "download the file"),
        ("data.csv", "script", "name its interpreter"),
        ("crlf.sh", "script", "Windows line ends"),
        ("open.py", "script", "ends with '# ///'"),
        ("toml.py", "script", "inline metadata"),
        ("requirement.py", "script", "trl=1"),
        ("broken.ipynb", "script", "not valid JSON"),
        ("other.ipynb", "script", "not a notebook"),
        ("book.ipynb -- --lr 1", "args", "--env"),
        ("train.py --folder tools", "folder", "is outside"),
        ("train.py --include ../home", "include", "is outside"),
        ("train.py --include *.parquet", "include", "nothing matches"),
        ("train.py --env 1A=2", "env", "no valid name"),
        ("train.py --secret NOT_SET_ANYWHERE", "secret", "NOT_SET_ANYWHERE is not set"),
        ("train.py -e A=1 -s A=2", "secret", "also a plain variable"),
        ("train.py --env-file missing", "env_file", "No such file"),
        ("train.py --with=--pre", "packages", "is not a package"),
        ("train.py --timeout 30", "timeout", "with its unit"),
        ("train.py --vram 12", "vram", "such as 12G"),
        ("train.py --vram 12G --required-device cpu", "required_device", "conflicts"),
    ],
)
def test_bad_input_is_refused_before_the_network_is_asked(command, words, field, text):
    refused(command("submit", "script", *words.split()), field, text)


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("pyproject.toml", '[project]\nscripts.tools = "tools.__main__:main"'),
        ("pyproject.toml", '[tool.poetry.scripts]\n"tools" = "tools.cli:main"'),
        ("setup.py", "setup(entry_points={'console_scripts': ['tools=tools.cli:main']})"),
        ("setup.cfg", "[options.entry_points]\nconsole_scripts =\n  tools = tools.cli:main"),
    ],
)
def test_a_projects_command_may_be_named_like_its_folder(command, project, name, text):
    (project / name).write_text(text)
    fields = json.loads(command("submit", "script", "--dry-run", "--json", "--", "tools", "finetune").out)
    assert (fields["runs"], fields["command"]) == ("command", ["tools", "finetune"])


def test_a_dry_run_says_where_packages_are_named(command, project):
    assert "found no pyproject.toml, setup.py" in command("submit", "script", "run.sh", "--dry-run").out
    (project / "setup.py").touch()
    assert "found setup.py\n" in command("submit", "script", "run.sh", "--dry-run").out
    (project / "setup.py").unlink()
    for name, text in {"pyproject.toml": "[project]", "uv.lock": "", ".gitignore": "uv.lock"}.items():
        (project / name).write_text(text)
    assert (
        "found inline metadata, pyproject.toml, uv.lock\n" in command("submit", "script", "train.py", "--dry-run").out
    )


def test_an_unknown_option_may_be_the_scripts_own(command):
    ended = command("submit", "script", "train.py", "--lr", "1")
    assert ended.code == 2 and "go after `--`" in ended.err


def test_an_ordinary_job_has_no_note(command, monkeypatch):
    monkeypatch.setattr(script_command.ScriptOptions, "check_network", lambda options: options)
    monkeypatch.setattr(script_command, "estimate_job", lambda options, request: 0)
    assert " note " not in command("submit", "script", "train.py", "--estimate").err


def test_an_argument_of_another_type_is_named_by_its_position(home):
    with pytest.raises(LocalError, match="the item at position 1 is of type int"):
        job.check_script(ScriptJob("train.py", [2]), JobTerms(), home)


def test_the_home_folder_is_never_uploaded(command, project, monkeypatch):
    monkeypatch.setenv("HOME", str(project))
    refused(command("submit", "script", "train.py", "--folder", "."), "folder", "all of your home folder")


def test_a_large_upload_needs_a_confirmation(command, project):
    with (project / "data.bin").open("wb") as file:
        file.truncate(LARGE_UPLOAD_BYTES + 1)
    ended = command("submit", "script", "train.py")
    assert ended.code == 2 and "the upload is large" in ended.err and "data.bin (1.00 GB)" in ended.err
    assert "error: bootstrap: " in command("submit", "script", "train.py", "--yes").err


@pytest.mark.parametrize(("vram", "memory_mb"), [("12G", 12_000), ("1.5 GiB", 1_611), ("800mb", 800)])
def test_vram_requires_a_gpu_of_that_size(home, vram, memory_mb):
    script = job.check_script(ScriptJob("train.py", vram=vram, gpus=2), JobTerms(), home)
    assert (script.terms.device, script.terms.min_memory_mb, script.order.ranks) == ("cuda", memory_mb, 2)


@pytest.mark.parametrize(
    ("outcome", "script_code", "command_code"),
    [("completed", 0, 0), ("failed", 3, 3), ("failed", 0, 7), ("unsold", None, 7), ("cancelled", 0, 130)],
)
def test_the_exit_code_is_zero_only_after_a_success(outcome, script_code, command_code):
    result = Result("job", Outcome(outcome), "", 0, None, (), None, exit_code=script_code)
    assert exit_code_of(result) == command_code


@pytest.mark.slow
@pytest.mark.parametrize(
    ("source", "is_offered"),
    [
        (
            "w = torch.ones(1, requires_grad=True)\nw.sum().backward()\ntorch.optim.SGD([w]).step()",
            True,
        ),
        ("from unsloth import FastLanguageModel", True),
        ("print('no job')", True),
        ("model = torch.nn.Linear(64, 10)\ndata = 'digits'\nepochs = -1", False),
        ("trainer.train(", False),
    ],
)
def test_a_refusal_of_capture_offers_a_script_job_unless_that_cannot_help(command, source, is_offered):
    Path("job.py").write_text(f"import torch\n{source}\n")
    ended = command("submit", "train", "job.py", "--dry-run")
    assert (ended.code, OFFER in ended.err) == (2, is_offered), ended.err
