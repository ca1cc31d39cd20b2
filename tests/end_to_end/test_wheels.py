"""What the installer installs resolves to wheels on every platform. The documented uv command works."""

import json
import os
import re
import shlex
import subprocess
import sys
import tomllib
from functools import partial
from pathlib import Path

import pytest
from pip._internal.models.index import PyPI

from cyxnode.install import PYTHONS, package_name
from support.harness.patience import HANG_S
from support.processes.commands import environment

pytestmark = [pytest.mark.slow, pytest.mark.long]
ROOT = Path(__file__).resolve().parents[2]
PLATFORMS = ["aarch64-apple-darwin", "x86_64-pc-windows-msvc", "aarch64-manylinux_2_28", "x86_64-manylinux_2_28"]
TEST_EXTRAS = ("dev", "llama", "ollama", "ray", "references", "tensorboard", "wandb")
PURE_PYTHON_SOURCES = ("varint", "python-baseconv")  # published without a wheel, and need no compiler
# If an index sends no caching headers, uv would fetch every page and build those two again for each case.
CACHED_INDEX = """[[index]]
default = true
cache-control = { api = "max-age=3600", files = "max-age=3600" }
"""


@pytest.fixture(scope="module")
def pip_settings():
    listed = subprocess.run([sys.executable, "-m", "pip", "config", "list"], capture_output=True, text=True, check=True)
    pairs = (line.partition("=") for line in sorted(listed.stdout.splitlines(), reverse=True))  # `:env:` comes last
    return {key.rpartition(".")[2]: value.strip("'") for key, _, value in pairs}


@pytest.fixture(scope="module")
def uv_settings(pip_settings, tmp_path_factory):
    """pip's index and certificates, as the variables that uv reads, and a cache that starts empty."""
    names = {"index-url": "UV_DEFAULT_INDEX", "cert": "SSL_CERT_FILE"}
    found = {variable: pip_settings[key] for key, variable in names.items() if key in pip_settings}
    return found | {"UV_CACHE_DIR": str(tmp_path_factory.mktemp("uv"))}


@pytest.mark.parametrize("python", PYTHONS)
@pytest.mark.parametrize("platform", PLATFORMS)
def test_an_installation_needs_no_compiler(platform, python, uv_settings, tmp_path):
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"]
    names = ["data", "finetune", *(TEST_EXTRAS if platform == "x86_64-manylinux_2_28" else ())]
    requirements = project["dependencies"] + [requirement for name in names for requirement in extras[name]]
    requirements.append("deno")  # the build hook requires it on these platforms
    (tmp_path / "wanted.txt").write_text("\n".join(requirements))
    command = [sys.executable, "-m", "uv", "pip", "compile", "wanted.txt"]
    command += ["--override", ROOT / "packaging" / "uv-overrides.txt"]
    command += ["--constraint", ROOT / "constraints.txt", "--python-platform", platform, "--python-version", python]
    command += ["--only-binary", ":all:", *(f"--no-binary={name}" for name in PURE_PYTHON_SOURCES)]
    command += ["--python", sys.executable, "--quiet", "--no-annotate", "--no-header"]
    variables = os.environ | uv_settings | {"MACOSX_DEPLOYMENT_TARGET": "14.0"}
    index = variables.pop("UV_DEFAULT_INDEX", PyPI.simple_url)
    (tmp_path / "uv.toml").write_text(f"{CACHED_INDEX}url = {json.dumps(index)}\n")
    done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=8 * HANG_S)
    assert done.returncode == 0, done.stderr
    resolved = set(map(package_name, done.stdout.splitlines()))
    assert {"libp2p", "torch", "solders"} <= resolved
    assert ("plyvel" in resolved) == (platform == "x86_64-manylinux_2_28" and python in ("3.11", "3.12"))


def test_the_documented_uv_command_installs_a_working_program(pip_settings, uv_settings, tmp_path):
    (line,) = re.findall(r"^uv tool install .*", (ROOT / "docs/guides/installing.md").read_text(), re.MULTILINE)
    variables = environment(tmp_path) | uv_settings | {"CC": "false", "CXX": "false", "UV_PYTHON": sys.executable}
    variables |= {"UV_TOOL_DIR": str(tmp_path / "tools"), "UV_TOOL_BIN_DIR": str(tmp_path / "bin")}
    variables.pop("PYTHONPATH", None)
    variables.pop("PYTHONDONTWRITEBYTECODE", None)
    wheel_folders = [f"--find-links={folder}" for folder in pip_settings.get("find-links", "").split()]
    run = partial(subprocess.run, env=variables, stdout=subprocess.PIPE, timeout=8 * HANG_S, check=True)
    run([sys.executable, "-m", *shlex.split(line), *wheel_folders], cwd=ROOT)
    demo = run([tmp_path / "bin" / "cyxnode", "demo", "--nodes", "2", "--json"], cwd=tmp_path)
    assert json.loads(demo.stdout)["outcome"] == "completed"
