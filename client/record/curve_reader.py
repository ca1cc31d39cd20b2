"""Reads the curves of a long run in parts, so that a chart neither waits for all metrics nor rereads old steps."""

from __future__ import annotations

from collections import defaultdict

from .database import RecordDatabase
from .entries import Curve
from .reader import DATABASE_FILE, NO_CURVES, RecordedRun, decode_event

LOSSES = ("loss", "validation_loss")
_FROM_STEP = "WHERE node = :node AND step >= :step"
_BEFORE_STEP = "WHERE node = :node AND step < :step"
_HAS_VALIDATION_LOSS = "instr(entry, CAST('validation_loss' AS BLOB))"  # MessagePack stores names as plain text.


class CurveReader:
    """Reads one node's curves. Together, `losses` and `others` equal `RecordedRun.curves`. Raises LocalError."""

    def __init__(self, record: RecordedRun, node: int = 0) -> None:
        self._database = RecordDatabase(record.folder / DATABASE_FILE)
        self._node = node

    def losses(self, first_step: int = 0) -> dict[str, Curve]:
        """Return the training and validation loss. Reports that only repeat a stored loss are not decoded."""
        bounds = {"node": self._node, "step": first_step}
        with self._database.transaction() as connection:
            losses = dict(connection.execute(f"SELECT step, loss FROM losses {_FROM_STEP} ORDER BY step", bounds))
            bounds |= {"low": next(iter(losses), 1), "high": next(reversed(losses), 0)}
            has_gaps = len(losses) <= bounds["high"] - bounds["low"]
            stored_steps = f"IN (SELECT step FROM losses {_FROM_STEP})" if has_gaps else "BETWEEN :low AND :high"
            query = f"SELECT entry FROM events {_FROM_STEP} AND (step NOT {stored_steps} OR {_HAS_VALIDATION_LOSS})"
            rows = [decode_event(entry).metrics for (entry,) in connection.execute(query, bounds)]
        points = {"loss": losses, "validation_loss": {}}
        for row in rows:
            for name in row.keys() & LOSSES:
                points[name].setdefault(int(row["step"]), row[name])
        return {name: _curve(values) for name, values in points.items() if values}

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

    def cursor(self) -> str:
        """Return a mark of the steps that are stored so far. Take it before reading them."""
        with self._database.transaction() as connection:
            (step,) = connection.execute("SELECT max(step) FROM losses WHERE node = ?", (self._node,)).fetchone()
        return self._cursor_at(step or 0)

    def first_unread_step(self, cursor: str) -> int:
        """Return the step of a cursor, or 0 if earlier steps have changed since, as when another worker takes over."""
        digits = cursor.partition(":")[0][:15]
        return int(digits) if digits.isdecimal() and cursor == self._cursor_at(int(digits)) else 0

    def _cursor_at(self, step: int) -> str:
        bounds = {"node": self._node, "step": step}
        with self._database.transaction() as connection:
            losses = connection.execute(f"SELECT count(*), total(loss) FROM losses {_BEFORE_STEP}", bounds).fetchone()
            reports = connection.execute(f"SELECT total(length(entry)) FROM events {_BEFORE_STEP}", bounds).fetchone()
        return ":".join(map(str, (step, *losses, *reports)))


def _curve(values: dict[int, float]) -> Curve:
    steps = sorted(values)
    return Curve(steps, [values[step] for step in steps])
