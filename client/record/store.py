"""`RunRecord`, which stores one training run in `runs/ID/` of the buyer's identity."""

from __future__ import annotations

import dataclasses
import json
import time
from collections.abc import Iterable, Mapping
from contextlib import closing
from pathlib import Path
from typing import Any, TypeVar

import msgspec
from msgspec.structs import replace

from ...scheduler.buyer.log.phases import Outcome
from ...scheduler.buyer.request import JobRequest, JobUpdate, Stage
from .config_copy import write_config
from .entries import Level, RunEvent, RunLink, RunSettings, metrics_row, validation_row
from .job_record import Ending
from .job_records import JobRecords
from .reader import DATABASE_FILE, DEAD_STEP_SETTING, RUNS_FOLDER, RecordedRun, decode_event
from .rewrites import last_loss_step, note_rewrite

CASES_DOCUMENT = "held_out_cases"
T = TypeVar("T")


class RunRecord(RecordedRun):
    """A run's record with the methods that write it."""

    @staticmethod
    def create(identity: Path, **fields: Any) -> RunRecord:
        """Start an empty record in the folder of a buyer's identity. `fields` are those of its `JobRecord`."""
        with closing(JobRecords(identity)) as records:
            record = RunRecord.open(identity, records.create(**fields).id)
        record.create_files()
        return record

    def create_files(self) -> None:
        """Create the run's folder and its database, unless it has one."""
        if not (path := self.folder / DATABASE_FILE).exists() or not path.stat().st_size:
            self._database.create()

    @staticmethod
    def open(identity: Path, run_id: str) -> RunRecord:
        return RunRecord(identity / RUNS_FOLDER / run_id)

    def close(self) -> None:
        """Release the open files early. The record stays usable."""
        self._database.close()

    def attach(
        self, request: JobRequest, *, node: int = 0, round_index: int | None = None, steps_before: int = 0
    ) -> JobRequest:
        """Return a request whose job is written to this record by whichever process follows it."""
        earlier_rows = self.rows(first_step=steps_before, node=node) if steps_before else []
        ms_before = next((row.get("total_time_ms", 0) for row in earlier_rows if row["step"] == steps_before), 0)
        link = RunLink(self.id, request.order.before + request.units, node, round_index, steps_before, int(ms_before))
        return dataclasses.replace(request, run=link.encode())

    def set_settings(self, settings: RunSettings) -> None:
        self.set_documents({"settings": settings})

    def set_dead_step_rule(self, stops: bool) -> None:
        """Store whether a dead step ends the run, which the network decides unless the user has."""
        self.set_documents({DEAD_STEP_SETTING: stops})

    def update(self, **changes: object) -> None:
        """Replace fields of the run's `JobRecord`."""
        with closing(JobRecords(self.folder.parent.parent)) as records:
            records.update(self.id, **changes)

    def set_outcome(self, outcome: Outcome, reason: str = "", fix: str = "") -> None:
        """Store how the run has ended where none of its jobs knows that, as on several nodes."""
        self.update(ending=Ending(outcome, _now_ms(), reason, fix))

    def combined_weights(self) -> str:
        """Return the path of a multi-node run's model, or "" if the run has saved none."""
        weights = self.files().get("weights", "")
        return weights if weights.endswith(".combined.safetensors") else ""

    def set_documents(self, documents: Mapping[str, object]) -> None:
        with self._database.transaction(writes=True) as connection:
            rows = [(name, json.dumps(msgspec.to_builtins(value))) for name, value in documents.items()]
            connection.executemany("INSERT OR REPLACE INTO documents VALUES (?, ?)", rows)

    def document(self, name: str, kind: type[T]) -> T | None:
        with self._database.transaction() as connection:
            row = connection.execute("SELECT json FROM documents WHERE name = ?", (name,)).fetchone()
            return None if row is None else msgspec.json.decode(row[0], type=kind)

    def add(self, event: JobUpdate, *, node: int = 0) -> None:
        """Store a job's stage or metrics."""
        if isinstance(event, Stage):
            stage = RunEvent(
                at_ms=event.at_ms,
                kind="stage",
                name=event.name,
                detail=event.detail,
                unverified=event.unverified,
                outcome=event.outcome,
                facts=event.facts,
            )
            self._append(stage, node)
        elif event.batch or event.validation:
            self.add_rows([metrics_row(event)], node=node)

    def add_note(self, text: str, level: Level = "info") -> None:
        self._append(RunEvent(at_ms=_now_ms(), kind="note", detail=text, level=level), 0)

    def add_validation(self, step: int, metrics: Mapping[str, float]) -> None:
        """Store validation metrics that this machine has computed."""
        if metrics:
            self.add_rows([validation_row(step, {name: float(value) for name, value in metrics.items()})])

    def add_rows(self, rows: Iterable[Mapping[str, float]], *, node: int = 0, overwrite: bool = True) -> None:
        """Merge each row into the stored row of its step. Without `overwrite`, only missing values are added."""
        select = "SELECT entry FROM events WHERE node = ? AND step = ?"
        upsert = "INSERT INTO events VALUES (NULL, ?, ?, ?) ON CONFLICT (node, step) DO UPDATE SET entry=excluded.entry"
        with self._database.transaction(writes=True) as connection:
            changed_steps = []
            for row in rows:
                step = int(row["step"])
                stored = connection.execute(select, (node, step)).fetchone()
                event = decode_event(stored[0]) if stored else RunEvent(at_ms=_now_ms(), kind="metrics", step=step)
                metrics = {**event.metrics, **row} if overwrite else {**row, **event.metrics}
                if metrics != event.metrics:
                    connection.execute(upsert, (node, step, msgspec.msgpack.encode(replace(event, metrics=metrics))))
                    changed_steps.append(step)
            if changed_steps and min(changed_steps) <= last_loss_step(connection, node):
                note_rewrite(connection, node, min(changed_steps))

    def add_losses(self, losses: Mapping[int, float], *, node: int = 0) -> None:
        """Store finite training losses by step."""
        select = "SELECT step, loss FROM losses WHERE node = ? AND step BETWEEN ? AND ?"
        with self._database.transaction(writes=True) as connection:
            bounds = node, min(losses, default=0), max(losses, default=0)
            stored = dict(connection.execute(select, bounds))
            changed = {step: loss for step, loss in losses.items() if stored.get(step) != loss}
            if changed and min(changed) <= last_loss_step(connection, node):
                note_rewrite(connection, node, min(changed))
            rows = ((node, step, loss) for step, loss in changed.items())
            connection.executemany("INSERT OR REPLACE INTO losses VALUES (?, ?, ?)", rows)

    def discard_after(self, step: int, *, node: int = 0) -> None:
        """Delete the metrics of later steps, which another worker is about to compute again."""
        with self._database.transaction(writes=True) as connection:
            connection.execute("DELETE FROM events WHERE node = ? AND step > ?", (node, step))
            if connection.execute("DELETE FROM losses WHERE node = ? AND step > ?", (node, step)).rowcount:
                note_rewrite(connection, node, last_loss_step(connection, node) + 1)

    def finish(self, files: Mapping[str, str]) -> None:
        """Store the paths of the run's files, and write its settings beside its adapter."""
        self._put_files(files)
        if "adapter" in files and (settings := self.settings()) is not None and settings.kind == "finetune":
            self._put_files({"config": str(write_config(settings, self.id, Path(files["adapter"])))})

    def _put_files(self, files: Mapping[str, str]) -> None:
        """Store paths. Those inside the home are stored relative to it, so that it can move."""
        documents = {}
        for kind, location in files.items():
            path = Path(location).absolute()
            if path.exists():
                documents[f"file/{kind}"] = str(
                    path.relative_to(self._home) if path.is_relative_to(self._home) else path
                )
        self.set_documents(documents)

    def _append(self, event: RunEvent, node: int) -> None:
        detail = event.detail.encode(errors="backslashreplace").decode()  # A file name need not be valid Unicode.
        entry = msgspec.msgpack.encode(replace(event, detail=detail))
        with self._database.transaction(writes=True) as connection:
            connection.execute("INSERT INTO events VALUES (NULL, ?, NULL, ?)", (node, entry))


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
