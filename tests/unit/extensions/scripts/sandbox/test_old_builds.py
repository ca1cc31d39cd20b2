"""Source packages whose build imports a module that they do not declare, with the real uv and pip."""

from __future__ import annotations

import shlex
import tarfile
import zipfile
from itertools import pairwise

import pytest

from cyxnode.extensions.scripts.buyer.hints import failure_hints
from cyxnode.extensions.scripts.sandbox.inside.old_builds import OLD_BUILD_NOTICE
from support.processes.script_packages import VERSIONS, indexed_node, use_tiny_packages, write_wheel
from support.processes.script_sandbox import needs_bubblewrap

pytestmark = [needs_bubblewrap, pytest.mark.slow]
BUILD_SYSTEM = '[build-system]\nrequires = ["setuptools"]\nbuild-backend = "backend"\nbackend-path = ["."]\n'
BACKEND = """
import zipfile

def build_wheel(wheel_directory, config_settings=None, metadata_directory=None):
    import {module}, setuptools
    with zipfile.ZipFile(f"{{wheel_directory}}/{name}-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr("{name}.py", f"version = 'setuptools-{{setuptools.version}}'")
        wheel.writestr("{name}-1.dist-info/METADATA", "Metadata-Version: 2.1\\nName: {name}\\nVersion: 1\\n")
        wheel.writestr("{name}-1.dist-info/WHEEL", "Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\nTag: py3-none-any\\n")
        wheel.writestr("{name}-1.dist-info/RECORD", "")
    return "{name}-1-py3-none-any.whl"

build_editable = build_wheel
"""
MISSING_IN_BUILD = "ModuleNotFoundError: No module named 'pkg_resources'\n[end of output]\n"
BUILD_IMPORTS = {"old": "pkg_resources", "modern": "os", "kernel": "torch"}


@pytest.fixture
def node(tmp_path, monkeypatch):
    use_tiny_packages(tmp_path, monkeypatch)
    index = tmp_path / "index"
    for version in ("70.0", "80.9"):
        with zipfile.ZipFile(write_wheel(index / "setuptools", "setuptools", version), "a") as wheel:
            wheel.writestr("pkg_resources.py", "")
    write_wheel(index / "setuptools", "setuptools", "82.0")
    write_wheel(index / "dashboard", "dashboard", "1.0", "old")
    for name, module in BUILD_IMPORTS.items():
        (source := tmp_path / "sources" / name).mkdir(parents=True)
        (source / "pyproject.toml").write_text(BUILD_SYSTEM)
        (source / "backend.py").write_text(BACKEND.format(name=name, module=module))
        (index / name).mkdir()
        with tarfile.open(index / name / f"{name}-1.tar.gz", "w:gz") as archive:
            archive.add(source, f"{name}-1")
    with indexed_node(tmp_path) as node:
        yield node


@pytest.mark.parametrize(
    "options",
    [
        {"files": {"requirements.txt": "old"}},
        {"files": {"requirements.txt": "old==1"}},
        {"files": {"requirements.txt": "dashboard"}},
        {"files": {"requirements.txt": "--prefer-binary\nold"}},
        {"files": {"requirements.txt": "--prefer-binary\nold\nsetuptools==80.9"}},
        {"files": {"pyproject.toml": '[project]\nname = "study"\nversion = "1"\ndependencies = ["old"]'}},
        {"packages": ("old",)},
    ],
    ids=["requirement", "pin", "indirect", "pip", "pinned setuptools", "project", "with"],
)
async def test_a_dependency_whose_build_imports_pkg_resources_gets_an_old_setuptools(node, options) -> None:
    assert await node.versions("old", **options) == "setuptools-80.9"


async def test_a_project_whose_build_imports_pkg_resources_in_another_file_gets_it_too(node) -> None:
    files = {
        "pyproject.toml": '[project]\nname = "study"\nversion = "1"\n' + BUILD_SYSTEM,
        "backend.py": BACKEND.format(name="study", module="pkg_resources"),
    }
    assert await node.versions("study", files=files) == "setuptools-80.9"


async def test_a_build_that_has_worked_at_its_second_try_gives_a_failed_script_no_hint(node) -> None:
    job = await node.job("raise ValueError", {"requirements.txt": "--prefer-binary\nold"})
    await job.run()
    assert "No module named 'pkg_resources'" in job.log and job.log.endswith("ValueError\n")
    assert failure_hints(job.log, "run") == []


async def test_other_builds_keep_the_latest_setuptools(node) -> None:
    assert await node.versions("modern", files={"requirements.txt": "modern"}) == "setuptools-82.0"


async def test_the_jobs_own_build_constraints_still_apply(node) -> None:
    files = {"requirements.txt": "old", "limits.txt": "setuptools!=80.9"}
    variables = (("UV_BUILD_CONSTRAINT", "/job/limits.txt"),)
    assert await node.versions("old", files=files, variables=variables) == "setuptools-70.0"


@pytest.mark.parametrize("installer", ["pip", "uv pip"])
@pytest.mark.parametrize(("package", "version"), [("kernel", "82.0"), ("old", "80.9")])
async def test_the_hint_for_a_build_in_the_users_own_command_works(node, installer, package, version) -> None:
    command = ("sh", "-c", f"{installer} install {package} && python main.py {package}")
    job = await node.job(VERSIONS, runs="command", command=command)
    assert not (await job.run()).has_succeeded
    (hint,) = failure_hints(job.log, "run")
    assert f"imports {BUILD_IMPORTS[package]}: " in hint
    options = list(pairwise(shlex.split(hint.partition("cyxnode job rerun run")[2])))
    packages = tuple(value for option, value in options if option == "--with")
    variables = tuple(tuple(value.split("=")) for option, value in options if option == "--env")
    log = await node.output(VERSIONS, runs="command", command=command, packages=packages, variables=variables)
    assert log.endswith(f"setuptools-{version}\n")


@pytest.mark.parametrize(
    ("log", "expected_hints"),
    [
        (r"RuntimeError: b'Traceback\nModuleNotFoundError: No module named `apex`'", ["--with apex"]),
        (f"{MISSING_IN_BUILD}cyxnode: {OLD_BUILD_NOTICE}\nerror: command 'gcc' failed", []),
        (MISSING_IN_BUILD, ["=0 --with 'setuptools<81'"]),
        (MISSING_IN_BUILD + "ValueError: numpy.dtype size changed", ["build imports", "numpy<2"]),
        ("Warning: numpy.dtype size changed\nModuleNotFoundError: No module named 'apex'", ["--with apex", "numpy<2"]),
    ],
    ids=["quoted", "overcome", "package name", "tolerated", "earlier warning"],
)
def test_the_hints_follow_the_order_of_a_logs_errors(log, expected_hints) -> None:
    hints = failure_hints(log, "run")
    assert len(hints) == len(expected_hints) and all(map(str.__contains__, hints, expected_hints))
