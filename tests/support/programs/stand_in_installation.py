"""An environment with cyxnode's real installer and real pip, but with tiny dependencies and a stand-in systemctl."""

import os
import subprocess
import sys
import sysconfig
import venv
import zipfile
from pathlib import Path

import pip
import psutil

from cyxnode import install
from cyxnode.node.network.provider_service import UserService
from cyxnode.node.network.service import NetworkService
from support.harness.patience import HANG_S

REAL_FILES = (
    "install.py cli/__init__.py cli/installation/*.py common/desktop_entry.py common/files.py common/hints.py "
    "common/installer.py common/systemd.py common/wsl.py ledger/locks.py protocol/causes.py protocol/errors.py "
    "protocol/limits/*.py common/flock.py"
)
# A unit is running while its file is in ~/running, which may hold its process id.
# Each stop and start is logged with the version on disk.
SYSTEMCTL = """#!/bin/sh
for unit; do :; done
case "$2 $4" in
    stop*) rm "$HOME/running/$unit";;
    start*) [ -e "$HOME/broken" ] || touch "$HOME/running/$unit";;
    *ActiveState) [ -e "$HOME/running/$unit" ] && echo active; exit 0;;
    *SubState) [ -e "$HOME/running/$unit" ] && echo running; exit 0;;
    *MainPID) cat "$HOME/running/$unit"; exit 0;;
    *) exit 0;;
esac
echo "$2 $unit $(cut -d "'" -f 2 "$VERSION_FILE")" >> "$HOME/systemctl.log"
"""
# The checkout's wheels are committed, so that a build needs no package.
BUILD_BACKEND = """
import glob, os, shutil
def build_wheel(folder, *_, **__): return os.path.basename(shutil.copy(max(glob.glob("copied/*.whl")), folder))
def build_editable(folder, *_, **__): return os.path.basename(shutil.copy(max(glob.glob("editable/*.whl")), folder))
"""


def write_wheel(folder, name, version, files=(), headers=""):
    folder.mkdir(parents=True, exist_ok=True)
    info = f"{name}-{version}.dist-info"
    contents = dict(files) | {
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{headers}",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    contents[f"{info}/RECORD"] = "".join(f"{path},,\n" for path in (*contents, f"{info}/RECORD"))
    path = folder / f"{name}-{version}-py3-none-any.whl"
    with zipfile.ZipFile(path, "w") as wheel:
        for member, text in contents.items():
            wheel.writestr(member, text)
    return path


def git(folder, *arguments):
    settings = ("-c", "user.name=test", "-c", "user.email=test@localhost", "-c", "commit.gpgsign=false")
    return subprocess.check_output(["git", "-C", folder, *settings, *arguments], text=True).strip()


class StandInInstallation:
    """Has release 1.0 and the extra `data`. Release N pins `alpha`, and the extra's `beta`, to version N."""

    def __init__(self, folder):
        self.folder = folder
        self.home = folder / ".cyxnode"
        self.units = folder / ".config/systemd/user"
        self.environment = folder / "100% $venv"
        self.python = self.environment / "bin/python"
        self.packages = Path(sysconfig.get_path("purelib", vars={"base": str(self.environment)}))
        venv.create(self.environment, symlinks=True)
        install.mark_environment(self.environment)
        for module in pip, psutil:
            (self.packages / module.__name__).symlink_to(Path(module.__file__).parent)
        for path in self.units, self.home, folder / "bin", folder / "running", folder / "system":
            path.mkdir(parents=True)
        (folder / "bin/systemctl").write_text(SYSTEMCTL)
        (folder / "bin/systemctl").chmod(0o755)
        (folder / "systemctl.log").touch()
        self.variables = {"HOME": folder, "PATH": f"{folder}/bin:{os.environ['PATH']}", "PIP_CONFIG_FILE": os.devnull}
        self.variables |= {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": folder / "index", "PIP_COMPILE": "0"}
        self.variables["VERSION_FILE"] = self.packages / "cyxnode/__init__.py"
        for name in "libp2p", "alpha", "beta":
            self.unpack(write_wheel(folder / "index", name, "1.0"))
            write_wheel(folder / "index", name, "2.0")
        self.unpack(self.release("1.0"))

    def unpack(self, wheel):
        with zipfile.ZipFile(wheel) as archive:
            archive.extractall(self.packages)

    def files(self, version):
        paths = [path for pattern in REAL_FILES.split() for path in install.HERE.glob(pattern)]
        files = {str(path.relative_to(install.HERE)): path.read_text() for path in paths}
        files["cli/installation/services.py"] += "START_WATCH_S = 0\nSYSTEM_UNITS = Path.home() / 'system'\n"
        files["__init__.py"] = f"__version__ = '{version}'\n"
        files["constraints.txt"] = f"alpha=={version}\nbeta=={version}\ntorch==2.13.0\n"
        files["node/status/page/bundle.py"] = ""
        files["cli/main.py"] = "import sys; print('ran', *sys.argv[1:], flush=True); sys.stdin.read()"
        return {f"cyxnode/{name}": text for name, text in files.items()}

    def release(self, version, folder=None, files=None):
        requirements = ("libp2p==1", "alpha>=1", "torch>=2.12", "beta>=1; extra == 'data'", "gamma; extra == 'ray'")
        headers = "Provides-Extra: data\nProvides-Extra: ray\n"
        headers += "".join(f"Requires-Dist: {text}\n" for text in requirements)
        return write_wheel(folder or self.folder, "cyxnode", version, files or self.files(version), headers)

    def publish(self, version):
        """Commit a release to the repository ~/origin, whose editable wheel refers to ~/clone."""
        origin = self.folder / "origin"
        with zipfile.ZipFile(self.release(version, origin / "copied")) as archive:
            archive.extractall(origin, self.files(version))
        self.release(version, origin / "editable", {"cyxnode.pth": str(self.folder / "clone")})
        (origin / "backend.py").write_text(BUILD_BACKEND)
        (origin / "pyproject.toml").write_text(
            "[build-system]\nrequires=[]\nbuild-backend='backend'\nbackend-path=['.']"
        )
        for step in ("init", "--initial-branch=main"), ("add", "--all"), ("commit", "--message", version):
            git(origin, *step)
        return origin

    def add_services(self, monkeypatch):
        """Add a running node, network and bootstrap node, a stopped node, and another installation's node."""
        node = UserService(self.home, "node")
        (self.units / "cyxnode-other.service").write_text(node.text({}))
        with monkeypatch.context() as patch:
            patch.setattr(sys, "executable", str(self.python))
            (self.units / "cyxnode.service").write_text(node.text({}))
            (self.units / "cyxnode-stopped.service").write_text(node.text({}))
            (self.units / "cyxnode-network.service").write_text(NetworkService(self.home).text({}))
        (self.folder / "opt").symlink_to(self.environment)
        text = (install.HERE / "packaging/cyxnode-bootstrap.service").read_text()
        (self.folder / "system/cyxnode-bootstrap.service").write_text(text.replace("/opt/cyxnode", "%h/opt"))
        for name in "cyxnode", "cyxnode-network", "cyxnode-bootstrap", "cyxnode-other":
            (self.folder / "running" / f"{name}.service").touch()

    def service_log(self):
        return (self.folder / "systemctl.log").read_text().splitlines()

    def versions(self):
        return dict(path.parent.stem.split("-") for path in self.packages.glob("*.dist-info/METADATA"))

    def start_studio(self):
        command = ["bin/python", "-m", "cyxnode.cli.main", "studio"]
        return subprocess.Popen(command, cwd=self.environment, env=self.variables, stdin=subprocess.PIPE)

    def run(self, *arguments, code=0, module="cyxnode.install", stdin=subprocess.DEVNULL):
        command = [self.python, "-m", module, *arguments]
        process = subprocess.run(
            command, cwd=self.folder, env=self.variables, stdin=stdin, capture_output=True, text=True, timeout=HANG_S
        )
        assert process.returncode == code, process.stdout + process.stderr
        return process.stdout + process.stderr
