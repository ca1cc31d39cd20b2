"""A project that excludes the node's Python gets another one. Here that is the system's, which the sandbox sees."""

from __future__ import annotations

import platform
import subprocess
import sys
from pathlib import Path

import pytest

from cyxnode.extensions.scripts.sandbox.inside.other_python import python_requests
from cyxnode.extensions.scripts.sandbox.inside.project import Project
from support.processes.script_packages import VERSIONS, indexed_node, use_tiny_packages
from support.processes.script_sandbox import needs_bubblewrap

NODE_VERSION = platform.python_version()
MINOR = sys.version_info.minor
SCRIPT = f"import einops, platform\nprint(platform.python_version())\n{VERSIONS}"
NO_DOWNLOAD = (("UV_PYTHON_DOWNLOADS", "never"),)


@pytest.fixture
def node(tmp_path, monkeypatch):
    use_tiny_packages(tmp_path, monkeypatch)
    with indexed_node(tmp_path) as node:
        yield node


@pytest.fixture
def other_version() -> str:
    version = subprocess.getoutput("/usr/bin/python3 -V").removeprefix("Python ")
    if version == NODE_VERSION or not version.startswith("3."):
        pytest.skip("the system has no Python of another version")
    return version


def pyproject(versions: str, *dependencies: str) -> dict[str, str]:
    text = f'[project]\nname = "study"\nversion = "1"\nrequires-python = "{versions}"\n'
    return {"pyproject.toml": f"{text}dependencies = {list(dependencies)}\n"}


@pytest.mark.parametrize(
    ("versions", "pinned", "chosen", "first_request"),
    [
        (">=3.9", "3.9", "", None),
        (f">=3.{MINOR + 1}", "", "", f">=3.{MINOR + 1},==3.{MINOR + 1}.*"),
        ("<3.11", "", "", "<3.11,==3.10.*"),
        ("<3.11", "3.9.2", "", "<3.11,==3.9.*"),
        ("<3.11", "", f"3.{MINOR}", None),
        (">=3.9", "", "3.1", "3.1"),
    ],
)
def test_the_nearest_version_that_fits_is_asked_for(tmp_path: Path, versions, pinned, chosen, first_request) -> None:
    (tmp_path / ".python-version").write_text(pinned)
    project = Project(tmp_path, {"project": {"requires-python": versions}})
    assert next(iter(python_requests(project, chosen=chosen)), None) == first_request


@needs_bubblewrap
@pytest.mark.slow
@pytest.mark.parametrize("source", ["project", "variable", "uv run", "metadata"])
async def test_a_job_gets_the_python_that_it_asks_for(node, other_version, source) -> None:
    script = SCRIPT
    files = pyproject(
        f"=={other_version}" if source == "project" else ">=3.8", "tool<2", *["einops"] * (source == "uv run")
    )
    options = {"command": ("main.py", "tool", "numbers2", "plots"), "packages": ("numbers2",), "variables": NO_DOWNLOAD}
    if source == "variable":
        options["variables"] += (("UV_PYTHON", other_version),)
    elif source == "uv run":
        command = ("uv", "run", "--python", other_version, "--with", "numbers2", *options["command"])
        options |= {"runs": "command", "command": command}
    elif source == "metadata":
        lines = f'# requires-python = "=={other_version}"\n# dependencies = ["tool<2", "einops"]'
        script = f"# /// script\n{lines}\n# ///\n{SCRIPT}"
    log = await node.output(script, files, **options)
    assert log.endswith(f"\n{other_version}\n1.0 1.0 None\n"), log


@needs_bubblewrap
@pytest.mark.slow
async def test_a_job_that_cannot_be_installed_on_another_python_gets_the_nodes(node, other_version) -> None:
    files = pyproject(f"=={other_version}", "plots")  # Only the node has it.
    log = await node.output(SCRIPT, files, command=("main.py", "plots"), variables=NO_DOWNLOAD)
    assert f"so the job gets the node's {NODE_VERSION}" in log and log.endswith(f"\n{NODE_VERSION}\n1.0\n")
    assert log.count("gets the node's") == 1


@needs_bubblewrap
@pytest.mark.slow
@pytest.mark.parametrize("source", ["project", "uv run", "metadata"])
async def test_without_a_fitting_python_a_job_gets_the_nodes_and_is_told(node, source) -> None:
    header = '# /// script\n# requires-python = "==3.8.1"\n# dependencies = ["einops"]\n# ///\n' * (
        source == "metadata"
    )
    files = pyproject("==3.8.1" if source == "project" else ">=3.8", "einops")
    launcher = ("uv", "run", "--python", "3.8.1") if source == "uv run" else ()
    options = {"runs": "command" if launcher else "script", "command": (*launcher, "main.py", "plots")}
    log = await node.output(header + SCRIPT, files, variables=NO_DOWNLOAD, **options)
    assert "3.8.1, which uv can neither find nor download" in log and log.endswith(f"\n{NODE_VERSION}\n1.0\n")


@needs_bubblewrap
@pytest.mark.slow
@pytest.mark.parametrize("launcher", [(), ("uv", "run")], ids=["script", "uv run"])
async def test_the_fallback_to_the_nodes_python_is_announced_once(node, launcher) -> None:
    options = {"runs": "command" if launcher else "script", "command": (*launcher, "main.py", "plots")}
    log = await node.output(SCRIPT, pyproject("==3.8.1", "einops"), variables=NO_DOWNLOAD, **options)
    assert log.count(f"gets the node's {NODE_VERSION}") == 1, log
