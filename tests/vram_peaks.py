"""The peak VRAM of an order's worker, trial and juror, by PyTorch's CUDA allocator on the mock GPU without numbers."""

from __future__ import annotations

import gc
from collections import deque
from contextlib import ExitStack
from unittest.mock import patch

import msgspec
import numpy as np
import torch

import mock_cuda
from cyxnode.executor.judging import bf16_tolerance, rule
from cyxnode.executor.judging.finding import StepFinding
from cyxnode.executor.judging.juror import ClaimedSteps, judge_units
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.trainer import Trainer
from cyxnode.executor.training.trial import try_training
from cyxnode.protocol.errors import DeviceFailed
from cyxnode.protocol.tree import STATE, Part, PartHashes, ShownState

GPU = torch.device("cuda", 0)
STEPS = 4  # so that the worker captures a CUDA graph
GROWTH = 1.025


def worker(compute):
    deque(Trainer(compute, bytes_max=0).train(STEPS), maxlen=0)


def trial(compute):
    deque(try_training(compute, GPU, 0.0), maxlen=0)


def juror(compute):
    """Judges a whole step that it doubts to the end, and so makes each kind of run at least once."""
    compare, attempt, runs, shown = rule._compare, Computation.attempt, [], None
    with ExitStack() as stack:
        for replaced in (
            patch.object(ShownState, "check"),  # without numbers there are no hashes
            patch.object(Computation, "attempt", lambda *args: runs.append(None) or attempt(*args)),
            patch.object(rule, "_compare", lambda *args: compare(*args) and StepFinding(2.0)),
            patch.object(bf16_tolerance._RoundingError, "excess", lambda _, found: np.full_like(found, 2.0)),
            patch.multiple(bf16_tolerance, SAMPLES=1, COARSE_SAMPLES=2),
        ):
            stack.enter_context(replaced)
        judging = judge_units(compute, ClaimedSteps(compute.order, bytes(32), STEPS, ""), [2], seed=0)
        try:
            while True:
                ask = judging.send(shown)
                shown = ask and _zeros(compute, ask.parts)
        except StopIteration:
            assert len(runs) >= 5, "it has stopped early"


def _zeros(compute, parts):
    size = {part: compute.layout.part_bytes(part if part in STATE else Part.WEIGHTS) for part in parts}
    data = {part: msgspec.msgpack.encode([]) if part is Part.SIDES else bytes(size[part]) for part in parts}
    return ShownState(data, PartHashes(*[bytes(32)] * 4), ())


def peaks(checked, role, card_bytes):
    """Reserved and allocated bytes on a card with `card_bytes` free, which grows until the role can be played."""
    while True:
        gc.collect()
        torch.cuda.empty_cache()
        torch.cuda.reset_peak_memory_stats()
        mock_cuda.configure(taken_bytes=mock_cuda.settings().vram_bytes - card_bytes)
        try:
            role(Computation(checked, GPU))
            return torch.cuda.max_memory_reserved(), torch.cuda.max_memory_allocated()
        except (DeviceFailed, torch.OutOfMemoryError) as error:
            if "out of memory" not in str(error):
                raise
        card_bytes = int(GROWTH * card_bytes)
