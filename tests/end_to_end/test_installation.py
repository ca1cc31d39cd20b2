"""`install.py` installs a clone, a wheel and a git URL on the newest supported Python, without extras or a compiler.

The tests share one environment, so the dependencies are downloaded once, by whichever test comes first. A new
installation must compile its modules, which makes its demo costly. So only the clone runs one here, and test_wheels.py
runs that of an installed wheel.
"""

import json
import shlex
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from hatchling.builders.wheel import WheelBuilder

from cyxnode.install import PYPI_TORCH_BUILD, PYTHONS
from support.harness.patience import HANG_S
from support.processes.commands import environment
from support.programs.installed_programs import installed_program

pytestmark = [pytest.mark.slow, pytest.mark.long]
ROOT = Path(__file__).resolve().parents[2]
NEWEST_PYTHON = PYTHONS[-1]
PROGRAMS = ("sh", "make", "touch", "git", "git-upload-pack", "bwrap", "uname")
PAGE = "node/status/page/static"
# A `make` that has started the tests would pass its options and variables on.
UNSET_VARIABLES = ("PYTHONPATH", "PYTHONDONTWRITEBYTECODE", "MAKEFLAGS", "MFLAGS", "MAKELEVEL")


class BareMachine:
    """A Python, a PATH without compilers or Node, and no cache of wheels that were built earlier."""

    def __init__(self, folder, base_python):
        self.folder = folder
        self.base_python = base_python
        self.venv = folder / "venv"
        self.python = self.venv / "bin" / "python"
        self.packages = self.venv / "lib" / f"python{NEWEST_PYTHON}" / "site-packages"
        (folder / "bin").mkdir()
        for program in filter(None, map(shutil.which, PROGRAMS)):
            (folder / "bin" / Path(program).name).symlink_to(program)
        self.variables = {name: value for name, value in environment(folder).items() if name not in UNSET_VARIABLES}
        self.variables |= {"PATH": str(folder / "bin"), "CC": "false", "CXX": "false"}
        self.variables |= {"PIP_NO_CACHE_DIR": "1", "PIP_COMPILE": "0"}

    def run(self, *command):
        done = subprocess.run(
            command, cwd=self.folder, env=self.variables, capture_output=True, text=True, timeout=8 * HANG_S
        )
        assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-2000:]
        return done

    def install(self, source):
        """Install with a copy of `install.py` that lies outside any checkout."""
        installer = shutil.copy(ROOT / "install.py", self.folder)
        options = ["--python", self.base_python, "--venv", self.venv]
        options += ["--torch", PYPI_TORCH_BUILD, "--torch-index", (self.folder / "nowhere").as_uri()]
        self.run(sys.executable, installer, source, *options)
        assert not (self.packages / "fastecdsa").exists()
        assert (self.packages / "cyxnode" / "ledger" / "program" / "contracts.so").is_file()
        assert (self.packages / "cyxnode" / PAGE / "index.html").is_file()


@pytest.fixture(scope="module")
def machine(tmp_path_factory):
    folder = tmp_path_factory.mktemp("bare")
    package = f"python={NEWEST_PYTHON}.*=*_cp{NEWEST_PYTHON.replace('.', '')}"  # not the free-threaded build
    command = [installed_program("micromamba"), "create", "--yes", "--quiet", "--prefix", folder / "python"]
    subprocess.run([*command, "--override-channels", "--channel", "conda-forge", package], check=True, timeout=HANG_S)
    return BareMachine(folder, folder / "python" / "bin" / "python")


@pytest.fixture(scope="module")
def repository(machine):
    """A git repository whose only commit holds the working tree."""
    folder = machine.folder / "repository"
    left_out = shutil.ignore_patterns(
        ".git", ".venv", ".*_cache", ".hypothesis", "__pycache__", "node_modules", "build"
    )
    shutil.copytree(ROOT, folder, symlinks=True, ignore=left_out)
    author = ("-c", "user.name=test", "-c", "user.email=test@localhost", "-c", "commit.gpgsign=false")
    for step in ("init",), ("add", "--all"), (*author, "commit", "--message", "The working tree"):
        machine.run("git", "-C", folder, *step)
    return folder


@pytest.fixture(scope="module")
def wheel(machine):
    (path,) = WheelBuilder(str(ROOT)).build(directory=str(machine.folder), versions=["standard"])
    return path


def test_make_demo_works_in_a_new_clone_and_installs_no_developer_tools(machine, repository):
    clone = machine.folder / "clone"
    machine.run("git", "clone", repository, clone)
    assert not (clone / PAGE).exists()
    variables = [f"PYTHON={machine.base_python}", f"VENV={machine.venv}", f"TORCH={PYPI_TORCH_BUILD}"]
    demo = machine.run("make", "--no-print-directory", "-C", clone, "demo", *variables, "ARGS=--nodes 2 --json")
    assert json.loads(demo.stdout.splitlines()[-1])["outcome"] == "completed"
    assert (clone / PAGE / "index.html").is_file(), demo.stderr  # The installer only warns if it cannot build the page.
    assert not (machine.venv / "bin" / "pytest").exists()


def test_a_wheel_is_installed_and_the_fixes_of_the_doctor_work(machine, wheel):
    machine.install(wheel)
    check = "from cyxnode.node.checks.machine import check_packages as c; print(*(one.fix for one in c()), sep='\\n')"
    machine.run(machine.python, "-m", "pip", "uninstall", "--yes", "varint", "libp2p")
    fixes = machine.run(machine.python, "-c", check).stdout.splitlines()
    assert len(fixes) == 2
    for fix in set(fixes):
        machine.run(*shlex.split(fix))
    assert machine.run(machine.python, "-c", check).stdout.strip() == ""


def test_a_git_url_installs_all_files_of_the_wheel(machine, repository, wheel):
    machine.install(f"git+{repository.as_uri()}")
    (origin,) = machine.packages.glob("cyxnode-*.dist-info/direct_url.json")
    assert json.loads(origin.read_text())["vcs_info"]["vcs"] == "git"
    with zipfile.ZipFile(wheel) as archive:
        assert [name for name in archive.namelist() if not (machine.packages / name).is_file()] == []
    assert "demo" in machine.run(machine.venv / "bin" / "cyxnode", "--help").stdout
