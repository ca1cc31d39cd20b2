"""`cyxnode receipt show` sanitises untrusted text, and refuses a malformed receipt in one line."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from cyxnode.protocol.evidence.receipt import NEWEST
from cyxnode.protocol.evidence.verdict import assess
from cyxnode.protocol.pool_ids import pool_id
from cyxnode.protocol.precision import guarantee
from fuzz.sample_receipt import awarded, receipt
from support.processes.commands import in_process

FORGED: dict[str, Any] = {
    **dict.fromkeys((*NEWEST.fields, "digests", "signature"), ""),
    **{name: {} for name in ("paid", "result", "metrics", "transactions", "timeline_ms")},
    "version": NEWEST.version,
    "completed_in_ms": 5,
    "verified_by": [],
}


def show(home: Path, text: str) -> tuple[int, str]:
    (home / "receipt.json").write_text(text)
    done = in_process(home, "receipt", "show", str(home / "receipt.json"))
    assert "Traceback" not in done.stderr
    return done.returncode, done.stdout + done.stderr


@pytest.mark.parametrize("field", ["reason", "worker", "verified_by", "metrics"])
def test_control_characters_in_a_receipt_are_not_printed(tmp_path: Path, field: str) -> None:
    hostile_value = {"verified_by": ["\x1b[2J"], "metrics": {"final_metrics_micro": {"\x1b[2J": 1}}}.get(
        field, "\x1b[2J"
    )
    code, out = show(tmp_path, json.dumps(FORGED | {field: hostile_value}))
    assert code == 0 and "·[2J" in out and "\x1b" not in out


@pytest.mark.parametrize(
    "change", [{"result": [1]}, {"verified_by": 7}, {"paid": {"worker": "much"}}, {"completed_in_ms": 10**400}]
)
def test_a_malformed_receipt_gives_a_one_line_error(tmp_path: Path, change: dict[str, Any]) -> None:
    code, out = show(tmp_path, json.dumps(FORGED | change))
    assert code == 2 and out.startswith("error: receipt: is malformed")


@pytest.mark.parametrize("pool", ["float32-large", "bf16", "bf16-large"])
def test_verify_states_the_precision_and_its_guarantee(tmp_path, pool):
    path = tmp_path / "receipt.json"
    precision = pool.removesuffix("-large")
    document = receipt(awarded(pool=pool_id(pool)).delivered())
    path.write_text(json.dumps(document))
    report = json.loads(in_process(tmp_path, "receipt", "verify", str(path), "--json").stdout)
    assert (report["valid"], report["precision"]) == (True, precision)
    printed = in_process(tmp_path, "receipt", "verify", str(path)).stdout
    assert f"precision {precision}: {report['guarantee']}" in printed
    assert assess(document, on_chain=True).guarantee == guarantee(precision) != report["guarantee"]
    path.write_text(
        json.dumps(
            receipt(awarded(pool=pool_id(pool)).paid(), precision="bf16" if precision == "float32" else "float32")
        )
    )
    assert "receipt.precision: does not follow" in in_process(tmp_path, "receipt", "verify", str(path)).stderr


def rows_of(text: str) -> dict[str, str]:
    return {line[:13].strip(): line[14:] for line in text.splitlines()}


def test_show_has_the_words_and_units_of_a_summary(tmp_path):
    document = receipt(awarded(instalments=2, min_jury=0).paid(jurors=[]).paid(jurors=[]))
    code, out = show(tmp_path, json.dumps(document))
    rows = rows_of(out)
    assert code == 0 and len(rows) <= 12 and not set("{_") & set(out)
    assert rows["status"] == "completed, with 1,000 of 1,000 steps"
    assert rows["cost"] == "1.000000 CYX" and rows["paid to"] == "worker 0.900000, treasury 0.100000"
    assert rows["verification"].startswith("not verified: ") and "verified by" not in rows
    fields = json.loads(in_process(tmp_path, "receipt", "show", str(tmp_path / "receipt.json"), "--json").stdout)
    assert fields["paid"] == document["paid"] and "evidence" not in fields


def test_show_calls_neither_a_part_completed_nor_a_changed_file_verified(tmp_path):
    document = receipt(awarded(instalments=2).paid())
    rows = rows_of(show(tmp_path, json.dumps(document))[1])
    assert rows["status"] == "ended early, after 500 of 1,000 steps"
    assert rows["verification"] == f"{assess(document).verification} (according to the file)"
    changed = document | {"paid": document["paid"] | {"worker": 1}}
    assert "is not valid" in rows_of(show(tmp_path, json.dumps(changed))[1])["verification"]


def test_audit_recomputes_the_auction_of_a_receipt(tmp_path):
    (path := tmp_path / "receipt.json").write_text(json.dumps(written := receipt()))
    report = json.loads(in_process(tmp_path, "job", "audit", str(path), "--json").stdout)
    assert (report["winner"], report["fault"]) == (written["worker"], "")
    assert (
        report["ranking"][0]["price_micro_cyx"] == 1_000_000 < report["price_micro_cyx"] == written["price_micro_cyx"]
    )


def test_a_duplicate_key_is_refused(tmp_path: Path) -> None:
    """JSON parsers differ in which duplicate they keep, and the signature covers only one."""
    code, out = show(tmp_path, json.dumps(FORGED).replace("{", '{"status": "PAID", ', 1))
    assert code == 2 and "duplicate key 'status'" in out
