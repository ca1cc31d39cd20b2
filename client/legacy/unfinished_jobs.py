"""Finishes the jobs that release 0.1.0 left open: learns from the chain how each ended, and recovers paid results."""

from __future__ import annotations

import json
import time
from base64 import b64encode
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from hashlib import sha256
from pathlib import Path
from typing import Any

import msgspec
import trio

from ...common.files import write_atomically
from ...ledger.client.http import open_http_rpc
from ...ledger.client.rpc import HistoryRpc
from ...ledger.identity_journal import open_buyer_journal, read_journal
from ...ledger.legacy import first_program
from ...ledger.migrations.first_release_journal import archived_record
from ...protocol import stored
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import CyxError, LocalError, file_errors
from ...protocol.evidence.frozen import receipt1
from ...protocol.evidence.frozen.committee1 import OK, seal_outcome, token_units
from ...protocol.stored import FIRST_RELEASE
from ...protocol.units import base58, format_cyx
from ...scheduler.buyer.log.job_log import JobLog, archive_key
from ...scheduler.legacy.first_release import STATE_AFTER_VERDICT, Concluded, JobEvidence, Kept, Moved, OldJob
from ..limits import ACCOUNTS_READ_TIMEOUT_S
from .escrow_history import read_history
from .jobs import old_job

_UPGRADE = f"it was open during the upgrade from release {FIRST_RELEASE}"


class _StoredClaim(msgspec.Struct, frozen=True):
    """The evidence that the worker and the committee stored for a settled job."""

    certificate: bytes
    claim: bytes
    handover: bytes = b""


class _ArchivedAnswer(msgspec.Struct, frozen=True):
    text: str
    prompt_tokens: int
    generated_tokens: int
    stop_reason: str


class _Answers(msgspec.Struct, frozen=True):
    answers: tuple[_ArchivedAnswer, ...]


async def conclude_jobs(folder: Path, rpc: str, jobs: Sequence[JobLog]) -> str:
    """Read from the chain how the unfinished ones among `jobs` ended, and record that in the journal.

    Returns the reason for a failure, or an empty string on success.
    """
    unfinished = [
        (job_log.number, job) for job_log in jobs if not (job := old_job(job_log)).ended and job.job is not None
    ]
    first_problem = ""
    try:
        async with open_http_rpc(rpc) as client:
            for number, job in unfinished:
                with trio.fail_after(ACCOUNTS_READ_TIMEOUT_S):
                    problem = await _conclude(client, job, folder.parent)
                first_problem = first_problem or problem
                if not problem:
                    with closing(open_buyer_journal(folder / "journal")) as journal:
                        journal.put(archive_key(number), archived_record(job))
    except trio.TooSlowError:
        return f"the chain did not answer within {ACCOUNTS_READ_TIMEOUT_S:.0f} s"
    except CyxError as error:
        return str(error)
    return first_problem


async def _conclude(rpc: HistoryRpc, job: OldJob, home: Path) -> str:
    """Append a job's outcome to its records. Returns why the outcome is unavailable, or an empty string."""
    assert job.job is not None
    program = job.funded.program if job.funded is not None else first_program.LOCAL_PROGRAM
    if await rpc.get_account(program) is None or (job.funded and await rpc.genesis_hash() != job.funded.genesis):
        return f"the endpoint is not of the network on which release {FIRST_RELEASE} placed the job"
    history = await read_history(rpc, program, job.job)
    outcome = history.outcome
    budget = f"{format_cyx(job.budget)} CYX"
    if await rpc.get_account(bytes(first_program.address(program, b"job", job.job))) is not None:
        return f"an escrow is still open in the program of release {FIRST_RELEASE}: run its `cyxnode job reclaim`"
    outcome_known = outcome is not None or history.opened is not None or job.funded is None
    if outcome is not None and outcome.verdict == OK:
        state = "settled"
        cause = f"{_UPGRADE}; the worker was paid, and the rest of its {budget} was refunded"
    elif not outcome_known:
        state = "cancelled"
        cause = f"{_UPGRADE}; its escrow is closed, and the chain no longer shows what it paid"
    else:
        state = STATE_AFTER_VERDICT.get(outcome.verdict, "cancelled") if outcome else "cancelled"
        money = f"its {budget} were refunded" if history.opened or outcome else "it was never funded"
        cause = f"{_UPGRADE}, and {money}: submit it again"
    now_ms = time.time_ns() // 1_000_000
    job.append(now_ms, Concluded(outcome, outcome_known))
    for claim in _stored_claims(home, job.job) if state == "settled" else ():
        if not JobEvidence(job).result_uri:
            for name, raw in msgspec.structs.asdict(claim).items():
                if raw:
                    job.append(now_ms, Kept(name, raw))
    job.append(now_ms, Moved(state, cause))
    return ""


def _stored_claims(home: Path, job: bytes) -> Iterator[_StoredClaim]:
    """Yield the claims for `job` that the nodes of this home have stored."""
    for path in sorted(home.glob("*/journal")):
        with suppress(LocalError), read_journal(path) as journal:
            if value := journal.get(b"kept/" + job):
                yield stored.decode(value, _StoredClaim, "a claim")


def recover_files(job_log: JobLog, key: KeyPair, home: Path, results: Path) -> str:
    """Write the missing receipt and result of a paid job.

    The result must be in a blob store of this home, since no node speaks the old protocol any more. Returns why a file
    is still missing, or an empty string.
    """
    receipt = _rebuild_receipt(old_job(job_log), key)
    if receipt is None:
        return "it was paid, but its signed claim never reached this home, or this is not the key that bought it"
    result = receipt["result"]
    is_training = job_log.placed is None or job_log.placed.kind == "train"
    blobs = (path.read_bytes() for path in home.glob(f"*/data/blobs/{Path(result['uri']).name}"))
    data = next((blob for blob in blobs if sha256(blob).hexdigest() == result["sha256"]), None)
    files = {"receipt.json": _json(receipt)}
    if data is not None:
        files |= {"safetensors": data} if is_training else {"answers.json": _json(_answers(receipt, data))}
    with file_errors(results, field="output", fix="check owner, mode and space"):
        results.mkdir(parents=True, exist_ok=True)
        for suffix, content in files.items():
            if not (path := results / f"{job_log.name}.{suffix}").exists():
                write_atomically(path, content)
    if data is None:
        blob_path = f"data/blobs/{Path(result['uri']).name}"
        return f"it was paid, but the result is not in this home: copy {blob_path} from its worker, and run this again"
    return ""


def _rebuild_receipt(job: OldJob, key: KeyPair) -> dict[str, Any] | None:
    evidence = JobEvidence(job)
    funded = job.funded
    if evidence.outcome is None or funded is None:
        return None
    outcome = evidence.outcome
    envelopes = {"outcome": seal_outcome(key, funded.genesis, outcome)} | job.envelopes
    encoded = {name: b64encode(raw).decode() for name, raw in envelopes.items()}
    handed_over = evidence.award is not None and evidence.award.winner != outcome.worker and "handover" in encoded
    rates = {"fee_bps": funded.fee_bps, "verifier_share_bps": funded.verifier_share_bps}
    stages = {"completed": job.since_ms} | job.stages
    receipt = {
        "version": receipt1.VERSION,
        "network": {"genesis": base58(funded.genesis), "program": base58(funded.program)},
        "requester": base58(key.node_id),
        "committee": list(map(base58, job.members)),
        "open_slot": funded.open_slot,
        "paid": receipt1.fee_split(outcome.price, outcome.units, funded.units_total, **rates) | rates,
        "transactions": job.transactions | ({"settle": outcome.transaction} if outcome.transaction else {}),
        "timeline_ms": {name: at_ms - job.placed_at_ms for name, at_ms in stages.items() if name != "named"},
        "completed_in_ms": stages["completed"] - job.placed_at_ms,
        "evidence": {name: encoded.get(name, "") for name in ("announce", "certificate", "claim", "outcome")}
        | ({"handovers": [encoded["handover"]]} if handed_over else {}),
    }
    try:
        return receipt1.sign(receipt | receipt1.prove(receipt).fields, key)
    except LocalError:
        return None


def _answers(receipt: dict[str, Any], data: bytes) -> dict[str, Any]:
    price = receipt["price_micro_cyx"]
    units = receipt["metrics"]["units_total"]
    answers = [
        {
            "text": answer.text,
            "prompt_tokens": answer.prompt_tokens,
            "tokens_generated": answer.generated_tokens,
            "stop_reason": answer.stop_reason,
            "cost_micro_cyx": price * token_units(answer.prompt_tokens, answer.generated_tokens) // units,
        }
        for answer in stored.decode(data, _Answers, "the answers of a job").answers
    ]
    return {"job": receipt["job"], "answers": answers}


def _json(value: Any) -> bytes:
    return json.dumps(value, indent=1, ensure_ascii=False).encode()
