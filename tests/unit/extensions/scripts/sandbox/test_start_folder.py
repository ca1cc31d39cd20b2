"""A job starts in its order's subfolder, and finds its requirements from its script's folder upwards."""

import pytest
from msgspec import UNSET

from support.processes.script_packages import indexed_node, use_tiny_packages
from support.processes.script_sandbox import needs_bubblewrap

pytestmark = [needs_bubblewrap, pytest.mark.slow]
SCRIPT = "import os, helper\nprint(os.getcwd(), os.environ['PWD'], open('../data.txt').read())"
FILES = {"data.txt": "rows", "code/helper.py": "", "code/run.sh": "#!/bin/sh\npython train.py"}


@pytest.fixture
def node(tmp_path, monkeypatch):
    use_tiny_packages(tmp_path, monkeypatch)
    with indexed_node(tmp_path) as node:
        yield node


@pytest.mark.parametrize(
    ("runs", "command", "header"),
    [
        ("script", ("train.py",), ""),
        ("script", ("../code/train.py",), "# /// script\n# dependencies = []\n# ///\n"),
        ("command", ("python", "-m", "train"), ""),
        ("command", ("./run.sh",), ""),
    ],
)
async def test_a_job_starts_in_its_subfolder(node, runs, command, header) -> None:
    log = await node.output(files=FILES | {"code/train.py": header + SCRIPT}, runs=runs, command=command, start="code")
    assert log.endswith("/job/code /job/code rows\n")


@pytest.mark.parametrize(
    ("runs", "command", "start", "version"),
    [
        ("script", ("a/b/train.py",), UNSET, "1.0"),
        ("command", ("python", "train.py"), "a/b", "1.0"),
        ("command", ("python", "a/b/train.py"), UNSET, "2.0"),
    ],
)
async def test_the_nearest_requirements_are_followed(node, runs, command, start, version) -> None:
    script = "import tool\nprint(tool.version)"
    files = {"a/b/train.py": script, "a/requirements.txt": "tool<2", "requirements.txt": "tool>=2"}
    assert (await node.output(files=files, runs=runs, command=command, start=start)).endswith(f"\n{version}\n")


async def test_a_script_in_a_subfolder_gets_its_well_known_imports(node) -> None:
    log = await node.output(files={"a/train.py": "import einops\nprint('ran')"}, command=("train.py",), start="a")
    assert log.endswith("\nran\n")


async def test_a_start_folder_that_is_not_uploaded_fails_the_job(node) -> None:
    script_exit = await (await node.job(runs="command", command=("true",), start="gone")).run()
    assert script_exit.cause == "setup" and "'gone'" in script_exit.detail


async def test_a_command_gets_the_project_of_the_script_that_it_names(node) -> None:
    project = "[project]\nname = 'a'\nversion = '1'\ndependencies = ['tool<2']"
    files = {"a/train.py": "import tool\nprint(tool.version)", "a/pyproject.toml": project}
    assert (await node.output(files=files, runs="command", command=("python", "a/train.py"))).endswith("\n1.0\n")
