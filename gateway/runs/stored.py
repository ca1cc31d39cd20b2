"""Stores which runs an API key has ordered, and their state. Events and curves are in each run's `RunRecord`."""

from __future__ import annotations

import re
import shutil
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

import msgspec
from msgspec.structs import replace

from ...extensions.serving.models.home_registry import name_of
from ...protocol.errors import LocalError
from ...protocol.evidence.verification import Verification
from ...scheduler.buyer.log.phases import Outcome
from ...scheduler.contract.start_comparison import StartComparison
from ..auth.keys import Key, Keys
from ..files.files import Files
from ..files.record_store import RecordStore
from ..limits import RECORDS_MAX
from ..refusals import Refused, status_of

Status = Literal["preparing", "queued", "running", "succeeded", "failed", "cancelled"]


class Checkpoint(msgspec.Struct, frozen=True, kw_only=True):
    """The adapter or the weights of one step, as one of the key's files."""

    id: str
    created_at: int
    step_number: int
    result_file: str
    metrics: dict[str, float] = {}  # only from releases without run records


class StoredRun(msgspec.Struct, frozen=True, kw_only=True):
    """A run of one key. Its settings name files by their ids, as the key's holder does."""

    id: str
    created_at: int
    kind: str
    spec: dict[str, Any]
    """The settings to capture. For a rerun, they include the defaults that the first run had."""
    given: list[str]
    """The names of the settings that the user chose."""
    settings: dict[str, Any] | None = None
    """All settings, once the capture has resolved them."""
    data_hashes: dict[str, str] = {}
    """The hash of each source of data. Until a rerun is captured, these are the hashes that it expects."""
    route: Literal["runs", "jobs", "fine_tuning"] = "runs"  # the API that ordered it
    record: str = ""  # the id of its `RunRecord`
    rerun_of: str | None = None
    quote: str | None = None  # the id of the quote from which it was started
    quoted_terms: dict[str, Any] = {}
    """The terms that hold each of its jobs to that quote. They are no settings, so a rerun does not inherit them."""
    metadata: dict[str, str] | None = None
    suffix: str | None = None
    written_terms: dict[str, Any] = {}  # OpenAI's job object repeats the terms exactly as they were sent.
    starting_file: str | None = None  # the adapter that it continues from
    status: Status = "preparing"  # OpenAI's word for it. `view_of` gives the state.
    outcome: Outcome | None = None  # Releases up to 0.5.0 stored none.
    reason: str = ""  # why its result has fewer steps than were ordered
    fix: str = ""  # what to do about `reason` or `error`
    is_active: bool = True
    """Whether the gateway still has work to do. A cancelled run is active until its partial result is stored."""
    steps: int | None = None
    jobs: list[str] = []
    result_files: list[str] = []
    checkpoints: list[Checkpoint] = []
    best_step: int | None = None
    guessing: dict[str, float] = {}  # the validation metrics of a model that ignores its input
    start_comparison: StartComparison | None = None
    verification: Verification | None = None
    """It is stored with the result. Until then, `with_verdict` reads it and `waiting` from the run's jobs."""
    waiting: str = ""
    served_model: str | None = None  # the name under which an earlier release registered its model
    merged_model: str = ""  # the id of its private model, whose record `models add` may rename
    error: dict[str, Any] | None = None
    finished_at: int | None = None

    @property
    def name(self) -> str:
        """The name that its user has given, or else one of its model's name and the end of its id."""
        if own_name := self.spec.get("run_name") or self.suffix:
            return str(own_name)
        model = self.spec.get("model", self.kind)
        stem = model.split(":")[1] if model.startswith("ft:") else "adapter" if model.startswith("file-") else model
        return f"{name_of(stem)[:40]}-{self.id[-6:]}"

    @property
    def given_settings(self) -> dict[str, Any]:
        return {name: self.spec[name] for name in self.given}

    @property
    def worse_than_start(self) -> bool | None:
        return None if self.start_comparison is None else self.start_comparison.is_worse


@dataclass(frozen=True, slots=True)
class KeyRuns:
    """The runs and files of one key."""

    keys: Keys
    key: Key

    @property
    def folder(self) -> Path:
        return self.keys.folder_of(self.key).absolute()

    @property
    def files(self) -> Files:
        return Files(self.folder, self.key.has_quota)

    @property
    def records(self) -> RecordStore[StoredRun]:
        return RecordStore(self.folder / "runs", StoredRun, "run_id", self.key.has_quota)

    def add(self, run: StoredRun) -> None:
        """Store a new run. The jobs API has no limit, so its oldest finished run makes room in a full store."""
        if self.records.count() >= RECORDS_MAX:
            finished_jobs = [other for other in self.records.all() if other.route == "jobs" and not other.is_active]
            if finished_jobs:
                self.records.remove(finished_jobs[-1].id)
        self.records.add(run)

    def update(self, run_id: str, **changes: object) -> StoredRun:
        run = replace(self.records.get(run_id), **changes)
        self.records.put(run)
        return run

    def remove(self, run_id: str) -> None:
        """Delete a stored run with its temporary files."""
        for suffix in ("json", "events", "checkpoints"):
            self.older_file(run_id, suffix).unlink(missing_ok=True)
        shutil.rmtree(self.work_folder(run_id), ignore_errors=True)
        self.records.remove(run_id)

    def work_folder(self, run_id: str) -> Path:
        """Return the folder for an active run's temporary files. Earlier releases used the same one."""
        return self.older_file(run_id, "order")

    def older_file(self, run_id: str, suffix: str) -> Path:
        """Return the path of a file that releases without run records kept for a fine-tuning."""
        return self.folder / "tunings" / f"{run_id}.{suffix}"

    def without_paths(self, text: str) -> str:
        """Replace the path of each of the key's files in `text` with the file's id."""
        path_pattern = re.escape(str(self.folder / "files")) + r"[/\\](file-[0-9a-f]+)[/\\]\1(\.\w+)*"
        return re.sub(path_pattern, r"\1", text)

    def public_error(self, error: LocalError, settings: dict[str, Any]) -> Refused:
        """Return an error without this machine's paths. If it is about a file, its field is that file's setting."""
        message, field, fix = map(self.without_paths, (error.message, error.field, error.fix))
        field = next((name for name, value in settings.items() if value == field != ""), field)
        return Refused(status_of(error), message, field=field, fix=fix)

    def public_settings(self, settings: dict[str, Any]) -> dict[str, Any]:
        """Return settings in which the key's files are named by their ids."""
        return {
            name: self.without_paths(value) if isinstance(value, str) else value for name, value in settings.items()
        }
