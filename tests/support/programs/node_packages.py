"""Node with the packages of a lock file, for tests that drive the JavaScript of others.

They are installed once, from the lock file, into a folder that git ignores.
"""

from __future__ import annotations

import json
import shutil
import subprocess
from pathlib import Path

import pytest

from support.harness.patience import HANG_S

NODE_MAJOR_MIN = 20


def node_with(folder: Path, untried: str) -> str:
    """Path of a Node that has the packages of `folder`; skips, saying what is `untried`, where there is none."""
    found = shutil.which("node")
    npm = shutil.which("npm")
    if not found or not npm:
        pytest.skip(f"SKIPPED, NOT PASSED: node and npm are not installed, so {untried}")
    version = subprocess.run([found, "--version"], capture_output=True, text=True, check=True).stdout.strip()
    if int(version.lstrip("v").split(".")[0]) < NODE_MAJOR_MIN:
        pytest.skip(f"SKIPPED, NOT PASSED: node {version} is older than v{NODE_MAJOR_MIN}, so {untried}")
    lock = folder / "package-lock.json"
    installed = folder / "node_modules" / ".installed-lock.json"
    if not installed.exists() or installed.read_bytes() != lock.read_bytes():
        try:
            subprocess.run([npm, "ci"], cwd=folder, capture_output=True, text=True, timeout=HANG_S, check=True)
        except subprocess.CalledProcessError as failed:
            pytest.skip(f"SKIPPED, NOT PASSED: npm ci failed: {failed.stderr.strip()[-300:]}")
        except subprocess.TimeoutExpired:
            pytest.skip(f"SKIPPED, NOT PASSED: npm ci took longer than {HANG_S:g} s, so {untried}")
        shutil.copyfile(lock, installed)
    return found


def assert_no_registry(folder: Path) -> None:
    """Assert that the lock file pins packages by hash and names no registry, so that npm uses the configured one."""
    lock = json.loads((folder / "package-lock.json").read_text())
    for name, package in lock["packages"].items():
        assert "resolved" not in package
        assert not name or package["integrity"].startswith("sha512-")
