"""A project gets what plain `uv run` gives it, whatever its settings for uv are. The real uv is the reference."""

from __future__ import annotations

import subprocess
import sys

import pytest
from uv import find_uv_bin

from support.processes.script_packages import VERSIONS, indexed_node, use_tiny_packages, write_wheel
from support.processes.script_projects import locked, pyproject
from support.processes.script_sandbox import needs_bubblewrap

pytestmark = [needs_bubblewrap, pytest.mark.slow]
NAMES = ("tool", "numbers2", "einops")
SETTINGS = [
    'resolution = "lowest-direct"',
    'override-dependencies = ["tool==1.0"]',
    'constraint-dependencies = ["einops<2", "numbers2<2"]',
    'exclude-dependencies = ["einops"]',
    'dependency-metadata = [{name = "frames", version = "1.0", requires-dist = []}]',
    'pip = {require-hashes = true, no-deps = true, target = "elsewhere", python-version = "3.8"}',
    'required-version = ">=0.1"\nfind-links = ["wheels"]',
    'prerelease = "allow"',
    "no-sources = true\nsources = {tool = {path = 'missing'}}",
    "environments = [\"sys_platform == 'linux'\"]\nconflicts = []",
    "no-build = true\ncompile-bytecode = true\nlink-mode = 'symlink'\npython-preference = 'system'",
    "reinstall = true\nupgrade = true\nno-cache = true",
    'cache-dir = ".uv-cache"\nindex-strategy = "unsafe-best-match"\nfork-strategy = "fewest"',
    'dev-dependencies = ["tool<2"]',
    'default-groups = "all"\n[dependency-groups]\nlint = ["tool<2"]',
    'index = [{name = "near", url = "wheels", format = "flat", explicit = true}]\nsources = {tool = {index = "near"}}',
]


@pytest.fixture
def node(tmp_path, monkeypatch):
    use_tiny_packages(tmp_path, monkeypatch)
    for package in [
        ("frames", "1.0", "einops", "numbers2"),
        ("einops", "2.0"),
        ("einops", "3.0b1"),
        ("numbers2", "2.0"),
    ]:
        write_wheel(tmp_path / "index" / package[0], *package)
    with indexed_node(tmp_path) as node:
        yield node


def plain_versions(node, files: dict[str, str | bytes]) -> str:
    folder = node.folder.with_name("reference")
    for path, content in files.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_bytes(content.encode() if isinstance(content, str) else content)
    variables = {"UV_INDEX_URL": node.index, "UV_PYTHON": sys.executable, "HOME": str(folder)}
    command = [find_uv_bin(), "run", "-q", "main.py", *NAMES]
    return subprocess.run(
        command, cwd=folder, env=variables, check=True, stdout=subprocess.PIPE, text=True
    ).stdout.strip()


@pytest.mark.parametrize("has_lock", [False, True], ids=["open", "locked"])
@pytest.mark.parametrize("settings", SETTINGS, ids=[text.partition(" ")[0] for text in SETTINGS])
async def test_a_project_gets_the_versions_of_plain_uv(node, tmp_path, settings, has_lock) -> None:
    wheel = write_wheel(tmp_path / "author" / "wheels", "tool", "4.0")
    files = {
        "main.py": VERSIONS,
        "pyproject.toml": pyproject("tool", "frames", "numbers2", more=f"[tool.uv]\n{settings}"),
    }
    files = (locked(node, files) if has_lock else files) | {f"wheels/{wheel.name}": wheel.read_bytes()}
    assert await node.versions(" ".join(NAMES), files=files) == plain_versions(node, files)


async def test_a_script_gets_the_settings_of_its_inline_metadata(node) -> None:
    header = '# /// script\n# dependencies = ["tool", "frames"]\n'
    header += '# [tool.uv]\n# override-dependencies = ["tool==1.0"]\n# ///\n'
    assert await node.versions(" ".join(NAMES), header) == plain_versions(node, {"main.py": header + VERSIONS})


async def test_a_project_that_requires_another_uv_is_installed_with_the_nodes(node) -> None:
    files = {"pyproject.toml": pyproject("tool", more='[tool.uv]\nrequired-version = "==0.1"')}
    assert await node.versions("tool torch", files=files) == "2.0 2.0"
