"""Builds a release and downloads its packages into a temporary folder, without changing the environment."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import zipfile
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path

from ...common.installer import FAILURE_LINES, InstallError, installed_versions, pinned_versions, torch_sources


@dataclass(frozen=True, slots=True)
class StagedRelease:
    """A wheel of cyxnode, unpacked into `files`. `commit` is set if it was built from a git URL."""

    wheel: Path
    files: Path
    downloads: Path
    version: str
    extras: tuple[str, ...]
    commit: str

    def changed_pins(self) -> dict[str, str]:
        """Return this release's tested version of each package that is installed in another version."""
        versions = installed_versions()
        pins = pinned_versions(self.files / "cyxnode" / "constraints.txt")
        return {name: pin for name, pin in pins.items() if versions.get(name, pin).partition("+")[0] != pin}

    def download_changed_packages(self) -> None:
        """Download ahead to shorten the services' pause. A failure shows later, if the package is really needed."""
        pins = [f"{name}=={pin}" for name, pin in self.changed_pins().items() if name not in ("torch", "xllamacpp")]
        if pins:
            print("Downloading the packages that have changed.", flush=True)
            self._download(*pins)

    def download_torch(self, build: str, index: str) -> None:
        """Download the tested PyTorch if it is not installed. Raises InstallError if it does not come in this build."""
        if version := self.changed_pins().get("torch"):
            print(f"Downloading PyTorch {version}.", flush=True)
            if not any(self._download(*source) for source in torch_sources(build, version, index)):
                fix = "choose another --torch, or give a mirror with --torch-index URL"
                raise InstallError(f"--update: the {build} build of PyTorch {version} is not available", fix=fix)

    def install_dependencies(self, arguments: list[str]) -> None:
        """Run this release's own installer from the unpacked files, while the former cyxnode is still installed."""
        links = f"{self.downloads.as_uri()} {os.environ.get('PIP_FIND_LINKS') or _configured_links()}"
        variables = os.environ | {"PYTHONPATH": str(self.files), "PIP_FIND_LINKS": links.strip()}
        command = [sys.executable, "-P", "-m", "cyxnode.install", "--staged", *arguments]
        if subprocess.run(command, env=variables, check=False).returncode:
            message = f"--update: the dependencies of {self.version} were not installed, so cyxnode was not replaced"
            raise InstallError(message, fix="see the message above, then update again")

    def _download(self, *arguments: str) -> bool:
        return _pip("download", "--no-deps", "--dest", str(self.downloads), *arguments).returncode == 0


def stage_release(source: str, folder: Path) -> StagedRelease:
    """Build or copy the wheel of `source` into `folder`, and unpack it there."""
    process = _pip("wheel", "--no-deps", "--wheel-dir", str(folder), source)
    if process.returncode:
        print(*process.stdout.splitlines()[-FAILURE_LINES:], sep="\n", flush=True)
        raise InstallError("--update: pip could not build the new release", fix="see its message above")
    wheel = next(folder.glob("cyxnode-*.whl"), None)
    if wheel is None:
        raise InstallError("--update: SOURCE is another package", fix="give a checkout, wheel or git URL of cyxnode")
    files = folder / "files"
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(files)
    downloads = folder / "downloads"
    downloads.mkdir()
    distribution = metadata.Distribution.at(next(files.glob("*.dist-info")))
    extras = tuple(distribution.metadata.get_all("Provides-Extra") or ())
    commit = re.search(r"Resolved .* to commit (\w+)", process.stdout)
    return StagedRelease(wheel, files, downloads, distribution.version, extras, commit[1] if commit else "")


def _configured_links() -> str:
    """Return `find-links` of pip's configuration files, which the environment variable would hide."""
    values = re.findall(r"^(?:global|install)\.find-links='(.*)'$", _pip("config", "list").stdout, re.MULTILINE)
    return " ".join(values).replace("\\n", " ")


def _pip(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-P", "-m", "pip", "--disable-pip-version-check", *arguments]
    return subprocess.run(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace", check=False
    )
