"""`cyxnode evict`, with which a node's owner removes a job, or results that were not fetched."""

from __future__ import annotations

import json
from pathlib import Path

import click

from ...client.profile import Profile, identity_folder
from ...node.owner.eviction import request_eviction
from ...node.process import NodeProcess
from ...protocol.errors import LocalError
from ..options.settings import profile_options
from .pause import json_option


@click.command()
@click.argument("job", required=False)
@click.option("--results-of", metavar="BUYER", help="Evict all results that are kept for this member or buyer id.")
@profile_options("node")
@json_option
def evict(profile: Profile, job: str | None, results_of: str | None, as_json: bool) -> None:
    """Remove a job, or a result that waits for its buyer, from your node. JOB is its id, or a prefix of it.

    The finished steps are claimed and delivered, which briefly uses the device even if the node is paused. The buyer
    learns of the eviction, and the node declines that job for a day. For a job that has ended, the node no longer
    reserves space for the result that its buyer has not fetched. `cyxnode status` lists those results.
    """
    if (job is None) == (results_of is None):
        raise LocalError("name one job or one buyer", field="job", fix="give either JOB or --results-of BUYER")
    folder = identity_folder(profile.home, profile.name)
    if NodeProcess(folder).find() is None:
        fix = "start it with `cyxnode up`; after `cyxnode pause`, it starts without computing"
        raise LocalError(f"no node named {profile.name} is running in {profile.home}", field="name", fix=fix)
    if job is None:
        return _evict_results(folder, results_of or "", as_json)
    answer = request_eviction(folder, job)
    if not answer.matches:
        fix = "take an id from `cyxnode queue` or `cyxnode status`"
        raise LocalError(f"this node has no open job or kept result whose id begins with {job!r}", field="job", fix=fix)
    if len(answer.matches) > 1:
        raise LocalError(f"{job!r} matches {', '.join(answer.matches)}", field="job", fix="give more of the id")
    (job_id,) = answer.matches
    if as_json:
        click.echo(json.dumps({"job_id": job_id, "evicted": True, "had_begun": answer.has_begun}))
    elif answer.has_ended:
        click.echo(f"evicted {job_id}: the result that its buyer has not fetched is deleted when its space is needed")
    elif answer.has_begun and answer.is_script:
        click.echo(f"evicted {job_id}: the script is stopped, and its buyer gets its log and files")
    elif answer.has_begun:
        click.echo(f"evicted {job_id}: the node claims the finished steps, and then closes the contract")
    else:
        click.echo(f"evicted {job_id}: it had not begun, so its buyer pays nothing")


def _evict_results(folder: Path, buyer: str, as_json: bool) -> None:
    job_ids = request_eviction(folder, buyer, is_buyer=True).matches
    if not job_ids:
        fix = "take a buyer from `cyxnode status`, or give more of its id"
        raise LocalError(f"{buyer!r} is not one buyer for whom this node keeps results", field="results-of", fix=fix)
    if as_json:
        click.echo(json.dumps({"job_ids": job_ids, "evicted": True}))
    else:
        click.echo(f"evicted the results of {buyer} ({len(job_ids)}): they are deleted when their space is needed")
