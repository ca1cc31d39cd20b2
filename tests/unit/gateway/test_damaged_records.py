"""A damaged record is named and kept, and the others stay usable."""

from io import BytesIO

import pytest
import structlog
from structlog.testing import CapturingLogger

from cyxnode.gateway.auth.budgets import Budgets
from cyxnode.gateway.auth.keys import digest_of
from cyxnode.gateway.auth.orders import Orders
from cyxnode.gateway.cli.gateway.keys import keys_of
from cyxnode.gateway.files.files import Files
from cyxnode.node.checks.machine import check_gateway_records
from cyxnode.protocol.errors import DamagedRecord


@pytest.fixture
def logged(monkeypatch):
    logger = CapturingLogger()
    monkeypatch.setattr(structlog, "get_logger", lambda: logger)
    monkeypatch.setattr(structlog, "is_configured", lambda: True)
    return logger.calls


@pytest.mark.parametrize("content", [b"", bytes(40), b"[]", b'{"id": "\xff"}'])
def test_a_damaged_record_is_named_by_its_id_the_log_and_doctor(content, tmp_path, logged):
    keys = keys_of(tmp_path, "requester")
    files = Files(keys.folder_of(keys.owners()[0]))
    damaged, intact = (files.add("data", "batch", BytesIO(b"{}")) for _ in range(2))
    path = files.records.folder / f"{damaged.id}.json"
    path.write_bytes(content)
    assert files.records.all() == files.records.all() == [intact]
    (entry,) = logged
    assert damaged.id in entry.kwargs["cause"] and entry.kwargs["fix"]
    with pytest.raises(DamagedRecord, match=damaged.id):
        files.records.get(damaged.id)
    (finding,) = check_gateway_records(tmp_path)
    assert damaged.id in finding.text and path.read_bytes() == content


def test_damage_to_one_key_does_not_stop_the_gateway(tmp_path, logged):
    keys = keys_of(tmp_path, "requester")
    laptop = keys.add("laptop")
    phone = keys.add("phone")
    keys.write(f"{digest_of(laptop)}.json", b"")
    keys.write(f"{digest_of(phone)}.owed", b"")
    Orders(None, Budgets(keys)).resume()
    assert [keys.is_damaged(secret) for secret in (laptop, phone, "unknown")] == [True, False, False]
    assert len(logged) == 2
