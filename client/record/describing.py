"""Builds the `RunSettings` of a run from its specification, its objects or its order."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from ... import __version__
from ...protocol.limits.shared import MICRO
from ...protocol.order import TrainOrder
from .entries import DataSource, RunSettings

if TYPE_CHECKING:
    pass


def order_settings(order: TrainOrder) -> RunSettings:
    """Describe a job of which only the captured order is known. Its data is identified by the CIDs of its blobs."""
    spec: dict[str, Any] = {
        "optimizer": order.optimizer,
        "epochs": order.epochs,
        "max_steps": order.steps,
        "accumulation": order.accumulation // order.ranks,
        "seed": order.seed,
        "precision": order.precision,
        "clip": order.clip_micro / MICRO,
    }
    if not order.optimizer_table:
        spec["learning_rate"] = order.learning_rate_nano / 1e9
        spec["schedule"] = order.schedule
        spec["warmup"] = order.warmup
        spec["weight_decay"] = order.weight_decay_micro / MICRO
    optional = {
        "gpus": order.gpus,
        "eval_steps": order.eval_steps,
        "save_steps": order.save_steps,
        "best": bool(order.result),
    }
    spec |= {name: value for name, value in optional.items() if value}
    blobs = {"data": order.train, "validation": order.validation}
    data = {name: DataSource(hash=f"cid:{cid}") for name, cid in blobs.items() if cid}
    return RunSettings(kind="order", spec=spec, data=data, release=__version__)
