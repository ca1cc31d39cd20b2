"""`--update`: replaces the installed cyxnode with a newer one, and restarts its services.

A running node starts its workers from the files on disk, so no installed file may change while it runs:

    fetch, build, download -> stop the services -> install the dependencies -> replace cyxnode -> start the services

cyxnode itself comes last. After a failure the services therefore start the former release, and no store is migrated.
"""

from __future__ import annotations

import argparse
import os
import runpy
import sys
import sysconfig
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from ...common import installer
from ...common.installer import InstallError
from . import clone
from .environment import installed_extras, is_made_by_installer, is_uv_tool
from .origin import Origin, read_origin, write_origin
from .release import StagedRelease, stage_release
from .services import Service, commands_outside, find_services, refuse_while_scripts_run, require_permission, stopped


def update(options: argparse.Namespace) -> None:
    old_version = installer.installed_versions().get("cyxnode")
    if old_version is None:
        raise InstallError(f"--update: cyxnode is not installed in {sys.prefix}", fix="run this without --update")
    services = [service for service in find_services() if service.is_running()]
    guarded_services = [] if options.force else services
    refuse_while_scripts_run(guarded_services, "--update")
    if is_uv_tool():
        raise InstallError("--update: uv manages this installation", fix=_uv_fix(services))
    if not os.access(sysconfig.get_path("purelib"), os.W_OK):
        raise InstallError(f"--update: you cannot write to {sys.prefix}", fix="run this command as its owner")
    require_permission(services)
    origin = _choose_origin(options.source)
    installer.ensure_pip()
    exact = is_made_by_installer() or options.exact

    with tempfile.TemporaryDirectory(prefix="cyxnode-update-") as temporary, ExitStack() as pause:
        if stops_first := _files_have_changed(origin, old_version):
            pause.enter_context(stopped(services))
        release, fast_forward = _prepare(origin, Path(temporary), fetch=options.source is None)
        _check_release(release, old_version, options.extras)
        if exact:
            release.download_changed_packages()
            if options.torch == "auto" and (build := installer.installed_torch_build()):
                release.download_torch(build, options.torch_index.rstrip("/"))
        if not stops_first:
            refuse_while_scripts_run(guarded_services, "--update")  # One may have started during the downloads.
            pause.enter_context(stopped(services))
        release.install_dependencies(installer_arguments(options, release.extras, exact=exact))
        if fast_forward:
            fast_forward.apply()
        _replace_package(origin, release)

    history = "from the source's current files" if release.version == old_version else f"in place of {old_version}"
    print(f"cyxnode {release.version} is installed, {history}.")
    if not exact:
        print("Packages in a supported version were kept. --exact moves them to the tested versions.")
    for command in commands_outside(services):
        print(f"warning: {command} still runs the former code (fix: stop it and start it again now)", file=sys.stderr)


def installer_arguments(options: argparse.Namespace, valid_extras: Sequence[str], *, exact: bool) -> list[str]:
    """Return the arguments that keep the installed extras and builds, unless the options choose others."""
    extras = sorted({*options.extras, *installed_extras()}.intersection(valid_extras))
    torch = options.torch
    if torch == "auto":  # `auto` keeps a GPU build, but it would replace a CPU build on a machine with a GPU.
        torch = {None: "none", "cpu": "cpu"}.get(installer.installed_torch_build(), "auto")
    llama = options.llama
    if llama == "auto":
        llama = installer.installed_llama_build() or ("auto" if "llama" in extras else "none")
    arguments = ["--extras", ",".join(extras), "--torch", torch, "--llama", llama]
    arguments += ["--torch-index", options.torch_index, "--llama-index", options.llama_index]
    return [*arguments, "--exact"] if exact else arguments


def _choose_origin(source: str | None) -> Origin:
    recorded = read_origin()
    if source is not None:
        chosen_origin = Origin(installer.pip_source(source))
        return Origin(
            chosen_origin.source, is_editable=bool(recorded and recorded.is_editable and chosen_origin.folder)
        )
    fix = "give the new wheel, a checkout or a git URL: --update SOURCE"
    if recorded is None:
        raise InstallError("--update: there is no record of where cyxnode came from", fix=fix)
    if not recorded.is_git_url and not (recorded.folder and (recorded.folder / ".git").exists()):
        raise InstallError(f"--update: cyxnode came from {recorded.source}, which is not a git clone", fix=fix)
    return recorded


def _files_have_changed(origin: Origin, installed_version: str) -> bool:
    """Return whether `git pull` has already put another release under the running services, which must stop now."""
    if not origin.is_editable or not (path := Path(origin.source, "__init__.py")).exists():
        return False
    return bool(runpy.run_path(str(path)).get("__version__") != installed_version)


def _prepare(origin: Origin, folder: Path, *, fetch: bool) -> tuple[StagedRelease, clone.FastForward | None]:
    """Stage the new release. An editable clone holds the running code, so its fast-forward is returned for later."""
    if fetch:
        print(f"Fetching {origin.source}.", flush=True)
    fast_forward = clone.fetch(origin.folder) if fetch and origin.folder else None
    print("Building cyxnode.", flush=True)
    if fast_forward and origin.is_editable:
        fast_forward.export(folder / "source")
        return stage_release(str(folder / "source"), folder), fast_forward
    if fast_forward:
        fast_forward.apply()
    return stage_release(origin.source, folder), None


def _check_release(release: StagedRelease, old_version: str, extras: Sequence[str]) -> None:
    if installer.release_numbers(release.version) < installer.release_numbers(old_version):
        message = f"--update: {release.version} is older than the installed {old_version}, and may not open its home"
        raise InstallError(message, fix="give a newer SOURCE")
    installer.check_extras(extras, release.extras)


def _replace_package(origin: Origin, release: StagedRelease) -> None:
    print("Installing cyxnode.", flush=True)
    source = ["--editable", origin.source] if origin.is_editable else [str(release.wheel)]
    if not installer.pip_install("--no-deps", "--force-reinstall", "--no-warn-script-location", *source):
        raise InstallError("--update: pip could not install cyxnode", fix="see its message above, then update again")
    if not origin.is_editable:
        write_origin(origin, release.commit)


def _uv_fix(services: Sequence[Service]) -> str:
    extras = ",".join(installed_extras())
    files = ("--overrides", "packaging/uv-overrides.txt", "--constraints", "constraints.txt")
    reinstall = installer.shell_line("uv", "tool", "install", "--reinstall", *files, f".[{extras}]" if extras else ".")
    stops = [f"systemctl {service.scope} stop {service.unit}" for service in services]
    starts = [f"systemctl {service.scope} start {service.unit}" for service in reversed(services)]
    commands = "; ".join([" && ".join(["git pull --ff-only", *stops, reinstall]), *starts])
    return f"in the clone, with any --torch-backend that you chose before, run: {commands}"
