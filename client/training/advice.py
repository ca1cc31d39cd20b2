"""Searches for the settings with which a fine-tuning that fits no live node would fit one.

Each candidate is captured as the real job would be, so the advice rests on the sizes that nodes check.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from ...common.phases import begin_phase
from ...protocol.errors import LocalError
from ...scheduler.buyer.capacity import NoNodeFits, shortfall
from ...scheduler.buyer.request import JobRequest

CAPTURES_MAX = 8
USUAL_LENGTH = 2_048
"""Examples are truncated below this number of tokens only after the batch size has been reduced."""
LENGTH_MIN = 64

Changes = Mapping[str, Any]
"""Settings by their keyword of `finetune`. None stands for a setting that is left out."""


@dataclass(frozen=True, slots=True)
class Candidate:
    """A captured fine-tuning, with the sizes that tell which setting could make it smaller."""

    request: JobRequest
    frozen_mb: int
    row_tokens: int
    rank: int


def add_advice(
    refusal: NoNodeFits,
    job: Candidate,
    user_settings: Changes,
    capture: Callable[[Changes], Candidate],
    *,
    as_flags: bool,
) -> LocalError:
    """Return the refusal with the settings that fit as its fix."""
    changes: Changes = {}
    attempts: list[Changes] = []
    problem = refusal
    for _ in range(CAPTURES_MAX):
        settings = {**user_settings, **changes}
        remedies = (
            remedy
            for remedy in _remedies(problem, job, settings)
            if remedy not in attempts and any(settings.get(name) != value for name, value in remedy.items())
        )
        if (remedy := next(remedies, None)) is None:
            break
        attempts.append(remedy)
        proposal = {**changes, **remedy}
        begin_phase(f"the job fits no node; checking whether it would {_settings_text(proposal, as_flags)}")
        try:
            candidate = capture(proposal)
        except LocalError:  # the model or the data does not allow this setting
            continue
        remaining = shortfall(candidate.request.requirements, refusal.nodes)
        if remaining is None:
            fix = f"it fits {_settings_text(proposal, as_flags)}"
            return LocalError(refusal.message, field=refusal.field, fix=fix)
        if remaining.field != problem.field or remaining.excess < problem.excess:
            changes = proposal
            job = candidate
            problem = remaining
    fix = "choose a smaller model, or add a provider that can take this one"
    if changes:
        fix += f"; even {_settings_text(changes, as_flags)}, {problem.message}"
    return LocalError(refusal.message, field=refusal.field, fix=fix)


def _remedies(problem: NoNodeFits, job: Candidate, settings: Changes) -> Iterator[Changes]:
    """Yield the changes that could remove this problem, beginning with those that change the result least."""
    if problem.field == "precision":
        yield {"precision": "float32"}
    elif problem.field == "memory_mb":
        yield from _memory_remedies(problem, job, settings)
    elif problem.field == "batch_size":
        if job.request.order.precision == "bf16":
            yield {"precision": "float32"}
        if settings.get("accumulation", 1) > 1:
            yield {"accumulation": 1}
        yield from _smaller_steps(job, settings, 1 / problem.excess)
    else:
        if job.request.saved_bytes:
            yield {name: None for name in ("save_steps", "best") if settings.get(name)}
        if problem.field == "model" or job.request.data_bytes < 10**6 * problem.offered:
            yield from _lower_rank(job, 1 / problem.excess)


def _memory_remedies(problem: NoNodeFits, job: Candidate, settings: Changes) -> Iterator[Changes]:
    needed_mb = job.request.memory_mb
    if job.request.terms.min_memory_mb > problem.offered:
        yield {"memory_mb": None}
    if any(node.memory_mb > problem.offered and node.device == "cuda" for node in problem.nodes):
        yield {"precision": "float32"}  # the largest GPU has no bf16
    if 10 * job.frozen_mb > problem.offered:
        yield {"quantize": "nf4"}
    free_mb = problem.offered - job.frozen_mb
    trained_mb = job.request.trained_memory_mb
    if free_mb > trained_mb:
        yield from _smaller_steps(job, settings, (free_mb - trained_mb) / (needed_mb - job.frozen_mb - trained_mb))
    if free_mb > 0:
        yield from _lower_rank(job, free_mb / (needed_mb - job.frozen_mb))


def _smaller_steps(job: Candidate, settings: Changes, share: float) -> Iterator[Changes]:
    """Yield the changes that could shrink a step to this share of its size."""
    ranks = job.request.order.ranks
    if (batch_size := settings.get("batch_size") or 0) > ranks:
        yield {"batch_size": ranks * _power_of_two(share * batch_size / ranks)}
    longest = min(job.row_tokens, settings.get("max_length") or job.row_tokens)
    length = _power_of_two(share * longest)
    if longest > USUAL_LENGTH:
        yield {"max_length": max(length, USUAL_LENGTH)}
    yield {"batch_size": ranks}
    if longest > LENGTH_MIN:  # without a batch size, shorter examples would be packed into equally long rows
        yield {"max_length": max(length, LENGTH_MIN), "batch_size": ranks}


def _lower_rank(job: Candidate, share: float) -> Iterator[Changes]:
    if job.rank > 1:
        yield {"rank": _power_of_two(share * job.rank)}


def _power_of_two(limit: float) -> int:
    """Return the largest power of two up to `limit`, and at least 1."""
    return 1 << max(0, int(limit).bit_length() - 1)


def _settings_text(changes: Changes, as_flags: bool) -> str:
    added = []
    removed = []
    for name, value in changes.items():
        flag = f"--{name.replace('_', '-')}"
        if value is None:
            removed.append(flag if as_flags else name)
        else:
            added.append(f"{flag} {value}" if as_flags else f"{name}={value!r}")
    separator = " " if as_flags else ", "
    groups = {"with": added, "without": removed}
    return " and ".join(f"{word} {separator.join(names)}" for word, names in groups.items() if names)
