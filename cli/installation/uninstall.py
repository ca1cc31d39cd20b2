"""`--uninstall`: removes the services, the menu entry and the program, and says what stays.

The program goes last, so that the command can be run again after a failure.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

from ...common.desktop_entry import entry_path, entry_program
from ...common.files import default_home
from ...common.installer import ENVIRONMENT_MARKER, InstallError, ensure_pip
from ...common.systemd import POLKIT_RULE_PATH
from .environment import holds_program, is_made_by_installer, is_uv_tool
from .home import confirm_purge, delete_home, require_home
from .origin import Origin, read_origin
from .services import Service, commands_outside, find_services, refuse_while_scripts_run, require_permission

# What venv, pip and make put into an environment. Anything else in its folder is the user's.
ENVIRONMENT_ENTRIES = ("bin", "etc", "include", "lib64", "lib", "share", ".*ready", ".gitignore", "pyvenv.cfg")
TEST_ENTRIES = ("cuda", "gguf", "programs", "vulkan")  # what the test targets of make download or build there


def uninstall(*, purge: bool, confirmed: bool, is_forced: bool) -> None:
    home = default_home().absolute()
    origin = read_origin()
    services = find_services()
    require_permission(services)
    refuse_while_scripts_run([] if is_forced else services, "--uninstall")
    if commands := commands_outside(services):
        raise InstallError(f"--uninstall: still running: {', '.join(commands)}", fix="stop that, then run this again")
    if deletes_home := purge and home.exists():
        require_home(home)
        confirm_purge(home, confirmed=confirmed)
    elif purge:
        print(f"There is no home at {home}. CYXNODE_HOME names another.", flush=True)

    for service in services:
        _leave_network(service)
        service.remove()
        print(f"Removed {service.unit}.", flush=True)
    if holds_program(entry_program()):
        entry_path().unlink()
        print("Removed the studio from the application menu.", flush=True)
    if deletes_home:
        delete_home(home)
        print(f"Deleted {home}.", flush=True)
    _remove_program()
    _report_what_stays({home, *filter(None, map(_home_of, services))}, origin)


def _home_of(service: Service) -> Path | None:
    if home := service.option("--home"):
        return Path(home)
    return Path("/var/lib/cyxnode") if service.scope == "--system" else None  # as in cyxnode-bootstrap.service


def _leave_network(service: Service) -> None:
    """Stop a provider with `cyxnode down`. It will not come back, so it has to finish its claims and juries."""
    home = service.option("--home")
    name = service.option("--name")
    if service.scope == "--user" and service.arguments[:1] == ("up",) and home and name and service.is_running():
        command = [sys.executable, "-P", "-m", "cyxnode.cli.main", "down", "--home", home, "--name", name]
        subprocess.run(command, check=False)  # If it fails, it says why, and systemd stops the node.


def _remove_program() -> None:
    environment = Path(sys.prefix)
    is_ours = is_made_by_installer()
    if is_uv_tool():
        print("uv manages the program itself. Remove it with: uv tool uninstall cyxnode")
    elif is_ours and sys.platform != "win32":  # Windows cannot delete the interpreter that is running.
        _delete_environment(environment.resolve())
    else:
        ensure_pip()
        command = [sys.executable, "-P", "-m", "pip", "uninstall", "--quiet", "--yes", "cyxnode"]
        if subprocess.run(command, check=False).returncode:
            raise InstallError("--uninstall: pip could not remove cyxnode", fix="see its message above")
        advice = "You can delete that folder now." if is_ours else "The environment and its other packages stay."
        print(f"Removed cyxnode from {environment}. {advice}")


def _delete_environment(folder: Path) -> None:
    patterns = (*ENVIRONMENT_ENTRIES, *(TEST_ENTRIES if (folder / ".ready").exists() else ()), ENVIRONMENT_MARKER)
    for path in [path for pattern in patterns for path in folder.glob(pattern)]:
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink()
    if others := sorted(path.name for path in folder.iterdir()):
        print(f"Removed the environment {folder}, except what the installer did not put there: {', '.join(others)}.")
        return
    if os.access(folder.parent, os.W_OK):
        folder.rmdir()
    print(f"Removed the environment {folder}.")


def _report_what_stays(homes: Iterable[Path], origin: Origin | None) -> None:
    remains = {str(home): "the home, with your keys, their money and your results" for home in sorted(homes)}
    if origin and origin.folder:
        remains[origin.source] = "the checkout"
    caches = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    cache_names = {"HF_HOME": "huggingface", "PIP_CACHE_DIR": "pip", "UV_CACHE_DIR": "uv", "DENO_DIR": "deno"}
    for variable, name in cache_names.items():
        remains[os.environ.get(variable) or str(caches / name)] = "a cache that other programs may share"
    remains[POLKIT_RULE_PATH] = "the rule that let a node keep the machine awake"
    if lines := [f"  {path}: {purpose}" for path, purpose in remains.items() if os.path.exists(path)]:
        print("These stay:", *lines, sep="\n")
