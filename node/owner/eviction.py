"""Passes `cyxnode evict` to the running node, as a request file and an answer file in the identity's folder."""

from __future__ import annotations

import os
import secrets
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from ...client.programs import RUN_FOLDER
from ...common.files import write_atomically
from ...common.ticks import next_tick
from ...protocol.errors import DiskFull, LocalError
from ...protocol.units import base58

if TYPE_CHECKING:
    from ...scheduler.node import Node

REQUEST_SUFFIX = ".evict"
ANSWER_SUFFIX = ".evicted"
_BUYER_MARK = "buyer-"  # begins the name of a request for all results of a buyer
POLL_INTERVAL_S = 0.5
ANSWER_POLLS = 60


class EvictionAnswer(msgspec.Struct, frozen=True):
    """The jobs whose id has the requested prefix. If there is exactly one, it has been evicted."""

    matches: tuple[str, ...]
    has_begun: bool = False
    is_script: bool = False
    has_ended: bool = False  # The node has only kept its result for its buyer.


def evict_by_prefix(node: Node, prefix: str) -> EvictionAnswer:
    """Evict the job whose id begins with `prefix`, unless there are several. An ended job loses its kept result."""
    open_jobs = {*node.records.open_jobs(), *node.worker.runs, *node.queued.jobs, *node.model_turns.by_job}
    kept_jobs = [result.job for result in node.kept_results.results()]
    jobs = [job for job in sorted({*open_jobs, *kept_jobs}) if prefix and base58(job).startswith(prefix)]
    matches = tuple(map(base58, jobs))
    if len(jobs) != 1:
        return EvictionAnswer(matches)
    if jobs[0] not in open_jobs:
        node.kept_results.release(jobs[0])
        return EvictionAnswer(matches, has_begun=True, has_ended=True)
    if jobs[0] in node.model_turns.by_job:
        node.model_turns.evict(jobs[0])
        return EvictionAnswer(matches, has_begun=jobs[0] not in node.queue.tickets)
    run = node.worker.runs.get(jobs[0])
    is_script = run is not None and run.traits.runs_buyers_code
    node.worker.evict(jobs[0])
    return EvictionAnswer(matches, has_begun=jobs[0] not in node.queued.jobs, is_script=is_script)


def evict_results_of(node: Node, buyer: str) -> EvictionAnswer:
    """Release all results that are kept for one buyer, given by a prefix of its id or by the name of its home.

    The answer names the jobs. It names none if several keys have the prefix.
    """
    home_of = node.party.wire.members.home_of
    kept = node.kept_results.results()
    results = [result for result in kept if home_of(result.buyer) == buyer]
    if not results:
        results = [result for result in kept if buyer and base58(result.buyer).startswith(buyer)]
        if len({result.buyer for result in results}) > 1:
            return EvictionAnswer(())
    for result in results:
        node.kept_results.release(result.job)
    return EvictionAnswer(tuple(base58(result.job) for result in results), has_begun=True, has_ended=True)


async def serve_evictions(node: Node, folder: Path) -> None:
    """Answer the requests in an identity's folder until cancelled."""
    run_folder = folder / RUN_FOLDER
    while True:
        await next_tick(POLL_INTERVAL_S)
        for path in _requests_in(run_folder):
            with suppress(OSError, DiskFull):  # The command may have withdrawn its request.
                name = path.read_text(errors="replace")
                path.unlink()
                evict = evict_results_of if path.name.startswith(_BUYER_MARK) else evict_by_prefix
                write_atomically(path.with_suffix(ANSWER_SUFFIX), msgspec.json.encode(evict(node, name)))


def _requests_in(folder: Path) -> list[Path]:
    try:
        names = os.listdir(folder)  # This poll costs a fraction of `Path.glob`.
    except OSError:
        return []
    return [folder / name for name in names if name.endswith(REQUEST_SUFFIX)]


def request_eviction(folder: Path, name: str, *, is_buyer: bool = False) -> EvictionAnswer:
    """Ask the node in an identity's folder to evict a job, or a buyer's results. Raise LocalError if it is silent."""
    request_path = folder / RUN_FOLDER / f"{_BUYER_MARK if is_buyer else ''}{secrets.token_hex(8)}{REQUEST_SUFFIX}"
    answer_path = request_path.with_suffix(ANSWER_SUFFIX)
    try:
        write_atomically(request_path, name.encode(errors="replace"))
        for _ in range(ANSWER_POLLS):
            time.sleep(POLL_INTERVAL_S)
            if answer_path.exists():
                return msgspec.json.decode(answer_path.read_bytes(), type=EvictionAnswer)
    except OSError as error:
        fix = "run this as the node's user, with some free disk space"
        raise LocalError(f"{request_path.parent}: {error.strerror}", field="home", fix=fix) from None
    finally:
        for path in (request_path, answer_path):
            with suppress(OSError):
                path.unlink()
    raise LocalError("the node does not answer", field="name", fix="wait until it is ready")
