"""pyproject.toml declares what the package imports and nothing else, and hints name packages that exist."""

import ast
import re
import sys
import tomllib
from importlib.metadata import packages_distributions
from pathlib import Path

import pytest
from hatchling.builders.wheel import WheelBuilder
from packaging.specifiers import SpecifierSet

from cyxnode.install import PYTHONS, SKIPPED_REQUIREMENTS, package_name, pinned_versions, satisfies

ROOT = Path(__file__).resolve().parents[3]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
REQUIRED = {package_name(text) for text in PROJECT["dependencies"]}
EXTRAS = {extra: {package_name(text) for text in texts} for extra, texts in PROJECT["optional-dependencies"].items()}
IMPORTED_BY_OTHERS = {"python-multipart", "pip", "uv"}  # Starlette parses uploads with the first; scripts run the rest
MAY_NEED_DEV = {"node/status/page/bundle.py", "ledger/program/build.py"}
MAY_NEED_DEV |= {"extensions/scripts/sandbox/inside/notebook.py"}  # A notebook's sandbox installs what this imports.


def imports(node):
    """Top-level names of the absolute imports that can run, which those under `if TYPE_CHECKING` cannot."""
    if isinstance(node, ast.Import):
        yield from (alias.name.partition(".")[0] for alias in node.names)
    elif isinstance(node, ast.ImportFrom) and not node.level:
        yield node.module.partition(".")[0]
    elif not (isinstance(node, ast.If) and ast.unparse(node.test).endswith("TYPE_CHECKING")):
        for child in ast.iter_child_nodes(node):
            if not isinstance(child, ast.expr):
                yield from imports(child)


@pytest.fixture(scope="module")
def importers():
    """Map each third-party distribution to the files of the wheel that import it."""
    paths = [Path(file.path) for file in WheelBuilder(str(ROOT)).recurse_included_files() if file.path.endswith(".py")]
    own = {"cyxnode", *(path.stem for path in paths if path.parent.name == "examples")}
    distributions = packages_distributions()
    found = {}
    for path in paths:
        for module in set(imports(ast.parse(path.read_text()))) - own - sys.stdlib_module_names:
            name = "protobuf" if module == "google" else distributions.get(module, [module])[0]
            found.setdefault(package_name(name), set()).add(path.relative_to(ROOT).as_posix())
    return found


@pytest.mark.slow
def test_every_imported_package_is_declared(importers):
    for_users = REQUIRED.union(*(names for extra, names in EXTRAS.items() if extra != "dev"))
    undeclared = {
        name: files
        for name, files in importers.items()
        if name not in for_users and not (name in EXTRAS["dev"] and files <= MAY_NEED_DEV)
    }
    assert undeclared == {}


@pytest.mark.slow
def test_every_required_package_is_imported(importers):
    assert REQUIRED - importers.keys() == IMPORTED_BY_OTHERS


def test_every_required_package_has_a_tested_version():
    pins = pinned_versions()
    assert REQUIRED - pins.keys() == set()
    assert pins.keys() & SKIPPED_REQUIREMENTS <= REQUIRED
    assert all(re.fullmatch(r"[\w.]+", version) for version in pins.values())


def test_every_tested_version_is_within_its_bounds():
    pins = pinned_versions()
    for texts in PROJECT["dependencies"], *PROJECT["optional-dependencies"].values():
        pinned = [text for text in texts if package_name(text) in pins]
        assert [text for text in pinned if not satisfies(pins[package_name(text)], text)] == []


def test_uv_and_the_installer_agree_on_skipped_packages_and_pythons():
    _comment, *overrides = (ROOT / "packaging" / "uv-overrides.txt").read_text().splitlines()
    assert tuple(map(package_name, overrides)) == SKIPPED_REQUIREMENTS
    assert all(line.endswith("'never'") or line in PROJECT["dependencies"] for line in overrides)
    assert tuple(SpecifierSet(PROJECT["requires-python"]).filter(f"3.{minor}" for minor in range(30))) == PYTHONS


def test_nothing_tells_users_to_download_cyxnode_by_name():
    """cyxnode is not on PyPI. `cyxnode.common.hints.extra_command` gives the command that installs an extra."""
    by_name = re.compile(r"""cyxnode\[[a-z,]+\]|pipx? install (-\S+ )*['"]?cyxnode(?![-\w./])""")
    shipped = [Path(file.path) for file in WheelBuilder(str(ROOT)).recurse_included_files()]
    others = [path for folder in ("docs", "packaging", "benchmarks", "scripts") for path in (ROOT / folder).rglob("*")]
    texts = [path for path in (*shipped, *others) if path.is_file() and path.suffix not in (".pyc", ".so", ".png")]
    found = [path for path in (*texts, ROOT / "README.md") if by_name.search(path.read_text(errors="replace"))]
    assert found == []
