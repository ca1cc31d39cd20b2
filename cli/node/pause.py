"""`cyxnode pause` and `cyxnode resume`, which control a node through marker files in its folder."""

from __future__ import annotations

import json
from pathlib import Path

import click

from ...client.profile import Profile
from ...common.options import unlisted
from ...node.owner.rules import AFTER_JOB_FILE, PAUSE_FILE
from ...protocol.errors import LocalError
from ..options.paying import sends_no_transaction
from ..options.settings import profile_options

json_option = click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")


@click.command()
@sends_no_transaction
@unlisted("--key", "--program", "--rpc", "--rpc-rate-limit")
@profile_options("node")
@click.option("--after-job", is_flag=True, help="Finish the jobs that have begun first, and start no other.")
@json_option
def pause(profile: Profile, after_job: bool, as_json: bool) -> None:
    """Stop the node's work until `cyxnode resume`, also across restarts.

    Running jobs save a checkpoint, free the device, and continue after the pause. On a public network, a job whose
    buyer is online moves to another node instead.
    """
    if after_job and not (profile.home / profile.name / PAUSE_FILE).exists():
        changed = _set_marker(profile, AFTER_JOB_FILE, True)
        message = "the node finishes the jobs that have begun, and then pauses until `cyxnode resume`"
        return _report(as_json, message, paused=True, changed=changed, after_job=True)
    changed = _set_marker(profile, PAUSE_FILE, True)
    message = "paused: jobs save a checkpoint and free the device" if changed else "already paused"
    _report(as_json, f"{message}; `cyxnode resume` ends the pause", paused=True, changed=changed)
    _warn_of_servers(profile)


def _warn_of_servers(profile: Profile) -> None:
    """Name the local model servers whose memory a pause cannot free."""
    from ...client.local.models import registry_folders
    from ...executor.device.local_servers import is_local
    from ...executor.serving.models.record import read_registry

    models, _ = read_registry(registry_folders(profile.home, profile.name))
    for record in (model.record for model in models):
        if record.manifest.kind == "server" and is_local(record.server):
            click.echo(
                f"note: unless it is Ollama, the server of {record.manifest.name} keeps its memory: "
                "stop it yourself to free the GPU",
                err=True,
            )


@click.command()
@sends_no_transaction
@unlisted("--key", "--program", "--rpc", "--rpc-rate-limit")
@profile_options("node")
@json_option
def resume(profile: Profile, as_json: bool) -> None:
    """Let the node work again after `cyxnode pause`. Its other rules, such as --hours, still apply."""
    changed = _set_marker(profile, AFTER_JOB_FILE, False)
    changed |= _set_marker(profile, PAUSE_FILE, False)
    message = "resumed: the node takes work whenever its other rules allow" if changed else "the node was not paused"
    _report(as_json, message, paused=False, changed=changed)


def _set_marker(profile: Profile, name: str, paused: bool) -> bool:
    """Create or remove a pause file, and return whether the state changed.

    The file is empty, so pausing also works on a full disk.
    """
    folder: Path = profile.home / profile.name
    if not folder.is_dir():
        fix = "give the --home and --name that the node runs with"
        raise LocalError(f"there is no node named {profile.name} in {profile.home}", field="name", fix=fix)
    path = folder / name
    was_paused = path.exists()
    try:
        if paused:
            path.touch()
        else:
            path.unlink(missing_ok=True)
    except OSError as error:
        raise LocalError(f"{path}: {error.strerror}", field="home", fix="run this as the node's user") from None
    return was_paused != paused


def _report(as_json: bool, line: str, **fields: bool) -> None:
    click.echo(json.dumps(fields) if as_json else line)
