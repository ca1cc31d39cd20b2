"""A job starts in its order's subfolder."""

import pytest

from support.processes.script_sandbox import ScriptNode, needs_bubblewrap

pytestmark = [needs_bubblewrap, pytest.mark.slow]
SCRIPT = "import os, helper\nprint(os.getcwd(), os.environ['PWD'], open('../data.txt').read())"
FILES = {"data.txt": "rows", "code/helper.py": "", "code/run.sh": "#!/bin/sh\npython train.py"}


@pytest.fixture
def node(tmp_path):
    return ScriptNode(tmp_path)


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


async def test_a_start_folder_that_is_not_uploaded_fails_the_job(node) -> None:
    script_exit = await (await node.job(runs="command", command=("true",), start="gone")).run()
    assert script_exit.cause == "setup" and "'gone'" in script_exit.detail
