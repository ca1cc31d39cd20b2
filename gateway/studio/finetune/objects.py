"""The responses of the routes that prepare a run."""

from __future__ import annotations

from typing import Any, Literal

from msgspec import UNSET, Struct, UnsetType

from ....client.requester.estimate import Estimate
from ....prepare.finetuning.data_report import DataReport
from .providers import ProviderFit
from .suggestions import SuggestedModel


class FormDescription(Struct, kw_only=True):
    """What a form needs. `schemas` has the JSON Schema of each kind of run."""

    schemas: dict[str, dict[str, Any]]
    models: tuple[SuggestedModel, ...]
    preview_settings: tuple[str, ...]
    file_max_bytes: int


class SettingError(Struct, kw_only=True):
    field: str
    message: str
    fix: str


class CheckedSettings(Struct, tag_field="status", tag="ready", kw_only=True):
    errors: list[SettingError]


class CommandDownload(Struct, kw_only=True):
    """One of the key's files, and the path at which a command expects it."""

    id: str
    path: str
    is_archive: bool


class RunCommand(Struct, kw_only=True):
    """A command line, the texts that it reads by file name, and the other files that it needs."""

    line: str
    files: dict[str, str]
    downloads: list[CommandDownload]


class WorkingTask(Struct, tag_field="status", tag="working", kw_only=True):
    """Unfinished work. A preview has its `report` so far."""

    phase: str | UnsetType = UNSET
    report: DataReport | UnsetType = UNSET


class FailedTask(Struct, tag_field="status", tag="failed", kw_only=True):
    error: SettingError


class ReadyPreview(Struct, tag_field="status", tag="ready", kw_only=True):
    report: DataReport


class ReadyQuote(Struct, tag_field="status", tag="ready", kw_only=True):
    """A quote at current prices. It has an `id` if it can be started, and else a `refusal`."""

    steps: int
    memory_mb: int
    precision: str
    notes: list[str]
    estimate: Estimate
    providers: list[ProviderFit]
    id: str | UnsetType = UNSET
    limit_micro_cyx: int | UnsetType = UNSET
    refusal: SettingError | UnsetType = UNSET
    is_advising: bool | UnsetType = UNSET


class StartedRun(Struct, kw_only=True):
    id: str
    object: Literal["run"]


PreviewState = WorkingTask | FailedTask | ReadyPreview
QuoteState = WorkingTask | FailedTask | ReadyQuote
