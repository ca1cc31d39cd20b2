"""Tests both ends of the version ranges in pyproject.toml, each in a new environment.

The lowest end has the oldest allowed version of each direct dependency, and the highest end the newest of all packages.
Both have the extras for users. uv installs PyPI's build of PyTorch, unless UV_TORCH_BACKEND=cpu chooses a smaller one.

Each runs the demo, a tiny fine-tuning and some tests, but neither Ray nor llama.cpp. That needs about 13 GB. `make
test-bounds ARGS="--only lowest --keep FOLDER"` keeps one environment to examine.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterable, Mapping
from pathlib import Path

from packaging.requirements import Requirement
from packaging.version import Version

from cyxnode.install import DEVELOPER_EXTRAS, PYTHONS, package_name, pinned_versions

ROOT = Path(__file__).resolve().parents[1]
RESOLUTIONS = {"lowest": "lowest-direct", "highest": "highest"}
TEST_TOOLS = ("anthropic", "hypothesis", "jsonschema", "jsonschema_rs", "openai", "pip", "pytest", "pytest-trio")
TESTS = (
    "tests/end_to_end/test_demo.py::test_the_demo_prints_one_object_with_everything",
    "tests/end_to_end/test_demo.py::test_the_receipt_verifies_offline",
    "tests/end_to_end/test_finetune_command.py::test_a_folder_is_fine_tuned_from_python",
    "tests/unit/cli/test_config.py",
    "tests/unit/cli/test_help.py",
    "tests/unit/client/training/test_reporters.py",
    "tests/unit/client/training/test_run.py",
    "tests/unit/extensions/serving/backends/test_ollama.py",
    "tests/unit/gateway/test_app.py",
    "tests/unit/gateway/test_batches.py",
    "tests/unit/gateway/test_server.py",
    "tests/unit/prepare/readers/test_chats.py",
    "tests/unit/prepare/readers/test_pictures.py",
    "tests/unit/prepare/readers/test_sources.py",
    "tests/unit/prepare/readers/test_spreadsheets.py",
    "tests/unit/prepare/readers/test_tables.py",
)
IMPORT_EVERY_MODULE = """
import importlib, pkgutil, re, cyxnode
# `ledger.program` holds the Solana program and its build tools. Only Python 3.14 has the package of `upnp_fallback`.
left_out = re.compile("ledger.program|upnp_fallback|examples|__main__")
names = [module.name for module in pkgutil.walk_packages(cyxnode.__path__, "cyxnode.")]
print(len([importlib.import_module(name) for name in names if not left_out.search(name)]), "modules were imported")
"""


def untried_bounds(requirements: Iterable[Requirement], versions: Mapping[str, str]) -> list[str]:
    """Describe each requirement that allows an older version than the one that was resolved."""
    problems = []
    for requirement in requirements:
        version = versions.get(package_name(requirement.name), "").partition("+")[0]
        bounds = [Version(bound.version) for bound in requirement.specifier if bound.operator in (">=", "==")]
        if version and Version(version) not in bounds:
            problems.append(f"{requirement} resolves to {version} (fix: make that its lower bound in pyproject.toml)")
    return problems


def succeeds(*command: str | Path) -> bool:
    variables = os.environ | {"PYTHONHASHSEED": "0", "CYXNODE_UPNP": "0"}
    return subprocess.run(command, cwd=ROOT, env=variables, check=False).returncode == 0


def check_end(end: str, folder: Path) -> list[str]:
    """Build the environment of one end in `folder`, test it, and return what is wrong."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    extras = {name: texts for name, texts in project["optional-dependencies"].items() if name not in DEVELOPER_EXTRAS}
    requirements = [Requirement(text) for texts in (project["dependencies"], *extras.values()) for text in texts]
    python = folder / "bin" / "python"
    resolved = folder / "resolved.txt"
    uv = (sys.executable, "-m", "uv", "--quiet")
    target = ("--python", python, "--overrides", "packaging/uv-overrides.txt")
    resolution = ("--resolution", RESOLUTIONS[end], *(f"--extra={extra}" for extra in extras))
    # Old versions have no wheels for new Pythons. The test tools are added afterwards, so that they move no version.
    steps = (
        ("venv", "--allow-existing", "--python", PYTHONS[0] if end == "lowest" else sys.executable, folder),
        ("pip", "compile", *target, *resolution, "--upgrade", "--output-file", resolved, "pyproject.toml"),
        ("pip", "install", *target, "--requirements", resolved, "--editable", ".", *TEST_TOOLS),
    )
    if not all(succeeds(*uv, *step) for step in steps):
        return ["the environment could not be built"]
    versions = pinned_versions(resolved)
    direct = sorted(versions.keys() & {package_name(requirement.name) for requirement in requirements})
    print(", ".join(f"{name} {versions[name]}" for name in direct), flush=True)
    problems = untried_bounds(requirements, versions) if end == "lowest" else []
    if not succeeds(python, "-P", "-c", IMPORT_EVERY_MODULE):
        problems.append("a module cannot be imported")
    # Libraries of different ages warn about each other, which is no failure.
    if not succeeds(python, "-m", "pytest", "-q", "--tb=short", "-o", "filterwarnings=", "-m", "not soak", *TESTS):
        problems.append("tests failed")
    return problems


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=RESOLUTIONS, help="test one end")
    parser.add_argument("--keep", type=Path, metavar="FOLDER", help="keep the environments there, to examine a failure")
    options = parser.parse_args()
    errors = []
    for end in [options.only] if options.only else RESOLUTIONS:
        print(f"== the {end} versions", flush=True)
        with tempfile.TemporaryDirectory(prefix="cyxnode-bounds-") as temporary:
            folder = Path(options.keep or temporary).absolute() / end
            errors += [f"error: {end}: {problem}" for problem in check_end(end, folder)]
    sys.exit("\n".join(errors) or 0)


if __name__ == "__main__":
    main()
