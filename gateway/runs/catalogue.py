"""Decides which records a key may see, and finds them in the index.

An owner key sees all records of the gateway's identity, and an added key only those that name its digest.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from itertools import islice
from typing import Any, TypeVar

from ...client.record.job_record import JobRecord, Selection
from ...client.requester.session import JobSession
from ...common.records import reporting_damage
from ...protocol.bounded_dict import BoundedDict
from ...protocol.errors import DamagedRecord, LocalError
from ...scheduler.buyer.log.job_log import number_named
from ..files.pages import Page, PageQuery
from ..refusals import Refused
from .stored import KeyRuns, StoredRun
from .training import KeyRun, Training

T = TypeVar("T")
_CURSORS = BoundedDict[tuple[str, str], str](4_096)
"""The record of the last run of each recent page by key and id, in case a client deletes it before the next page."""


@dataclass(frozen=True, slots=True)
class Catalogue:
    """The jobs and runs of one key. `for_owner` says whether the request carries the home's own key."""

    session: JobSession
    runs: KeyRuns
    for_owner: bool = False

    def visible(self, **filters: Any) -> Selection:
        """Return a selection among the records that the key may see."""
        return Selection(key=None if self.runs.key.sees_all else self.runs.key.record_key, **filters)

    def ordered(self, **filters: Any) -> Selection:
        """Return a selection among the runs that the key has ordered by their settings."""
        return Selection(key=self.runs.key.record_key, **(filters or {"has_alias": True}))

    def entries(self, selection: Selection, batch: int, *, is_reversed: bool = False) -> Iterator[JobRecord]:
        """Yield the selected records, newest first, and read `batch` of them at a time."""
        records = self.session.job_index.records
        while entries := records.newest(selection, batch, is_reversed=is_reversed):
            yield from entries
            if len(entries) < batch:
                return
            selection = replace(selection, before=entries[-1].id)

    def entries_of_jobs(self, text: str) -> dict[int, JobRecord]:
        """Return the visible records of the jobs whose ids begin with `text`, by job number."""
        records = self.session.job_index.records
        number = number_named(self.session.service.party.journal, text)
        numbers = [number] if number else records.numbers_with_prefix(text).values()
        entries = {number: records.of_job(number) for number in numbers}
        return {number: entry for number, entry in entries.items() if entry is not None and self.may_see(entry)}

    def may_see(self, entry: JobRecord) -> bool:
        return self.runs.key.sees_all or entry.key == self.runs.key.record_key

    def training(self, entry: JobRecord) -> Training:
        """Return the training of a visible record. If the key's request for it is damaged, it is shown without."""
        with reporting_damage():
            if entry.key == self.runs.key.record_key and self.runs.records.has(entry.alias):
                return KeyRun(self.session, self.runs, self.for_owner, entry, self.runs.records.get(entry.alias))
        return Training(self.session, self.runs, self.for_owner, entry, None)

    def key_runs(self, selection: Selection, batch: int = 100, *, is_reversed: bool = False) -> Iterator[KeyRun]:
        trainings = map(self.training, self.entries(selection, batch, is_reversed=is_reversed))
        return (training for training in trainings if isinstance(training, KeyRun))

    def run(self, run_id: str, id_field: str = "run_id") -> KeyRun:
        """Return the key's run with an id such as `ftjob-…`. Raises Refused with 404, or DamagedRecord."""
        return self.run_of(replace(self.runs.records, id_field=id_field).get(run_id))

    def run_of(self, stored: StoredRun) -> KeyRun:
        if (entry := self.session.job_index.records.get(stored.record)) is None:
            fix = "restore the index from a backup, or delete the run"
            raise DamagedRecord(f"the record of {stored.id}", "the index of jobs lacks it", fix=fix)
        return KeyRun(self.session, self.runs, self.for_owner, entry, stored)

    def find(self, name: str) -> Training:
        """Return the training with this id, or with a job of this id. Raises Refused with 404 if it is not visible."""
        if name.startswith(("ftjob-", "run-")):
            return self.run(name)
        records = self.session.job_index.records
        entry = records.get(name) or records.of_job(number_named(self.session.service.party.journal, name))
        if entry is None or not (self.may_see(entry) and entry.is_listed) or entry.kind != "train" or entry.is_deleted:
            raise Refused(404, f"there is no run {name[:64]!r}", field="run_id", fix="choose one from the list of runs")
        return self.training(entry)

    def page(
        self, selection: Selection, query: PageQuery, view: Callable[[KeyRun], T], metadata: dict[str, str]
    ) -> Page[T]:
        """Return a page of the key's runs that have this metadata."""
        key = self.runs.key.record_key
        if after := query.after:
            if self.runs.records.has(after):
                _CURSORS[key, after] = self.runs.records.get(after).record
            if (key, after) not in _CURSORS:
                fix = "use the last id of the previous page"
                raise LocalError(f"{after[:64]!r} does not exist", field="after", fix=fix)
            selection = replace(selection, before=_CURSORS[key, after])
        runs = self.key_runs(selection, query.limit + 1, is_reversed=query.order == "asc")
        matches = (run for run in runs if metadata.items() <= (run.stored.metadata or {}).items())
        page = list(islice(matches, query.limit))
        if page:
            _CURSORS[key, page[-1].id] = page[-1].entry.id
        first_id, last_id = (page[0].id, page[-1].id) if page else (None, None)
        return Page(data=list(map(view, page)), has_more=any(matches), first_id=first_id, last_id=last_id)

    def used_names(self) -> set[str]:
        return self.session.job_index.records.names(self.visible().key)
