"""The record of a job's packages, and the reruns and restarts that follow it, with the real uv and tiny packages."""

from __future__ import annotations

import platform
import shutil
import sys
import zipfile

import pytest
import trio

from cyxnode.extensions.scripts.sandbox.inside import UPGRADE_RECORD
from cyxnode.extensions.scripts.sandbox.inside.logins import without_secrets
from support.harness.script_folders import git, needs_git
from support.processes.script_packages import VERSIONS, indexed_node, use_tiny_packages, write_wheel
from support.processes.script_projects import locked, package, pyproject
from support.processes.script_sandbox import needs_bubblewrap

pytestmark = [needs_bubblewrap, pytest.mark.slow]
OTHER_HOME = b"\1" * 32  # It has a cache of its own, as another node would.
CHANGED = "The requirements have changed"
SCRIPT = ("main.py", "tool")


@pytest.fixture
def node(tmp_path, monkeypatch):
    use_tiny_packages(tmp_path, monkeypatch)
    with indexed_node(tmp_path) as node:
        yield node


async def run(node, files={}, command=SCRIPT, script=VERSIONS, **options) -> tuple[str, str]:  # noqa: B006
    """Return a job's log and its record."""
    job = await node.job(
        script, files, runs="script" if command[0] == "main.py" else "command", command=command, **options
    )
    return await job.output(), node.sandbox.environment(job.id)


def packages_in(record: str) -> list[str]:
    return [line for line in record.splitlines() if not line.startswith("#")]


def replace_on_node(tmp_path, name: str, *details: str) -> None:
    for folder in (tmp_path / "site-packages").glob(f"{name}-*.dist-info"):
        shutil.rmtree(folder)
    with zipfile.ZipFile(write_wheel(tmp_path / "wheels", name, *details)) as wheel:
        wheel.extractall(tmp_path / "site-packages")


async def test_it_lists_what_the_job_uses_and_pip_reads_it(node, tmp_path) -> None:
    replace_on_node(tmp_path, "torch", "2.0+cu126", "triton")
    replace_on_node(tmp_path, "triton", "1.0")
    _, record = await run(node, {"requirements.txt": "extra\ntool<2"}, script="import tables")
    assert packages_in(record) == ["extra==1.0", "numbers2==2.0", "tables==1.0", "tool==1.0", "torch==2.0"]
    assert f"# python {platform.python_version()}\n" in record
    (file := tmp_path / "record.txt").write_text(record)
    command = [sys.executable, "-m", "pip", "download", "-q", "--no-deps", f"-i{node.index}", f"-f{tmp_path}/wheels"]
    await trio.run_process([*command, "-r", file, "-d", tmp_path / "got"], env={"PIP_CONFIG_FILE": "/dev/null"})
    assert len(list((tmp_path / "got").iterdir())) == 5


@pytest.mark.parametrize(
    "options",
    [
        {"files": {"requirements.txt": "tool"}},
        {"files": {"requirements.txt": "--prefer-binary\ntool"}},
        {"files": {"pyproject.toml": pyproject("tool")}},
        {"files": package(pyproject("tool")), "command": ("main.py", "study", "tool")},
        {
            "files": {"pyproject.toml": pyproject("tool"), "src/own.py": "version = 0"},
            "command": ("main.py", "own", "tool"),
        },
        {"files": {"pyproject.toml": pyproject("tool", more='[tool.uv]\nresolution = "highest"\nno-sources = true')}},
        {"files": {"pyproject.toml": pyproject("tool")}, "command": ("uv", "run", *SCRIPT)},
        {
            "files": {"pyproject.toml": pyproject()},
            "command": ("sh", "-c", "uv run --with 'tool<2' main.py tool; uv run --with tool main.py tool"),
        },
        {
            "files": {"pyproject.toml": pyproject("tool", more="[tool.uv]\nno-sources = true")},
            "command": ("sh", "-c", "uv sync; uv run main.py tool"),
        },
        {
            "files": package(pyproject("tool", more="[tool.uv]\nno-sources = true")),
            "command": ("uv", "run", "main.py", "study", "tool"),
        },
        {"packages": ("tool",)},
        {"script": f'# /// script\n# dependencies = ["tool"]\n# ///\n{VERSIONS}'},
        {"script": f"import einops\n{VERSIONS}"},
    ],
    ids=[
        "file",
        "pip",
        "project",
        "package",
        "path",
        "plain",
        "uv run",
        "two runs",
        "plain sync",
        "plain run",
        "with",
        "metadata",
        "import",
    ],
)
async def test_a_rerun_elsewhere_gets_the_same_versions_after_the_index_has_moved_on(node, tmp_path, options) -> None:
    write_wheel(tmp_path / "index" / "einops", "einops", "2.0", "tool")
    log, record = await run(node, **options)
    write_wheel(tmp_path / "index" / "tool", "tool", "3.0")
    new_log, new_record = await run(node, **options, home=OTHER_HOME, environment=record)
    assert log.endswith("2.0\n") and new_log.splitlines()[-1] == log.splitlines()[-1], new_log
    assert CHANGED not in new_log and new_record == record
    assert (await run(node, **options, home=b"\2" * 32))[0].endswith("3.0\n")


async def test_a_rerun_gets_the_versions_that_the_node_had(node, tmp_path) -> None:
    options = {"command": ("main.py", "numbers2", "torch"), "script": f"import tables, torch\n{VERSIONS}"}
    _, record = await run(node, **options)
    for name in ("numbers2", "torch"):
        write_wheel(tmp_path / "index" / name, name, "2.0")
        replace_on_node(tmp_path, name, "3.0")
    assert (await run(node, **options, environment=record))[0].endswith("\n2.0 2.0\n")


async def test_a_rerun_keeps_another_nodes_build_of_the_same_pytorch(node, tmp_path) -> None:
    _, record = await run(node, script="import torch")
    replace_on_node(tmp_path, "torch", "2.0+cu126")
    log, _ = await run(node, command=("main.py", "torch"), environment=record)
    assert log == "2.0+cu126\n" and node.requests == []


async def test_a_rerun_on_the_same_node_installs_nothing_and_sees_an_edit(node) -> None:
    command = ("main.py", "study", "tool", "extra")
    _, record = await run(node, package(pyproject("tool")) | {"requirements.txt": "extra"}, command)
    node.requests.clear()
    files = package(pyproject("tool", more="[tool.ruff]"), version="edited") | {"requirements.txt": "extra  # why"}
    log, _ = await run(node, files, command, environment=record)
    assert log.endswith("\nedited 2.0 1.0\n") and CHANGED not in log and node.requests == []


@pytest.mark.parametrize("files", [{"requirements.txt": "tool"}, {"pyproject.toml": pyproject("tool")}])
async def test_an_upgrade_gets_todays_versions_although_the_node_has_cached_others(node, tmp_path, files) -> None:
    _, record = await run(node, files)
    write_wheel(tmp_path / "index" / "tool", "tool", "3.0")
    assert (await run(node, files, environment=UPGRADE_RECORD))[0].endswith("\n3.0\n")
    assert (await run(node, files, environment=record))[0].endswith("\n2.0\n")


async def test_a_scripts_suffix_is_not_taken_for_a_module(node, tmp_path) -> None:
    replace_on_node(tmp_path, "py", "1.0")
    assert packages_in((await run(node, script=""))[1]) == []


async def test_a_new_import_is_added_to_the_recorded_versions(node, tmp_path) -> None:
    _, record = await run(node, packages=("tool",))
    write_wheel(tmp_path / "index" / "tool", "tool", "3.0")
    _, record = await run(node, script="import einops", packages=("tool",), environment=record, home=OTHER_HOME)
    assert packages_in(record) == ["einops==1.0", "tool==2.0"]


@pytest.mark.parametrize(
    "change",
    [
        {"files": {"requirements.txt": "-r more.txt", "more.txt": "tool\nextra"}},
        {"files": {"requirements.txt": "-r more.txt", "more.txt": "tool", "pyproject.toml": pyproject("extra")}},
        {"packages": ("extra",)},
        {"variables": (("UV_PRERELEASE", "allow"),)},
    ],
    ids=["included", "project", "with", "variable"],
)
async def test_changed_requirements_are_resolved_anew_and_one_line_says_so(node, tmp_path, change) -> None:
    options = {"files": {"requirements.txt": "-r more.txt", "more.txt": "tool"}}
    _, record = await run(node, **options)
    write_wheel(tmp_path / "index" / "tool", "tool", "3.0")
    log, _ = await run(node, **options | change, environment=record, home=OTHER_HOME)
    assert log.count(CHANGED) == 1 and log.endswith("\n3.0\n")


@pytest.mark.parametrize(
    "edit", [("tool==2.0", "tool==1.5"), ("# python 3.", "# python 2.")], ids=["version", "python"]
)
async def test_a_rerun_fails_if_the_record_cannot_be_followed(node, edit) -> None:
    options = {"packages": ("tool",), "variables": (("UV_PYTHON_DOWNLOADS", "never"),)}
    _, record = await run(node, **options)
    script_exit = await (await node.job(environment=record.replace(*edit), **options)).run()
    assert script_exit.cause == "setup" and script_exit.detail.endswith("; add --upgrade")
    assert ("tool==1.5" if "tool" in edit[0] else "Python 2.") in script_exit.detail


async def test_a_restart_gets_the_same_versions_without_the_cache_and_whatever_the_script_has_written(
    node, tmp_path
) -> None:
    script = f"open('requirements.txt', 'a').write('\\nextra')\n{VERSIONS}"
    job = await node.job(script, {"requirements.txt": "tool"}, command=SCRIPT)
    await job.output()
    write_wheel(tmp_path / "index" / "tool", "tool", "3.0")
    assert (await job.output(home=OTHER_HOME, restarts=1)).endswith("\n2.0\n")


@pytest.mark.parametrize("has_lock", [False, True])
async def test_a_rerun_takes_each_package_from_its_own_source(node, tmp_path, has_lock) -> None:
    write_wheel(tmp_path / "index" / "second" / "tool", "tool", "0.5")
    wheel = write_wheel(tmp_path / "author" / "wheels", "vendored", "7.0")
    more = f'[[tool.uv.index]]\nname = "second"\nurl = "{node.index}/second"\nexplicit = true\n'
    more += f'[tool.uv.sources]\ntool = {{index = "second"}}\nvendored = {{path = "wheels/{wheel.name}"}}'
    files = {
        "pyproject.toml": pyproject(
            "tool", "vendored", f"einops @ {node.index}/einops/einops-1.0-py3-none-any.whl", more=more
        )
    }
    files = (locked(node, files) if has_lock else files) | {f"wheels/{wheel.name}": wheel.read_bytes()}
    command = (*SCRIPT, "vendored", "einops")
    _, record = await run(node, files, command)
    log, new_record = await run(node, files, command, environment=record, home=OTHER_HOME)
    assert log.endswith("\n0.5 7.0 1.0\n") and new_record == record and f"./wheels/{wheel.name}" in packages_in(record)


@needs_git
@pytest.mark.parametrize("line", ["tool @ git+{url}", "-e git+{url}#egg=tool"], ids=["plain", "editable"])
async def test_a_rerun_gets_the_commit_that_a_branch_had(node, tmp_path, line) -> None:
    folder = tmp_path / "repository"

    def commit(version: str) -> dict[str, bytes]:
        for path, text in package(pyproject(name="tool"), "tool", version=version).items():
            (folder / path).parent.mkdir(parents=True, exist_ok=True)
            (folder / path).write_text(text)
        for words in (("init", "--template="), ("add", "."), ("commit", "-m", version)):
            git(folder, *words)
        history = filter(lambda path: path.is_file(), (folder / ".git").rglob("*"))
        return {f"remote/{path.relative_to(folder / '.git')}": path.read_bytes() for path in history}

    files = {"requirements.txt": line.format(url="file:///job/remote")}
    _, record = await run(node, files | commit("first"))
    log, _ = await run(node, files | commit("second"), environment=record)
    assert log.endswith("\nfirst\n"), record


def test_a_secret_in_a_url_stays_a_variable(monkeypatch) -> None:
    monkeypatch.setenv("TOKEN", "s3cret")
    lines = ["git+https://${TOKEN}@lab.example/a.git", "b @ https://files.example/b.whl?key=${TOKEN}"]
    assert (
        without_secrets("a @ git+https://lab.example/a.git@0f", lines)
        == "a @ git+https://${TOKEN}@lab.example/a.git@0f"
    )
    assert without_secrets("b @ https://files.example/b.whl?key=s3cret", lines) == lines[1]
    assert without_secrets("s3cret==1.0", lines) == "s3cret==1.0"


async def test_a_link_in_place_of_the_record_is_not_read(node, tmp_path) -> None:
    (tmp_path / "private").write_text("the owner's")
    _, record = await run(node, command=("ln", "-sf", str(tmp_path / "private"), "/home/job/.environments/record.txt"))
    assert record == ""
