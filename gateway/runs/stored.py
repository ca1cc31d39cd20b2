"""Stores what an API key has asked for in each of its runs, and which of its files belong to them.

All else about a run is in its record and its jobs, which `Training` reads.
"""

from __future__ import annotations

import re
import shutil
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

import msgspec

from ...common.files import default_home
from ...extensions.serving.models.home_registry import name_of
from ...protocol.errors import LocalError
from ...protocol.evidence.verification import Verification
from ...scheduler.contract.start_comparison import StartComparison
from ..auth.keys import Key, Keys
from ..files.files import Files
from ..files.record_store import RecordStore
from ..refusals import Refused, status_of

STEPS_DOCUMENT = "steps"  # in a run's record, the number of steps that were ordered
GUESSING_DOCUMENT = "guessing"  # in a run's record, the validation metrics of a model that ignores its input
_FILE_PATH = r"[/\\](file-[0-9a-f]+)[/\\]\1(\.\w+)*"


class Checkpoint(msgspec.Struct, frozen=True, kw_only=True):
    """The adapter or the weights of one step, as one of the key's files."""

    id: str
    created_at: int
    step_number: int
    result_file: str
    metrics: dict[str, float] = {}  # only from releases without run records


class JobFacts(msgspec.Struct, frozen=True, kw_only=True):
    """What a run's jobs say about it."""

    jobs: list[str]  # the first id of each, which a change of workers does not alter
    best_step: int | None = None
    start_comparison: StartComparison | None = None
    verification: Verification | None = None

    @property
    def worse_than_start(self) -> bool | None:
        return None if self.start_comparison is None else self.start_comparison.is_worse


class StoredRun(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A key's request for a run. Its settings name files by their ids, as the key's holder does."""

    id: str
    created_at: int
    record: str  # the id of its `JobRecord`, whose `alias` is this one's id
    kind: str
    spec: dict[str, Any]
    """The settings to capture. For a rerun, they include the defaults that the first run had."""
    given: list[str]
    """The names of the settings that the user chose."""
    expected_hashes: dict[str, str] = {}  # of the data, for a rerun or a quote
    route: Literal["runs", "jobs", "fine_tuning"] = "runs"  # the API that ordered it
    quoted_terms: dict[str, Any] = {}
    """The terms that hold each of its jobs to its quote. They are no settings, so a rerun does not inherit them."""
    metadata: dict[str, str] | None = None
    suffix: str | None = None
    written_terms: dict[str, Any] = {}  # OpenAI's job object repeats the terms exactly as they were sent.
    error_field: str | None = None  # the part of the request that has made it fail
    starting_file: str | None = None  # the adapter that it continues from
    result_files: list[str] = []
    checkpoints: list[Checkpoint] = []
    served_model: str | None = None  # the name under which an earlier release registered its model
    merged_model: str = ""  # the id of its private model, whose record `models add` may rename
    forgotten: JobFacts | None = None  # only if the journal of an earlier release has deleted its jobs

    @property
    def default_name(self) -> str:
        """Its name unless `run_name` gives one: OpenAI's suffix, or its model's name and the end of its id."""
        model = self.spec.get("model", self.kind)
        stem = model.split(":")[1] if model.startswith("ft:") else "adapter" if model.startswith("file-") else model
        return self.suffix or f"{name_of(stem)[:40]}-{self.id[-6:]}"


@dataclass(frozen=True, slots=True)
class KeyRuns:
    """The runs and files of one key."""

    keys: Keys
    key: Key

    @property
    def folder(self) -> Path:
        return self.keys.folder_of(self.key).absolute()

    @property
    def command_home(self) -> Path | None:
        """The home that a command must name to reach this gateway's network. Only the owner learns its path."""
        home = self.keys.folder.absolute().parent.parent
        return home if self.key.sees_all and home != default_home().absolute() else None

    @property
    def files(self) -> Files:
        return Files(self.folder, self.key.has_quota)

    @property
    def records(self) -> RecordStore[StoredRun]:
        return RecordStore(self.folder / "run-requests", StoredRun, "run_id", self.key.has_quota)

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
        return re.sub(re.escape(str(self.folder / "files")) + _FILE_PATH, r"\1", text)

    def public_error(self, error: LocalError, settings: dict[str, Any]) -> Refused:
        """Return an error without this machine's paths. If it is about a file, its field is that file's setting."""
        message, field, fix = map(self.without_paths, (error.message, error.field, error.fix))
        field = next((name for name, value in settings.items() if value == field != ""), field)
        return Refused(status_of(error), message, field=field, fix=fix)


def public_settings(settings: dict[str, Any]) -> dict[str, Any]:
    """Return settings in which uploads are named by their ids, wherever the home was when they were recorded."""
    return {
        name: re.sub(r"\A.*[/\\]files" + _FILE_PATH, r"\1", value) if isinstance(value, str) else value
        for name, value in settings.items()
    }
