"""A script's Python environment. The node's packages and the index are tiny ones that the test makes."""

from __future__ import annotations

import json
from importlib.metadata import distribution
from pathlib import Path

import nbformat
import pytest

from support.processes.script_packages import VERSIONS, indexed_node, use_tiny_packages, write_wheel
from support.processes.script_sandbox import needs_bubblewrap

pytestmark = [needs_bubblewrap, pytest.mark.slow]
TORCH_PATH = Path(distribution("torch").locate_file("torch/__init__.py")).resolve()


@pytest.fixture
def node(tmp_path):
    with indexed_node(tmp_path) as node:
        yield node


@pytest.fixture
def tiny_packages(tmp_path, monkeypatch) -> None:
    use_tiny_packages(tmp_path, monkeypatch)


def notebook(*sources: str) -> dict:
    cells = [nbformat.v4.new_code_cell(source, execution_count=9) for source in sources]
    files = {"in/a.ipynb": nbformat.writes(nbformat.v4.new_notebook(cells=cells))}
    return {"files": files, "runs": "notebook", "command": ("in/a.ipynb",)}


async def test_without_requirements_it_finds_the_nodes_packages_and_downloads_nothing(node) -> None:
    log = await node.output("from importlib.util import find_spec; print(find_spec('torch').origin)")
    assert log == f"{TORCH_PATH}\n"
    assert node.requests == []


@pytest.mark.ordinary_account
async def test_pip_adds_only_what_is_missing_and_only_for_this_job(node, tiny_packages) -> None:
    command = ("sh", "-c", "pip install -q extra && python main.py extra torch && torch-tool")
    assert await node.output(VERSIONS, runs="command", command=command) == "1.0 2.0\n2.0 /home/job/.venv\n"
    assert node.requests == ["/extra/", "/extra/extra-1.0-py3-none-any.whl"]
    assert await node.versions("extra") == "None"


async def test_requirements_of_all_three_kinds_are_installed_once_with_the_nodes_torch(node, tiny_packages) -> None:
    header = (
        '# /// script\r\n# requires-python = ">=3.11"\r\n# dependencies = [\r\n#  "torchvision",\r\n# ]\r\n# ///\r\n'
    )
    files = {"requirements.txt": "# older\nnumbers2<2\n".encode("utf-16")}
    names = "torch torchvision numbers2 extra tables plots"
    for _ in range(2):
        node.requests.clear()
        # The node's `tables` needs the newer numbers2, and `plots` needs `tables`.
        assert await node.versions(names, header, files, packages=("extra",)) == "2.0 2.0 1.0 1.0 None None"
    assert node.requests == []
    assert await node.versions(names) == "2.0 None 2.0 None 1.0 1.0"


async def test_a_library_that_lags_gets_its_own_torch_and_not_an_ancient_release(node, tiny_packages) -> None:
    assert await node.versions("lagging torch", packages=("lagging",)) == "5.0 1.0"


async def test_a_requirement_from_the_jobs_folder_is_not_reused(node, tiny_packages, tmp_path) -> None:
    wheel = write_wheel(tmp_path, "own", "1.0")
    files = {"requirements.txt": "-r in/more.txt\n", "in/more.txt": f"./{wheel.name}\n", wheel.name: wheel.read_bytes()}
    for _ in range(2):
        log = await node.output("import own", files)
        assert "Successfully installed own-1.0" in log
        assert log.endswith("cyxnode: The packages follow requirements.txt.\n")


async def test_a_companion_that_a_package_excludes_is_hidden_unless_the_script_imports_it(node, tiny_packages) -> None:
    """An extra for a package's own tests, which excludes the node's `tables`, does not count."""
    names = "picky plots torch tables"
    assert await node.versions(names, packages=("picky",)) == "1.0 None None 1.0"
    files = {"in/model.py": "def build():\n    import os, torch as t\n"}
    assert await node.versions(names, files=files, packages=("picky",)) == "1.0 None 2.0 1.0"


async def test_a_package_beside_hidden_ones_still_lies_in_site_packages(node, tiny_packages) -> None:
    """dill, and so `datasets`, pickles any other module by value, which fails for extension types."""
    log = await node.output("import tables; print(tables.__file__)", packages=("picky",))
    assert "are hidden" in log and log.endswith("/site-packages/tables.py\n")


@pytest.mark.parametrize("packages", [(), ("extra",), ("picky",)], ids=["node", "added", "hidden"])
async def test_every_installed_package_lies_in_a_folder_that_site_names(node, tiny_packages, packages) -> None:
    """Libraries look there for compiled extensions and for CUDA, and tell installed code from the user's by it."""
    script = """
        import importlib.metadata, site, sys
        folders = site.getsitepackages()
        print({str(each.locate_file("")) for each in importlib.metadata.distributions()} - set(folders))
        print(folders[0].startswith(sys.prefix), folders[-1].startswith(sys.prefix))
        print(all(folder.startswith("/other/") for folder in site.getsitepackages(prefixes=["/other"])))
    """
    log = await node.output(script, packages=packages)
    assert log.splitlines()[-3:] == ["set()", "True True", "True"]


async def test_an_isolated_python_names_only_the_jobs_own_folders(node) -> None:
    """uv asks Python in that mode, and caches the answer for later jobs, which have other layers."""
    code = "import site, sys; print(all(folder.startswith(sys.prefix) for folder in site.getsitepackages()))"
    assert await node.output("", runs="command", command=("python", "-I", "-c", code)) == "True\n"


async def test_the_variables_of_a_shell_are_set(node) -> None:
    script = "import os; print(*map(os.environ.get, ('PWD', 'SHELL', 'LOGNAME')), os.getlogin())"
    assert await node.output(script) == "/job /bin/bash job job\n"


@pytest.mark.parametrize(
    ("script", "detail"),
    [
        ('# /// script\n# requires-python = "new"\n# ///', "block cannot be read"),
        ('# /// script\n# dependencies = ["absent"]\n# ///', "pip could not install"),
        ('# /// script\n# dependencies = "torch"\n# ///', "must be a list of strings"),
        ("# /// script\n# dependencies = [\n# ///", "block cannot be read"),
        ("# /// script\n# dependencies = []\n", "does not end"),
    ],
)
async def test_bad_requirements_fail_the_setup(node, tiny_packages, script, detail) -> None:
    job = await node.job(f"{script}\nopen('ran', 'w')")
    script_exit = await job.run()
    assert (script_exit.cause, await job.collect()) == ("setup", {})
    assert detail in script_exit.detail


async def test_a_notebook_runs_its_pip_cells_and_is_saved_after_a_failure(node) -> None:
    sources = ("%pip install -q lagging==0.1", "import lagging; lagging.version", "!pwd", "1 / 0", "print('never')")
    job = await node.job(**notebook(*sources))
    script_exit = await job.run()
    assert (script_exit.cause, script_exit.code) == ("exited", 1)
    assert "\n'0.1'\n/job/in" in job.log and job.log.count("division by zero") == 1 and "never" not in job.log
    ((path, content),) = (await job.collect()).items()
    cells = json.loads(content)["cells"]
    assert (path, [cell["execution_count"] for cell in cells]) == ("in/a.ipynb", [1, 2, 3, 4, None])
    assert cells[3]["outputs"][0]["ename"] == "ZeroDivisionError"


@pytest.mark.parametrize(
    ("source", "code", "command"),
    [
        ("!python exits.py", 3, "python exits.py"),
        ("def run(word):\n    !exit {len(word)}\nrun('12345')\n!true", 5, "exit {len(word)}"),
        ("%%capture\n!kill -9 $$", 137, "kill -9 $$"),
        ("%pip no-such-command", 1, "-m pip no-such-command"),
        ("%%script no-such-program\n1", 127, "%%script no-such-program"),
        ("%run exits.py", 3, "%run exits.py"),
        ("%run -m raises", 1, "%run -m raises"),
    ],
)
async def test_a_failed_command_fails_its_notebook_after_the_last_cell(node, source, code, command) -> None:
    job_options = notebook("", source, "open('last', 'w').close()")
    job_options["files"] |= {"in/exits.py": "raise SystemExit(3)", "in/raises.py": "1 / 0"}
    job = await node.job(**job_options)
    script_exit = await job.run()
    assert (script_exit.cause, script_exit.code) == ("exited", code)
    failure, fix = job.log.splitlines()[-2:]
    assert failure.startswith("cyxnode: code cell 2: `") and failure.endswith(f"{command}` exited with code {code}")
    assert "|| true" in fix
    assert {"in/a.ipynb", "in/last"} <= (await job.collect()).keys()


async def test_a_failed_bash_cell_ends_its_notebook_as_in_jupyter(node) -> None:
    job = await node.job(**notebook("%%bash\nexit 4", "open('last', 'w').close()"))
    assert (await job.run()).code == 1
    assert "exit status 4" in job.log and "in/last" not in await job.collect()


async def test_the_first_failed_command_gives_the_exit_code_also_before_an_exception(node) -> None:
    job = await node.job(**notebook("!exit 3", "for _ in range(3):\n    !exit 4\n1 / 0"))
    assert (await job.run()).code == 3
    assert [line[-1] for line in job.log.splitlines() if "exited with" in line] == ["3", "4"]


async def test_a_failure_that_the_notebook_captures_or_accepts_is_its_own_business(node) -> None:
    job_options = notebook(
        "lines = !exit 3",
        "!exit 0\n!false || true",
        "!test -f missing\nassert _exit_code == 1",
        "%%sh --no-raise-error\nexit 3",
        "%%bash --out text\necho a",
        "%run sets.py\nassert (text, value) == ('a\\n', 1)",
        "!poetry install\n!stty size",  # The job has stand-ins for both.
    )
    job_options["files"] |= {"in/sets.py": "value = 1\nraise SystemExit(0)", "pyproject.toml": ""}
    assert "exited with" not in await node.output(**job_options)


async def test_a_notebook_streams_its_output_and_is_saved_when_it_is_stopped(node) -> None:
    job = await node.job(**notebook("import time; print('epoch', 1); time.sleep(3_600)"))
    assert (await job.run(lambda: job.wait_for("epoch 1\n"))).cause == "stopped"
    assert job.log == "epoch 1\n"
    assert b"epoch 1" in (await job.collect())["in/a.ipynb"]


async def test_a_notebook_logs_the_text_of_html_such_as_the_progress_of_a_trainer(node) -> None:
    source = """
from IPython.display import HTML, display
page = "<style>td {{color: red}}</style><div><progress></progress>[{}/2]</div><table><tr><th>Step</th>\\n<th>Loss</th>"
rows = ["</tr><tr><td>1</td><td>0.9</td>", "</tr><tr><td>2</td><td>&lt;0.1</td>"]
handle = display(HTML(page.format(0)), display_id=True)
for step in (1, 2):
    handle.update(HTML(page.format(step) + "".join(rows[:step])))
"""
    job = await node.job(**notebook(source))
    assert (await job.run()).code == 0
    assert job.log.splitlines() == ["[0/2]", "Step Loss", "[1/2]", "1 0.9", "[2/2]", "2 <0.1"]


@pytest.mark.parametrize("last_cell", ["pass", "1 / 0", "multiprocessing.Process(target=signal.pause).start()"])
async def test_a_kernel_that_is_busy_when_its_notebook_ends_exits_cleanly(node, last_cell) -> None:
    """The kernel's main thread still reads its request socket after the last cell, as it may on a busy machine."""
    source = """
import multiprocessing, signal, sys, time
notes = open("notes.txt", "w")
notes.write("unflushed")
kernel = get_ipython().kernel
requests = kernel.shell_channel_thread.manager.get_shell_channel_to_subshell_pair(None).to_stream

def poll_requests():
    deadline = time.monotonic() + 0.2
    try:
        while time.monotonic() < deadline:
            requests.flush()
        kernel.io_loop.add_callback(poll_requests)
    except Exception:
        print("its socket was closed", file=sys.__stdout__, flush=True)

kernel.io_loop.add_callback(poll_requests)
"""
    job = await node.job(**notebook(source, last_cell))
    assert (await job.run()).code == (last_cell == "1 / 0")
    assert "its socket was closed" not in job.log and "Assertion failed" not in job.log
    assert (await job.collect())["in/notes.txt"] == b"unflushed"


async def test_a_node_without_nbclient_asks_the_index_for_it(node, tiny_packages) -> None:
    job = await node.job(**notebook("1"))
    assert (await job.run()).cause == "setup"
    assert "/nbclient/" in node.requests


async def test_a_notebook_ignores_a_kernel_that_is_registered_as_python3(node) -> None:
    job_options = notebook("import sys; print(sys.prefix)")
    kernel = {"argv": ["/bin/false"], "display_name": "Python 3", "language": "python"}
    job_options["files"]["jupyter/kernels/python3/kernel.json"] = json.dumps(kernel)
    job = await node.job(**job_options, variables=(("JUPYTER_PATH", "/job/jupyter"),))
    assert await job.output() == "/home/job/.venv\n"


async def test_a_damaged_notebook_is_named(node) -> None:
    job = await node.job(**notebook() | {"files": {"in/a.ipynb": "{"}})
    assert (await job.run()).code == 1
    assert job.log.startswith("cyxnode: a.ipynb is not a valid notebook")


@pytest.mark.parametrize("option", ["", "--prefer-binary"], ids=["uv", "pip"])
async def test_a_refused_index_is_not_retried_in_further_attempts(node, tiny_packages, option) -> None:
    variables = (("PIP_INDEX_URL", "https://index.invalid"), ("UV_INDEX_URL", "https://index.invalid"))
    variables += (("python", "3"),)  # A variable may have the name of a function's parameter.
    job = await node.job(
        files={"requirements.txt": f"{option}\ntool==1.0"}, variables=(*variables, ("UV_HTTP_RETRIES", "1"))
    )
    assert (await job.run()).cause == "setup"
    assert "--add-script-host index.invalid" in job.log
    assert "Retrying" not in job.log and "Request failed after" not in job.log
    assert "No matching distribution found for tool" in job.log
