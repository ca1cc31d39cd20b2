"""Reads the curves of a long run in parts, so that a chart neither waits for all metrics nor rereads old steps."""

from __future__ import annotations

import re
import sqlite3
from collections import defaultdict

from .database import HAS_VALIDATION_LOSS, RecordDatabase
from .entries import Curve
from .reader import DATABASE_FILE, NO_CURVES, RecordedRun, decode_event
from .rewrites import current_revision, is_unchanged, last_loss_step

LOSSES = ("loss", "validation_loss")
_FROM_STEP = "WHERE node = :node AND step >= :step"
_CURSOR = re.compile(r"([0-9]{1,15}):([0-9]{1,15})")  # a step and a revision


class CurveReader:
    """Reads one node's curves. Together, `losses` and `others` equal `RecordedRun.curves`. Raises LocalError."""

    def __init__(self, record: RecordedRun, node: int = 0) -> None:
        self._database = RecordDatabase(record.folder / DATABASE_FILE)
        self._node = node

    def losses(self, first_step: int = 0) -> dict[str, Curve]:
        """Return the training and validation loss. Reports that only repeat a stored loss are not decoded."""
        bounds = {"node": self._node, "step": first_step}
        with self._database.transaction() as connection:
            training = _training_loss(connection, bounds)
            validation = Curve.of(
                _reported(connection, "validation_loss", f"{_FROM_STEP} AND {HAS_VALIDATION_LOSS}", bounds)
            )
        return {name: curve for name, curve in zip(LOSSES, (training, validation), strict=True) if curve.steps}

    def others(self, first_step: int = 0) -> dict[str, Curve]:
        """Return all metrics except for the two losses."""
        curves = defaultdict[str, Curve](lambda: Curve([], []))
        query = f"SELECT step, entry FROM events {_FROM_STEP} ORDER BY step"
        with self._database.transaction() as connection:
            for step, entry in connection.execute(query, {"node": self._node, "step": first_step}):
                for name, value in decode_event(entry).metrics.items():
                    steps, values = curves[name]
                    steps.append(step)
                    values.append(value)
        return {name: curve for name, curve in curves.items() if name not in (*LOSSES, *NO_CURVES)}

    def validations(self) -> dict[int, dict[str, float]]:
        """Return the validation metrics of each evaluated step, without their prefix."""
        query = f"SELECT step, entry FROM events {_FROM_STEP} AND {HAS_VALIDATION_LOSS} ORDER BY step"
        prefix = "validation_"
        with self._database.transaction() as connection:
            return {
                step: {name.removeprefix(prefix): value for name, value in metrics.items() if name.startswith(prefix)}
                for step, entry in connection.execute(query, {"node": self._node, "step": 0})
                if "validation_loss" in (metrics := decode_event(entry).metrics)
            }

    def cursor(self) -> str:
        """Return a mark of the steps that are stored so far. Take it before reading them."""
        with self._database.transaction() as connection:
            return f"{last_loss_step(connection, self._node)}:{current_revision(connection, self._node)}"

    def first_unread_step(self, cursor: str) -> int:
        """Return the step of a cursor, or 0 if earlier steps have changed since, as when another worker takes over."""
        if (match := _CURSOR.fullmatch(cursor)) is None:
            return 0
        step, revision = map(int, match.groups())
        with self._database.transaction() as connection:
            return step if is_unchanged(connection, self._node, step, revision) else 0


def _training_loss(connection: sqlite3.Connection, bounds: dict[str, int]) -> Curve:
    """Return the stored losses, filled up from reports. Consecutive steps, which are the rule, need not be read."""
    values = [loss for (loss,) in connection.execute(f"SELECT loss FROM losses {_FROM_STEP} ORDER BY step", bounds)]
    (low,) = connection.execute(f"SELECT min(step) FROM losses {_FROM_STEP}", bounds).fetchone()
    (high,) = connection.execute(f"SELECT max(step) FROM losses {_FROM_STEP}", bounds).fetchone()
    if values and len(values) == high - low + 1:
        head = _reported(connection, "loss", f"{_FROM_STEP} AND step < :low", bounds | {"low": low})
        tail = _reported(connection, "loss", _FROM_STEP, bounds | {"step": high + 1})
        return Curve([*head, *range(low, high + 1), *tail], [*head.values(), *values, *tail.values()])
    losses = _reported(
        connection, "loss", f"{_FROM_STEP} AND step NOT IN (SELECT step FROM losses {_FROM_STEP})", bounds
    )
    losses.update(connection.execute(f"SELECT step, loss FROM losses {_FROM_STEP}", bounds))
    return Curve.of(losses)


def _reported(connection: sqlite3.Connection, name: str, condition: str, bounds: dict[str, int]) -> dict[int, float]:
    """Return one metric of the reports that meet an SQL condition, in the order of their steps."""
    rows = connection.execute(f"SELECT step, entry FROM events {condition} ORDER BY step", bounds)
    return {step: metrics[name] for step, entry in rows if name in (metrics := decode_event(entry).metrics)}
