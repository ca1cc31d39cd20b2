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
POLL_INTERVAL_S = 0.5
ANSWER_POLLS = 60


class EvictionAnswer(msgspec.Struct, frozen=True):
    """The jobs whose id has the requested prefix. If there is exactly one, it has been evicted."""

    matches: tuple[str, ...]
    has_begun: bool = False
    is_script: bool = False
    has_ended: bool = False  # It is a script whose files the node has kept for its buyer.


def evict_by_prefix(node: Node, prefix: str) -> EvictionAnswer:
    """Evict the job whose id begins with `prefix`, unless there are several. An ended script loses its files."""
    open_jobs = {*node.records.open_jobs(), *node.worker.runs, *node.queued.jobs}
    keepers = {job: service for service in node.kind_services.values() for job in service.undelivered_jobs()}
    jobs = [job for job in sorted({*open_jobs, *keepers}) if prefix and base58(job).startswith(prefix)]
    matches = tuple(map(base58, jobs))
    if len(jobs) != 1:
        return EvictionAnswer(matches)
    if jobs[0] not in open_jobs:
        keepers[jobs[0]].release(jobs[0])
        return EvictionAnswer(matches, has_begun=True, is_script=True, has_ended=True)
    run = node.worker.runs.get(jobs[0])
    is_script = run is not None and run.traits.runs_buyers_code
    node.worker.evict(jobs[0])
    return EvictionAnswer(matches, has_begun=jobs[0] not in node.queued.jobs, is_script=is_script)


async def serve_evictions(node: Node, folder: Path) -> None:
    """Answer the requests in an identity's folder until cancelled."""
    run_folder = folder / RUN_FOLDER
    while True:
        await next_tick(POLL_INTERVAL_S)
        for path in _requests_in(run_folder):
            with suppress(OSError, DiskFull):  # The command may have withdrawn its request.
                prefix = path.read_text(errors="replace")
                path.unlink()
                write_atomically(path.with_suffix(ANSWER_SUFFIX), msgspec.json.encode(evict_by_prefix(node, prefix)))


def _requests_in(folder: Path) -> list[Path]:
    try:
        names = os.listdir(folder)  # This poll costs a fraction of `Path.glob`.
    except OSError:
        return []
    return [folder / name for name in names if name.endswith(REQUEST_SUFFIX)]


def request_eviction(folder: Path, prefix: str) -> EvictionAnswer:
    """Ask the node that runs in an identity's folder to evict a job. Raise LocalError if it does not answer."""
    request_path = folder / RUN_FOLDER / f"{secrets.token_hex(8)}{REQUEST_SUFFIX}"
    answer_path = request_path.with_suffix(ANSWER_SUFFIX)
    try:
        write_atomically(request_path, prefix.encode(errors="replace"))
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
    fix = "wait until it is ready, or restart it if it was started with a release before 0.5.0"
    raise LocalError("the node does not answer", field="name", fix=fix)
