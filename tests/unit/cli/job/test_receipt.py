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
    "price_micro_cyx": 5,
    "verified_by": [],
}


def show(home: Path, text: str) -> tuple[int, str]:
    (home / "receipt.json").write_text(text)
    done = in_process(home, "receipt", "show", str(home / "receipt.json"))
    assert "Traceback" not in done.stderr
    return done.returncode, done.stdout + done.stderr


@pytest.mark.parametrize("field", ["status", "worker", "verified_by", "paid"])
def test_control_characters_in_a_receipt_are_not_printed(tmp_path: Path, field: str) -> None:
    hostile_value = {"verified_by": ["\x1b[2J"], "paid": {"\x1b[2J": "\x1b[2J"}}.get(field, "\x1b[2J")
    code, out = show(tmp_path, json.dumps(FORGED | {field: hostile_value}))
    assert code == 0 and "·[2J" in out and "\x1b" not in out


@pytest.mark.parametrize("change", [{"paid": [1]}, {"verified_by": 7}, {"price_micro_cyx": "much"}])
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


def test_show_lists_instalments_and_says_what_is_not_verified(tmp_path):
    unverified = awarded(instalments=2, min_jury=0).paid(jurors=[]).paid(jurors=[])
    code, out = show(tmp_path, json.dumps(receipt(unverified)))
    assert code == 0 and "verification     not verified" in out and "stage" not in out
    assert "instalment 2     500 units for 0.500000 CYX, 0 approvals" in out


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
