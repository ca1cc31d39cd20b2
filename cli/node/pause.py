"""`cyxnode pause` and `cyxnode resume`, which control a node through marker files in its folder."""

from __future__ import annotations

import json

import click

from ...client.profile import Profile
from ...node.owner.pausing import pause_node, pause_state, resume_node
from ...node.status.extension import has_jobs_that_a_pause_ends, pause_notes
from ..options.settings import profile_options

json_option = click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")


@click.command()
@profile_options("node")
@click.option("--after-job", is_flag=True, help="Finish the jobs that have begun first, and start no other.")
@json_option
def pause(profile: Profile, after_job: bool, as_json: bool) -> None:
    """Stop the node's work until `cyxnode resume`, also across restarts.

    Running jobs save a checkpoint, free the device, and continue after the pause. On an open network, a job whose
    buyer is online moves to another node instead. A running script ends for good unless its buyer chose --restart, so
    use --after-job to let it finish.
    """
    folder = profile.home / profile.name
    stops_scripts = has_jobs_that_a_pause_ends(folder)
    changed = pause_node(folder, after_job=after_job)
    if pause_state(folder) == "after_job":
        message = "the node finishes the jobs that have begun, and then pauses until `cyxnode resume`"
        return _report(as_json, message, paused=True, changed=changed, after_job=True)
    message = "paused: jobs save a checkpoint and free the device" if changed else "already paused"
    if changed and stops_scripts:
        message = (
            "paused: a running script ends for good unless its buyer chose --restart (`cyxnode pause --after-job` "
            "would have let it finish); other jobs save a checkpoint and free the device"
        )
    _report(as_json, f"{message}; `cyxnode resume` ends the pause", paused=True, changed=changed)
    for note in pause_notes(folder):
        click.echo(f"note: {note}", err=True)


@click.command()
@profile_options("node")
@json_option
def resume(profile: Profile, as_json: bool) -> None:
    """Let the node work again after `cyxnode pause`. Its other rules, such as --hours, still apply."""
    changed = resume_node(profile.home / profile.name)
    message = "resumed: the node takes work whenever its other rules allow" if changed else "the node was not paused"
    _report(as_json, message, paused=False, changed=changed)


def _report(as_json: bool, line: str, **fields: bool) -> None:
    click.echo(json.dumps(fields) if as_json else line)
