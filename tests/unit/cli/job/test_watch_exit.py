"""`job watch` of a job that has ended exits by its outcome."""

from contextlib import asynccontextmanager, closing
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from cyxnode.ledger.identity_journal import open_buyer_journal
from cyxnode.protocol.units import base58
from support.market.chronicles import JOB, STATES, write
from support.network.invite_world import BOOTSTRAP


@pytest.mark.parametrize(("state", "code"), [("settled", 0), ("failed", 7), ("unsold", 7)])
def test_a_failed_job_is_no_success(command, home, monkeypatch, state, code):
    @asynccontextmanager
    async def chain_without_the_contract(*_):
        yield SimpleNamespace(ledger=SimpleNamespace(contract=AsyncMock(return_value=None)))

    monkeypatch.setattr("cyxnode.cli.chain.session.open_wallet", chain_without_the_contract)
    with closing(open_buyer_journal(home / "requester" / "journal")) as journal:
        write(journal, STATES[state])
    outcome = command("job", "watch", base58(JOB), "--rpc", "http://127.0.0.1:1", "--bootstrap", BOOTSTRAP)
    assert outcome.code == code and "ended: " in outcome.out, outcome.err
