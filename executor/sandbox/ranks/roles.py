"""The work of rank 0 and of the other ranks in a training step and in an evaluation.

Only rank 0 holds the optimizer state, hashes it and writes checkpoints. The other ranks are stateless and receive the
weights with each command, so training, the trial and replays all use them in the same way.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence

import torch
from torch import Tensor

from ....protocol.errors import DeviceFailed, OrderAtFault
from ...program.interruption import INTERRUPTION, Interrupted
from ...steps.computation import Computation
from ...steps.model import State
from ...steps.validation import validation_batches, validation_sums
from .collectives import RankGroup, model_tensors, model_views
from .messages import RankLink, RunStep, RunValidation, StepLaunched, ValidationDone


class LeadingRank:
    """Implements `OtherRanks` for rank 0's computation."""

    def __init__(self, computation: Computation, group: RankGroup, links: Sequence[RankLink]) -> None:
        self._computation = computation
        self._group = group
        self._links = links
        self._validations = 0
        self._in_exchange = False

    def step_sum(self, state: State, step: int) -> tuple[Tensor, State]:
        """Run a step on all ranks, and return their total and rank 0's buffers.

        Raises OrderAtFault if a batch fails on any rank, and Interrupted if any rank was interrupted. The ranks remain
        usable after either.
        """
        self._begin(RunStep(step, INTERRUPTION.is_allowed), state)
        total, buffers, own_reply = _rank_sum(self._computation, state, step, 0)
        replies = [own_reply, *(link.receive(StepLaunched) for link in self._links)]
        self._group.reduce_along_chain(total)
        self._in_exchange = False
        if any(reply.interrupted for reply in replies):
            raise Interrupted
        if faults := [reply.fault for reply in replies if reply.fault]:
            raise OrderAtFault(faults[0])
        return total, buffers

    def validation_sums(self, state: State) -> Generator[None, None, list[float]]:
        """Evaluate on all ranks and return the combined sums. The caller may abandon the generator early."""
        self._validations += 1
        self._begin(RunValidation(self._validations), state)
        self._in_exchange = False
        sums = yield from _validation_share(self._computation, state, self._group)
        for link in self._links:
            while (reply := link.receive(ValidationDone)).number != self._validations:
                yield
            if reply.sums is None:
                raise OrderAtFault(f"the evaluation cannot be computed on rank {link.rank}")
            sums = [total + addend for total, addend in zip(sums, reply.sums, strict=True)]
        return sums

    def _begin(self, command: RunStep | RunValidation, state: State) -> None:
        if self._in_exchange:
            raise DeviceFailed("the ranks are out of step after an earlier failure")
        self._in_exchange = True
        for link in self._links:
            link.send(command)
        for tensor in model_tensors(self._computation.layout, state):
            self._group.broadcast(tensor)


class FollowingRank:
    """A rank other than 0, which holds only the weights and its own activations and gradients."""

    def __init__(self, computation: Computation, group: RankGroup) -> None:
        self._computation = computation
        self._group = group
        first = computation.new_first()
        self._tensors = model_tensors(computation.layout, first)
        self._state = model_views(computation.layout, first, *self._tensors)

    def receive_model(self) -> None:
        """Receive the weights and buffers that rank 0 broadcasts with every command."""
        for tensor in self._tensors:
            self._group.broadcast(tensor)

    def launch_step(self, command: RunStep) -> tuple[Tensor, StepLaunched]:
        """Launch this rank's batches, and return its contribution to the sum and its reply."""
        with INTERRUPTION.allowed(command.interruptible):
            total, _, reply = _rank_sum(self._computation, self._state, command.step, self._group.rank)
        return total, reply

    def validate(self) -> Generator[None, None, list[float]]:
        """Evaluate this rank's share of the validation set. Raises OrderAtFault if a batch fails."""
        return _validation_share(self._computation, self._state, self._group)


def _rank_sum(computation: Computation, state: State, step: int, rank: int) -> tuple[Tensor, State, StepLaunched]:
    """Compute a rank's contribution. A rank that fails contributes zeros, or the others would wait forever."""
    try:
        return *computation.rank_sum(state, step, rank), StepLaunched()
    except OrderAtFault as fault:
        reply = StepLaunched(fault=str(fault))
    except Interrupted:
        reply = StepLaunched(interrupted=True)
    return torch.zeros(computation.rank_sum_length, device=computation.device), {}, reply


def _validation_share(computation: Computation, state: State, group: RankGroup) -> Generator[None, None, list[float]]:
    return validation_sums(computation, state, range(group.rank, validation_batches(computation), group.size))
