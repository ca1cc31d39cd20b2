"""A job's outcome is read from fields, so the wording of its messages does not matter."""

from __future__ import annotations

import msgspec
import pytest

from cyxnode.client.requester.result import read_result
from cyxnode.ledger.journal import MemoryJournal
from cyxnode.protocol.limits.job import JOB_LOG_NOTES_MAX
from cyxnode.scheduler.buyer.log.job_log import RECORDS, read_job_log
from cyxnode.scheduler.contract.events import Declined, Reached
from support.market.chronicles import CARRIED, CLAIMED, QUEUED, TROUBLED, job_log_of, write
from support.market.old_journals import migrate_from_version_4


@pytest.mark.parametrize("flag", [True, False])
def test_flags_decide_whatever_the_wording(flag):
    assert job_log_of((*CLAIMED, Reached("carried", "reworded", unverified=flag))).unverified == flag
    assert job_log_of((*CARRIED, Reached("completed", "reworded", complete=flag))).shortcoming == (
        "" if flag else "reworded"
    )


def test_records_without_flags_are_migrated():
    journal = MemoryJournal()
    payment = Reached("carried", "the claim was paid unverified: 64 of 64 units")
    number = write(journal, (*CLAIMED, payment, Reached("completed", "accepted and paid")))
    for key, value in list(journal.items(RECORDS))[-2:]:
        record = msgspec.msgpack.decode(value)
        del record["fact"]["unverified"], record["fact"]["complete"]
        journal.put(key, msgspec.msgpack.encode(record))
    migrate_from_version_4(journal)
    job_log = read_job_log(journal, number)
    assert job_log.ended and job_log.unverified and not job_log.shortcoming


@pytest.mark.parametrize(
    ("ending", "outcome"),
    [
        ([Reached("completed", "accepted and paid")], "completed"),
        ([Reached("completed", "step 7 has failed")], "failed"),
        ([Reached("stopped early", "no progress"), Reached("cancelled", "by its buyer")], "stopped early"),
        ([Reached("stopped early", "no progress"), Reached("cancelled", "", outcome="failed")], "failed"),
    ],
)
def test_the_migration_names_only_the_missing_outcomes_and_leaves_damaged_records(ending, outcome):
    journal = MemoryJournal()
    number = write(journal, (*CARRIED, *ending))
    journal.put(damaged_key := RECORDS + (9).to_bytes(8) + (1).to_bytes(4), b"\xc1")
    migrate_from_version_4(journal)
    assert read_job_log(journal, number).outcome == outcome and journal.get(damaged_key) == b"\xc1"


@pytest.mark.parametrize("notes", [0, JOB_LOG_NOTES_MAX])
@pytest.mark.parametrize(("reason", "code"), [("GATED", ""), ("PASSED OVER", "GATED")])
@pytest.mark.parametrize(("stage", "expected"), [("unsold", ("BUSY", "GATED", "PRICE")), ("cancelled", ())])
def test_only_an_unsold_job_lists_its_decline_codes(notes, reason, code, stage, expected):
    events = (*QUEUED, *[TROUBLED] * notes, Declined(bytes(32), reason, "reworded", code), Reached(stage, "reworded"))
    assert read_result(job_log_of(events), {}).unsold_reasons == expected
