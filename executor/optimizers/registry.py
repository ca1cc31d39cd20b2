"""The optimizers, by the names that orders and users give them."""

from __future__ import annotations

from collections.abc import Mapping

from ...protocol.order import OptimizerName
from .adam import Adam
from .adamw import AdamW
from .base import GroupStep
from .sgd import SGD

OPTIMIZERS: Mapping[OptimizerName, type[GroupStep]] = {"adamw": AdamW, "adam": Adam, "sgd": SGD}
