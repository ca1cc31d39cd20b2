"""Decides whether a conversation may run beside the job on the models' slot, and otherwise says when it can.

Only members' jobs share their slot. On an open network, a job has a deadline that a stranger's chat must not spoil.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ...protocol.contract.pools import precision_of
from ...protocol.job_kinds import traits
from ...protocol.limits.conversation import STATED_WAIT_MIN_MS
from ...protocol.messages.trade import Decline, Reason
from ...protocol.order import AnswerOrder
from ...protocol.pool_ids import model_pool
from ...protocol.slots import DeviceSlot, JobDemand, main_slot
from .queue.queue import JobQueue
from .queue_listing import SHORTEST_REST_MS, QueueListing


@dataclass(slots=True)
class SlotSharing:
    """Mediates between a node's jobs and its conversations.

    `model_fits` returns whether the model of a pool fits beside a later job of so many MB, or with None beside the
    slot's current work.
    """

    queue: JobQueue
    listing: QueueListing
    may_slow_jobs: bool = False  # A stranger would replace a worker that a conversation makes late.
    model_fits: Callable[[bytes, int | None], bool] = lambda pool, later_job_mb: True

    def demand(self, slot_name: str) -> JobDemand:
        """Return the memory that jobs need on a slot."""
        memory_mb = 0
        is_starting = False
        for job, lease in self.queue.leases.by_job.items():
            if slot_name not in lease.slots:
                continue
            if (run := self.listing.runs.get(job)) is None:
                memory_mb += lease.memory_mb
                is_starting |= bool(lease.memory_mb)
            elif run.traits.counts_seconds:  # A script's memory is never measured, so no model may stay beside it.
                memory_mb += run.contract.terms.memory_mb
                is_starting = True
            elif precision_of(run.contract.terms.pool):
                memory_mb += max(lease.memory_mb, run.contract.terms.memory_mb)
        return JobDemand(memory_mb, is_starting, self.queue.is_waiting_for_memory)

    def obstacle(self, pool: bytes) -> Decline | None:
        """Return why jobs or jurors keep a model from responding now, or None if they do not."""
        leases = self.queue.leases
        slot = main_slot(self.queue.slots())
        device = "GPU" if slot.kind == "cuda" else "CPU"
        jobs = [job for job, lease in leases.on(slot).items() if not (lease.is_conversation or lease.is_for_models)]
        runs = [self.listing.runs[job] for job in jobs if job in self.listing.runs]
        # A trial runs alone, because it measures the job's speed and memory.
        if len(runs) < len(jobs) or (slot.name in leases.reserved and not leases.has_job(slot)):
            return Decline(Reason.BUSY, f"another job is starting on the {device}")
        if not runs:
            is_verifying = not self.model_fits(pool, None)
            return Decline(Reason.BUSY, f"the {device} is in use for a verification") if is_verifying else None
        # Another model could evict that of a batch of completions between two of its sessions.
        orders = [run.progress.order for run in runs]
        has_other_model = any(isinstance(order, AnswerOrder) and model_pool(order.model) != pool for order in orders)
        has_script = any(run.traits.counts_seconds for run in runs)  # Nothing tells how much memory it will take.
        if not self.may_slow_jobs or has_other_model or has_script:
            cause = f"another job is using the {device}"
        elif not self.model_fits(pool, None):
            work = "a training" if traits(orders[0].kind).has_weights else "another job"
            cause = f"{work} is using the {device}, and the model does not fit beside it"
        else:
            return None
        return self._busy(cause, pool, slot)

    def _busy(self, cause: str, pool: bytes, slot: DeviceSlot) -> Decline:
        """Decline with the time until the slot is free or runs a job that leaves room, unless that time is short."""
        end = self.listing.free_time(slot)
        for job, turn in sorted(self.listing.expected_turns().items(), key=lambda item: item[1].start):
            if slot.name not in turn.slots:
                continue
            memory_mb = self.queue.tickets[job].memory_mb
            if turn.start.at_ms > end.at_ms + SHORTEST_REST_MS or self.model_fits(pool, memory_mb):
                break
            end = turn.end
        wait_ms = end.at_ms - self.listing.wire.clock.unix_ms()
        wait_s = -(-wait_ms // 1_000) if wait_ms >= STATED_WAIT_MIN_MS else 0
        return Decline(Reason.BUSY, cause, wait_s if end.is_known else 0, bool(wait_s) and not end.is_known)
