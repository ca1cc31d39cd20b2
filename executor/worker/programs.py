"""Which sessions an order of a program has: those of trainings, or of predictions."""

from __future__ import annotations

import torch

from ...protocol.order import PredictOrder, decode_order
from ...protocol.ports.compute import Order
from ..data.examples import Bring
from ..device.description import CPU
from ..predicting.judge import judge as judge_predictions
from ..predicting.work import PredictionWork
from ..training.case import ClaimUnderReview
from ..training.judge import Judging
from ..training.judge import judge as judge_training
from ..training.work import TrainingWork

ProgramWork = TrainingWork | PredictionWork


def open_work(
    order: Order, device: torch.device, scratch_bytes: int = 0, scratch: int | None = None, ram_bytes: int = 0
) -> ProgramWork:
    """A worker's, with a file for checkpoints. Raises LocalError when the order is invalid."""
    if _predicts(order):
        return PredictionWork(order, device, scratch_bytes, scratch)
    return TrainingWork(order, device, scratch_bytes, scratch, ram_bytes)


def judge(order: Order, case: ClaimUnderReview, bring: Bring | None = None, device: torch.device = CPU) -> Judging:
    """A juror's. `bring`: see `Examples`."""
    return (judge_predictions if _predicts(order) else judge_training)(order, case, bring, device)


def _predicts(order: Order) -> bool:
    return isinstance(decode_order(order.encoded), PredictOrder)
