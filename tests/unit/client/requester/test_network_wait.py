"""A command waits for a founder's PC that is switched off, in virtual time."""

from types import SimpleNamespace

import pytest
import trio

from cyxnode.client.account import find_account
from cyxnode.client.requester import network_wait
from cyxnode.protocol.errors import ChainUnreachable, LocalError, NetworkReplaced
from cyxnode.scheduler.buyer.terms import JobTerms

CLOCK = SimpleNamespace(unix_ms=lambda: round(1_000 * trio.current_time()))
BOOT_S = 3_600


@pytest.fixture
def account(tmp_path, monkeypatch):
    async def check_network(account):
        if trio.current_time() < BOOT_S:
            raise ChainUnreachable("connection refused")

    monkeypatch.setattr(network_wait, "check_network", check_network)
    monkeypatch.setattr(network_wait, "joined_invite", lambda home: "invite")
    monkeypatch.setattr(network_wait, "is_url_of", lambda home, invite, rpc: True)
    return find_account(home=tmp_path)


@pytest.mark.parametrize("wait_s", [0, 7_200])
async def test_the_wait_is_reported_once_and_counts_towards_the_limit(autojump_clock, account, wait_s):
    reports = []
    assert (
        await network_wait.wait_for_network(account, JobTerms(wait_s=wait_s), CLOCK, reports.append) == 1_000 * wait_s
    )
    assert len(reports) == 1 and "switched off" in reports[0]


async def test_the_limit_ends_the_wait(autojump_clock, account):
    with pytest.raises(LocalError, match="did not start within"):
        await network_wait.wait_for_network(account, JobTerms(wait_s=600), CLOCK, print)
    assert trio.current_time() == 600


async def test_another_chain_than_the_joined_one_is_not_waited_for(autojump_clock, account, monkeypatch):
    monkeypatch.setattr(network_wait, "is_url_of", lambda home, invite, rpc: False)
    with pytest.raises(ChainUnreachable):
        await network_wait.wait_for_network(account, JobTerms(), CLOCK, print)


async def test_the_wait_ends_when_another_network_answers(autojump_clock, account, monkeypatch):
    async def check_network(_):
        raise ChainUnreachable("connection refused") if trio.current_time() < 60 else NetworkReplaced("it is new")

    monkeypatch.setattr(network_wait, "check_network", check_network)
    with pytest.raises(NetworkReplaced):
        await network_wait.wait_for_network(account, JobTerms(wait_s=600), CLOCK, print)
    assert 60 <= trio.current_time() < 600
