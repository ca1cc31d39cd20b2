"""Stores a run of an API key as the gateway does, without ordering it."""

from __future__ import annotations

import secrets
from contextlib import closing
from typing import Any

from cyxnode.client.record.job_record import Ending
from cyxnode.client.record.job_records import JobRecords
from cyxnode.client.record.store import RunRecord
from cyxnode.gateway.runs.stored import KeyRuns, StoredRun
from cyxnode.scheduler.buyer.log.phases import Outcome


def add_run(
    runs: KeyRuns, spec: dict[str, Any], outcome: Outcome | None = Outcome.COMPLETED, record: str = "", **fields: Any
) -> StoredRun:
    """Store a fine-tuning, with a new record unless `record` names one. Without an outcome, it is active."""
    identity = runs.keys.folder.parent
    fields = {"id": f"ftjob-{secrets.token_hex(12)}", "created_at": 1, "given": list(spec)} | fields
    run = runs.records.add(
        StoredRun(record=record or RunRecord.create(identity).id, kind="finetune", spec=spec, **fields)
    )
    with closing(JobRecords(identity)) as records:
        records.update(
            run.record,
            alias=run.id,
            name=spec.get("run_name") or run.default_name,
            key=runs.key.record_key,
            is_led=outcome is None,
            ending=outcome and Ending(outcome, 2_000),
        )
    return run
