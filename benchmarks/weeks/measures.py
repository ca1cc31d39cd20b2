"""Computes a week's figures from the chain, the calendar, the downloads and the GPUs. It never asks a queue."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import trio

from cyxnode.scheduler.buyer.log.phases import JobPhase
from cyxnode.simulation.invariants import Auditor
from cyxnode.simulation.verification import has_false_weights

from .laptops import WeekJob
from .pcs import Pc
from .spans import Span, overlap, total_s, without

Figures = dict[str, Any]
LISTED_IDLE_S = 900  # Longer idle times are listed one by one.


@dataclass(frozen=True, slots=True)
class ReadyJob:
    """A contract is ready while it is open, its base model is on the PC, and it has steps left to compute.

    That includes any time in which its worker waits for a juror, the chain, memory or disk space.
    """

    home: str
    ready: Span
    training: list[Span]


def _ready_jobs(auditor: Auditor, pc: Pc, jobs: Sequence[WeekJob]) -> list[ReadyJob]:
    now_s = trio.current_time()
    ready_jobs = []
    for job in jobs:
        for contract in auditor.contracts_of(job.record):
            if contract.worker == pc.peer.node_id:
                downloaded_s = pc.peer.hub.completed_at_s.get(job.weights.cid, now_s)
                begin_s = max(auditor.started_at_s[contract.job], downloaded_s)
                end_s = pc.gpu.computed_at_s.get(contract.job, auditor.closed_at_s.get(contract.job, now_s))
                training = [use.span for use in pc.gpu.uses if (use.job, use.activity) == (contract.job, "training")]
                ready_jobs.append(ReadyJob(job.submission.person, (begin_s, end_s), training))
    return ready_jobs


def jobs_ahead(job: ReadyJob, queue: Sequence[ReadyJob]) -> int:
    """Return the most jobs of any one other home that trained while `job` was ready and next for its own home."""
    first_step_s = job.training[0][0] if job.training else job.ready[1]
    own_ends_s = [end for other in queue if other.home == job.home for _, end in other.training if end <= first_step_s]
    wait = (max([job.ready[0], *own_ends_s]), first_step_s)
    homes = Counter(other.home for other in queue if other.home != job.home and overlap(other.training, [wait]))
    return max(homes.values(), default=0)


def measure_gpus(auditor: Auditor, pcs: Sequence[Pc], jobs: Sequence[WeekJob]) -> Figures:
    """Divide the time in which a free GPU had a ready job by what the GPU did, and count the turns."""
    seconds: dict[str, float] = dict.fromkeys(("ready", "training", "checking", "judging", "loading", "idle"), 0.0)
    seconds["not_started"] = 0.0  # Not part of "ready": the node waited for the chain in order to start.
    long_idles = []
    turns = []
    release_times_s = []
    for pc in pcs:
        queue = _ready_jobs(auditor, pc, jobs)
        turns += [jobs_ahead(job, queue) for job in queue]
        remaining = without((job.ready for job in queue), pc.absent_spans())
        seconds["not_started"] += total_s(overlap(remaining, pc.waits_for_chain))
        remaining = without(remaining, pc.waits_for_chain)
        seconds["ready"] += total_s(remaining)
        for activity in ("training", "checking", "judging", "loading"):
            seconds[activity] += total_s(overlap(remaining, pc.gpu.spans(activity)))
            remaining = without(remaining, pc.gpu.spans(activity))
        seconds["idle"] += total_s(remaining)
        long_idles += [
            {"pc": pc.peer.name, "at_s": round(begin_s), "seconds": round(end_s - begin_s)}
            for begin_s, end_s in remaining
            if end_s - begin_s > LISTED_IDLE_S
        ]
        occupied = pc.gpu.spans("session", "loading", "judging")
        release_times_s += [total_s(overlap([game], occupied)) for game in pc.absent_spans("game")]
    return {
        "virtual_s": trio.current_time(),
        "gpu_seconds": seconds,
        "steps": {
            "trained": sum(pc.gpu.trained_steps for pc in pcs),
            "paid": sum(contract.paid_units for contract in auditor.contracts.values()),
        },
        "long_idles": long_idles,
        "jobs_ahead": turns,
        "longest_use_in_a_game_s": max(release_times_s, default=0.0),
        "faults_in_jobs": dict(sum((pc.faults for pc in pcs), Counter[str]())),
        "absences": dict(Counter(absence.kind for pc in pcs for absence in pc.absences)),
    }


def _failure(auditor: Auditor, job: WeekJob) -> str:
    """Return why a job did not deliver the true weights of all its steps, or an empty string if it did."""
    record = job.record
    contracts = auditor.contracts_of(record)
    paid_units = sum(contract.paid_units for contract in contracts)
    is_delivered = record.result is not None and record.result.phase is JobPhase.SETTLED and record.result.result
    if paid_units != record.units or not is_delivered:
        return f"{paid_units} of {record.units} steps are paid; last stage: {record.last_stage}; {record.reason}"
    return "its weights are false" if has_false_weights(record, contracts) else ""


def measure_jobs(auditor: Auditor, jobs: Sequence[WeekJob]) -> Figures:
    """Return what became of the jobs, and the violated invariants."""
    fitting_jobs = [job for job in jobs if not job.submission.is_oversized]
    oversized_jobs = [job for job in jobs if job.submission.is_oversized]
    failures = [{"job": job.record.number, "cause": cause} for job in fitting_jobs if (cause := _failure(auditor, job))]
    return {
        "jobs": {
            "fit": len(fitting_jobs),
            "started": sum(bool(auditor.contracts_of(job.record)) for job in fitting_jobs),
            "ended": len(fitting_jobs) - len(failures),
            "verified": sum(job.record.is_called_verified for job in fitting_jobs),
            "attached": sum(job.submission.is_attached for job in fitting_jobs),
            "oversized": len(oversized_jobs),
            "oversized_refused": sum(
                bool(job.record.reason) and not auditor.contracts_of(job.record) for job in oversized_jobs
            ),
        },
        "stranded": failures,
        "violated": [{"number": violation.number, "text": violation.text} for violation in auditor.violations],
    }
