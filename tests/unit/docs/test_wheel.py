"""What an installed cyxnode holds: everything that it reads at run time, and nothing that belongs to the checkout."""

from __future__ import annotations

import os
import zipfile
from pathlib import Path

import pytest
from hatchling.builders.wheel import WheelBuilder

pytestmark = pytest.mark.slow
ROOT = Path(__file__).resolve().parents[3]
NEEDED = (
    "py.typed",
    "ledger/program/contracts.so",
    "ledger/program/contracts.so.sha256",
    "ledger/program/contracts.c",
    "ledger/program/contracts/layout.h",
    "ledger/program/contracts.codama.json",
    "examples/digits.py",
    "examples/tiny_lm.txt",
    "executor/program/operations.tsv",
    "node/status/page/static/index.html",
    "node/status/page/static/licenses.txt",
    "node/status/grafana.json",
    "executor/kernels/kernels.cu",
    "constraints.txt",
    "install.py",
    "docs/guides/studio.md",
    "cli/main.py",
)


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> set[str]:
    """Paths inside the wheel, below `cyxnode/`."""
    (file,) = WheelBuilder(str(ROOT)).build(directory=str(tmp_path_factory.mktemp("wheel")), versions=["standard"])
    with zipfile.ZipFile(file) as archive:
        paths = {name for name in archive.namelist() if ".dist-info/" not in name}
    assert all(path.startswith("cyxnode/") for path in paths), "something is installed beside the package"
    return {path.removeprefix("cyxnode/") for path in paths}


@pytest.mark.parametrize("path", NEEDED)
def test_the_wheel_holds_what_is_read_at_run_time(wheel: set[str], path: str) -> None:
    assert path in wheel


def test_the_wheel_holds_every_file_of_the_package(wheel: set[str]) -> None:
    package = ROOT / "src" / "cyxnode"
    files = {path for link in package.iterdir() for path in (link, *link.rglob("*")) if path.is_file()}
    needed = {path.relative_to(package).as_posix() for path in files if "__pycache__" not in path.parts}
    assert needed - wheel == set()


def test_the_wheel_holds_no_tests_and_no_tools(wheel: set[str]) -> None:
    for folder in ("tests", "benchmarks", "scripts", "docs/internals", "docs/pictures", "src", ".ci", "web"):
        assert not [path for path in wheel if path.startswith(f"{folder}/")]


def test_every_linked_folder_is_in_the_wheel(wheel: set[str]) -> None:
    linked = {path.name for path in (ROOT / "src" / "cyxnode").iterdir() if path.is_dir() and path.name[0] != "_"}
    assert linked <= {path.partition("/")[0] for path in wheel}
    assert {os.readlink(ROOT / "src" / "cyxnode" / name) for name in linked} == {f"../../{name}" for name in linked}


def test_the_demo_finds_its_example_in_the_package() -> None:
    from cyxnode.cli.demo.examples import example_order

    assert example_order().relative_to(ROOT).as_posix() in NEEDED
