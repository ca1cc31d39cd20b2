"""`JobRecord`, which identifies one thing that a user has submitted, from its submission until the user deletes it.

A record is one training, prediction, inference job or script, however many contracts it takes. A chat has none. Each
fact about it is stored in one place:

    JobRecord    its name, its key, its relatives and its jobs    a row of the index, `JobRecords`
    JobLog       the state, outcome and cost of each job          the journal, which forgets only chats
    RunRecord    a training's settings, curves and files          `runs/ID/`

Every view shows the `JobSummary` that `summarise_record` makes of these.
"""

from __future__ import annotations

import secrets
import time
from dataclasses import dataclass

import msgspec

from ...scheduler.buyer.log.phases import Outcome


class Ending(msgspec.Struct, frozen=True):
    """How a run has ended where its last job does not say so, as after a failed capture or several rounds."""

    outcome: Outcome
    at_ms: int
    reason: str = ""
    fix: str = ""


class JobRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One submission. It is stored, so a new field needs a default."""

    id: str
    created_at_ms: int
    kind: str = "train"  # the kind of its jobs
    name: str = ""
    key: str = ""  # the digest of the gateway key that has submitted it, or "" for the home's owner
    alias: str = ""  # the id, such as `ftjob-…`, under which a gateway lists it as a run
    parent: str = ""  # the id of the record whose weights it continues
    rerun_of: str = ""  # the id of the record whose settings it repeats
    sweep: str = ""  # the name of its sweep
    is_led: bool = False  # A gateway still has to prepare it, follow it or store its result.
    is_cancelled: bool = False  # Its user has cancelled it in that gateway.
    is_deleted: bool = False  # Its files are gone, and only its cost and its receipt remain.
    ending: Ending | None = None
    numbers: tuple[int, ...] = ()  # Its jobs in the journal, oldest first. The index fills this in.

    @property
    def is_listed(self) -> bool:
        return bool(self.numbers or self.is_led or self.sweep or self.ending)


@dataclass(frozen=True, slots=True, kw_only=True)
class Selection:
    """The records that a list shows. None matches any value."""

    kind: str | None = None
    key: str | None = None
    name: str | None = None
    sweep: str | None = None
    outcome: Outcome | None = None
    is_open: bool | None = None  # A job is open until its result is fetched.
    is_deleted: bool | None = None
    has_alias: bool | None = None
    is_tuning: bool | None = None  # whether its alias is that of a fine-tuning
    before: str | None = None  # the id of the last record of the previous page


def record_id(at_ms: int, number: int = 0) -> str:
    """Return an id that sorts by time. With a job's `number`, every process arrives at the same one."""
    moment = time.strftime("%Y%m%d-%H%M%S", time.gmtime(at_ms // 1_000))
    return f"{moment}-{number:08x}" if number else f"{moment}-{secrets.token_hex(4)}"
