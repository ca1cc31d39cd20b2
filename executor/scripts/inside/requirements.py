"""Installs a script's requirements with pip, as a layer on top of the node's packages (see `environment.py`)."""

from __future__ import annotations

import fcntl
import hashlib
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Sequence
from pathlib import Path

from packaging.requirements import InvalidRequirement, Requirement
from packaging.specifiers import InvalidSpecifier, SpecifierSet
from packaging.utils import canonicalize_name

from . import CACHE, HOME
from .conflicts import installed_packages, without_conflicts
from .environment import SetupFailed, create_environment, say, site_packages

_TORCH_COMPANIONS = ("torchvision", "torchaudio")  # Each release works with one release and one build of PyTorch.
_INDEX_OPTIONS = ("-i ", "--index-url", "--extra-index-url", "--pre", "--hash", "--trusted-host")
_COMPLETE = "layers.json"


def install_requirements(
    metadata: str | None, file: Path | None, packages: Sequence[str], node_folders: list[str]
) -> list[str]:
    """Install the requirements, unless an earlier job has. Return the folders of packages that the script gets."""
    packages = [*([] if metadata is None else _dependencies(metadata)), *packages]
    lines = [*packages, *(_read_lines(file) if file else ())]
    if not lines:
        return node_folders
    pip_settings = sorted((name, value) for name, value in os.environ.items() if name.startswith("PIP_"))
    node_packages = [sorted(os.listdir(folder)) for folder in node_folders]
    key = hashlib.sha256(json.dumps([lines, pip_settings, sys.version, node_folders, node_packages]).encode())
    is_reusable = not any(map(_depends_on_job, lines))
    environment = Path(CACHE if is_reusable else HOME, "environments", key.hexdigest()[:32])
    environment.parent.mkdir(exist_ok=True)
    with environment.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (environment / _COMPLETE).exists():
            say("Installing the script's requirements.")
            shutil.rmtree(environment, ignore_errors=True)
            python = create_environment(environment, node_folders)
            _install(python, [*(("-r", str(file)) if file else ()), "--", *packages], node_folders)
            own_folder = str(site_packages(environment))
            layers = [own_folder, *without_conflicts(own_folder, node_folders, lines, environment / "node")]
            create_environment(environment, layers[1:])
            (environment / "layers.new").write_text(json.dumps(layers))
            (environment / "layers.new").replace(environment / _COMPLETE)
        return list(json.loads((environment / _COMPLETE).read_text()))


def _dependencies(metadata: str) -> list[str]:
    """Return the dependencies in a script's inline metadata, after checking its `requires-python`."""
    try:
        table = tomllib.loads(metadata)
        versions = SpecifierSet(str(table.get("requires-python", "")))
    except (tomllib.TOMLDecodeError, InvalidSpecifier) as error:
        raise SetupFailed(f"the script's `# /// script` block cannot be read: {error}") from None
    if not versions.contains(platform.python_version(), prereleases=True):
        fix = "change its `requires-python`, or use another node"
        raise SetupFailed(
            f"the script requires Python {versions}, and this node has {platform.python_version()}; {fix}"
        )
    dependencies = table.get("dependencies", [])
    if not isinstance(dependencies, list) or not all(isinstance(text, str) for text in dependencies):
        raise SetupFailed("`dependencies` in the script's `# /// script` block must be a list of strings")
    if "uv" in table.get("tool", ()):
        say("The script's [tool.uv] settings are ignored, because pip installs its dependencies.")
    return dependencies


def _read_lines(file: Path) -> list[str]:
    """Return the lines of a requirements file without comments. PowerShell writes such files in UTF-16."""
    data = file.read_bytes()
    text = data.decode("utf-16" if data.startswith((b"\xff\xfe", b"\xfe\xff")) else "utf-8-sig", errors="replace")
    return [requirement for line in text.splitlines() if (requirement := re.sub(r"(^|\s)#.*", "", line).strip())]


def _depends_on_job(line: str) -> bool:
    """Return whether a requirement may mean something else in the next job: a file, a variable or a Git branch."""
    if line.startswith(_INDEX_OPTIONS):
        return "${" in line or "file:" in line
    try:
        requirement = Requirement(line.removesuffix("\\").partition(" --")[0])
    except InvalidRequirement:
        return True
    if requirement.url is None:
        return os.path.isfile(requirement.name)
    return not re.fullmatch(r"https?://[^$]+\.whl|git\+https://[^$]+@[0-9a-f]{40}", requirement.url)


def _install(python: Path, arguments: list[str], node_folders: list[str]) -> None:
    """Install with the node's PyTorch if possible. pip alone would replace it to get the latest torchvision."""
    torch = installed_packages(node_folders).get("torch")
    if torch is not None and _accepts_torch(python, arguments, torch.version):
        constraints = python.parent.parent / "constraints.txt"
        constraints.write_text(f"torch=={torch.version}\n")
        if _pip(python, "-c", str(constraints), *arguments):
            if _match_torch_build(python, torch.version):
                return
            arguments = [*arguments, f"torch==={torch.version.partition('+')[0]}"]
        say(f"That did not work with the node's PyTorch {torch.version}, so pip may now install another.")
    if not _pip(python, *arguments):
        raise SetupFailed("pip could not install the script's requirements; its messages are in the job's log")


def _accepts_torch(python: Path, arguments: list[str], version: str) -> bool:
    """Return whether the packages that are named directly accept a version of PyTorch.

    If one does not, holding that version would make pip go back to some ancient release of the package that does.
    """
    with tempfile.NamedTemporaryFile() as report:
        if not _pip(python, "--dry-run", "--no-deps", "--report", report.name, *arguments, is_quiet=True):
            return False
        planned_packages = [entry["metadata"] for entry in json.loads(Path(report.name).read_bytes())["install"]]
    for package in planned_packages:
        name = canonicalize_name(package["name"])
        if name == "torch":
            return False
        for text in () if name in _TORCH_COMPANIONS else package.get("requires_dist", ()):
            if re.match(r"torch(?![\w.-])", text):
                requirement = Requirement(text)
                is_needed = requirement.marker is None or requirement.marker.evaluate({"extra": ""})
                if is_needed and not requirement.specifier.contains(version, prereleases=True):
                    return False
    return True


def _match_torch_build(python: Path, torch_version: str) -> bool:
    """Replace PyPI's companions of PyTorch if they do not load with the node's build. Return whether all load."""
    build = torch_version.partition("+")[2]
    packages = installed_packages([str(site_packages(python.parent.parent))])
    for name in _TORCH_COMPANIONS if build else ():
        if name in packages and subprocess.call([python, "-I", "-c", f"import {name}"], stderr=subprocess.DEVNULL):
            index = f"--index-url=https://download.pytorch.org/whl/{build}"
            if not _pip(python, "--no-deps", "--retries=1", index, f"{name}=={packages[name].version}+{build}"):
                return False
    return True


def _pip(python: Path, *arguments: str, is_quiet: bool = False) -> bool:
    """Run `pip install`, and return whether it has succeeded. Its lines about what it leaves unchanged are dropped."""
    command = [
        str(python),
        "-P",
        "-m",
        "pip",
        "install",
        "--no-warn-script-location",
        "--no-warn-conflicts",
        *arguments,
    ]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, errors="replace") as pip:
        for line in pip.stdout or ():
            if not is_quiet and not re.match(r"\s*(Requirement already|Not uninstalling|Can't uninstall)", line):
                print(line, end="", flush=True)
    return not pip.returncode
