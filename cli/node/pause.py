"""`cyxnode pause` and `cyxnode resume`, which control a node through a marker file in its folder."""

from __future__ import annotations

import json
from pathlib import Path

import click

from ...client.profile import Profile
from ...common.options import unlisted
from ...node.owner.rules import PAUSE_FILE
from ...protocol.errors import LocalError
from ..options.paying import sends_no_transaction
from ..options.settings import profile_options

json_option = click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")


@click.command()
@sends_no_transaction
@unlisted("--key", "--program", "--rpc", "--rpc-rate-limit")
@profile_options("node")
@json_option
def pause(profile: Profile, as_json: bool) -> None:
    """Stop the node's work until `cyxnode resume`, also across restarts.

    Running jobs stop within two seconds. The node is paid for the steps that are done, and the jobs continue elsewhere
    from their checkpoints. Leave the node running: jurors still fetch those checkpoints from it.
    """
    changed = _set_paused(profile, True)
    message = "paused: the node claims the work that it has done, and takes no more" if changed else "already paused"
    _report(as_json, f"{message}; `cyxnode resume` ends the pause", paused=True, changed=changed)


@click.command()
@sends_no_transaction
@unlisted("--key", "--program", "--rpc", "--rpc-rate-limit")
@profile_options("node")
@json_option
def resume(profile: Profile, as_json: bool) -> None:
    """Let the node work again after `cyxnode pause`. Its other rules, such as --hours, still apply."""
    changed = _set_paused(profile, False)
    message = "resumed: the node takes work whenever its other rules allow" if changed else "the node was not paused"
    _report(as_json, message, paused=False, changed=changed)


def _set_paused(profile: Profile, paused: bool) -> bool:
    """Create or remove the pause file, and return whether the state changed.

    The file is empty, so pausing also works on a full disk.
    """
    folder: Path = profile.home / profile.name
    if not folder.is_dir():
        fix = "give the --home and --name that the node runs with"
        raise LocalError(f"there is no node named {profile.name} in {profile.home}", field="name", fix=fix)
    path = folder / PAUSE_FILE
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
