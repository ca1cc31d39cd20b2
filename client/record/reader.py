"""`RecordedRun`, the reading half of a run record, which is public."""

from __future__ import annotations

import json
from collections import defaultdict
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from .database import RecordDatabase
from .entries import Curve, RunEvent, RunSettings

RUNS_FOLDER = "runs"
DATABASE_FILE = "record.sqlite3"
DEAD_STEP_SETTING = "stop_on_dead_gradient"
NO_CURVES = ("step", "batch_loss", "batch_accuracy")  # The last two repeat loss and accuracy.
decode_event = msgspec.msgpack.Decoder(RunEvent).decode


class RecordedRun:
    """The settings, events, metrics and files of a training run.

    Any thread or process can read it while another writes. In a run on several nodes, `node` selects one of them, and
    node 0 also has the validation metrics of the combined weights. Methods raise LocalError if the file is unusable.
    """

    def __init__(self, folder: Path) -> None:
        self.id = folder.name
        self.folder = folder.absolute()
        self._database = RecordDatabase(self.folder / DATABASE_FILE)

    def settings(self) -> RunSettings | None:
        """Return the run's settings and the hashes of its data, or None if they are not recorded."""
        with self._database.transaction() as connection:
            row = connection.execute("SELECT json FROM documents WHERE name = 'settings'").fetchone()
            return None if row is None else msgspec.convert(json.loads(row[0]), RunSettings)

    def files(self) -> dict[str, str]:
        """Return the paths to which the run's files were written, by kind."""
        with self._database.transaction() as connection:
            rows = connection.execute("SELECT name, json FROM documents WHERE name LIKE 'file/%'")
            return {name.removeprefix("file/"): str(self._home / json.loads(path)) for name, path in rows}

    def events(self, after: int = 0, *, metrics: bool = True, node: int = 0) -> list[RunEvent]:
        """Return the events whose number is above `after`, oldest first. A step has at most one metrics event."""
        query = "SELECT number, entry FROM events WHERE number > ? AND +node = ? AND (? OR step IS NULL) ORDER BY 1"
        with self._database.transaction() as connection:
            rows = connection.execute(query, (after, node, metrics))
            return [replace(decode_event(entry), number=number) for number, entry in rows]

    def rows(self, *, first_step: int = 1, node: int = 0) -> list[dict[str, float]]:
        """Return the metrics of each reported step, as `Run.metrics` has them."""
        query = "SELECT entry FROM events WHERE node = ? AND step >= ? ORDER BY step"
        with self._database.transaction() as connection:
            return [decode_event(entry).metrics for (entry,) in connection.execute(query, (node, first_step))]

    def curves(self, *, node: int = 0) -> dict[str, Curve]:
        """Return each metric's whole curve. The loss has every step, and validation metrics begin at step 0."""
        points = defaultdict[str, dict[int, float]](dict, loss={})
        for row in self.rows(first_step=0, node=node):
            step = int(row["step"])
            for name, value in row.items():
                points[name][step] = value
        with self._database.transaction() as connection:
            points["loss"].update(connection.execute("SELECT step, loss FROM losses WHERE node = ?", (node,)))
        return {name: Curve.of(values) for name, values in points.items() if values and name not in NO_CURVES}

    @property
    def _home(self) -> Path:
        return self.folder.parent.parent.parent


def with_dead_step_rule(spec: dict[str, Any], record: RecordedRun) -> dict[str, Any]:
    """Return a run's settings with the rule for dead steps that applied, or the default if that is not recorded."""
    with record._database.transaction() as connection:
        row = connection.execute("SELECT json FROM documents WHERE name = ?", (DEAD_STEP_SETTING,)).fetchone()
    return spec | {DEAD_STEP_SETTING: spec.get(DEAD_STEP_SETTING, row is None or json.loads(row[0]))}
