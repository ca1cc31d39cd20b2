"""In a group, people see whose machine, when, and verified or not. Prices appear on request."""

import io
import json
import re
from contextlib import closing

import pytest
from msgspec import structs
from rich.console import Console

from cyxnode.cli.market import node_lines
from cyxnode.cli.submit.render import JobView, last_lines
from cyxnode.client.network.display import Display
from cyxnode.client.network.membership import JOINED_INVITE_FILE
from cyxnode.client.programs import ProgramFiles
from cyxnode.client.requester.estimate import estimate_of
from cyxnode.client.requester.result import read_result
from cyxnode.ledger.identity_journal import open_buyer_journal
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.log.stops import store_stop, undelivered_stops
from cyxnode.scheduler.buyer.quote import Quote
from support.market.chronicles import JOB, STATES, write
from support.market.group_world import WEAK_MACHINE, open_group
from support.market.node_world import MACHINE, sample_request
from support.network.invite_world import BOOTSTRAP, SAMPLE, write_invite

RPC = "http://127.0.0.1:1/invite/0123456789abcdef"
MONEY = re.compile("CYX|price|cost|escrow|deposit|paid|bid")
COMMANDS = [("job", "list"), ("job", "status", base58(JOB)), ("job", "explain", base58(JOB))]


def join_and_buy(home, state, *, is_open=False, faucet=True):
    with closing(open_buyer_journal(home / "requester" / "journal")) as journal:
        write(journal, STATES[state])
    write_invite(home / JOINED_INVITE_FILE, SAMPLE, rpc=RPC, faucet=faucet, open=is_open)


@pytest.mark.parametrize("state", ["running", "settled"])
@pytest.mark.parametrize("words", COMMANDS)
def test_a_group_sees_prices_only_on_request_and_in_json(command, home, words, state):
    join_and_buy(home, state)
    with ProgramFiles(home / "requester").joined() as program:
        program.follow(1)
        assert "CYX" in command("--prices", *words).out
        text = command(*words).out
        assert "worker" in text and not re.search("CYX|price|cost", text)
        assert "cost_micro_cyx" in json.loads(command(*words, "--json").out)


@pytest.mark.parametrize("network", [{"is_open": True}, {"faucet": False}])
def test_a_market_sees_prices(command, home, network):
    join_and_buy(home, "settled", **network)
    assert "cost (CYX)" in command("job", "list").out


@pytest.mark.parametrize("has_jury", [True, False])
async def test_a_whole_job_names_its_worker_and_no_money(autojump_clock, has_jury):
    machines = (MACHINE, WEAK_MACHINE)[: 1 + has_jury]
    async with open_group(*machines, homes=("ann", "ben")) as (group, *_), group.command() as (service, run):
        request = sample_request(20).with_terms(budget=0)
        quote = await service.with_jury(Quote.of(request))
        estimate = str(estimate_of(service, quote))
        assert estimate.startswith("runs on ann's CPU") and estimate.endswith("; verified") == has_jury
        heading, *rows = node_lines(list(service.presence.alive().items()), Display(service.party.policy))
        assert heading.split()[:2] == ["node", "member"]
        assert {row.split()[0] for row in rows} == set(map(base58, service.presence.alive()))
        assert "ann" in {row.split()[1] for row in rows}
        assert "CYX" in str(estimate_of(service, quote.with_terms(budget=10**7)))
        assert "online sells a GPU (fix: " in str(estimate_of(service, quote.with_terms(device="cuda")))
        await run.run(await service.priced(request))
        display = Display(service.party.wire.policy)
        view = JobView(Console(file=(log := io.StringIO()), width=200), display)
        for event in group.events:
            view.observe(event)
        summary = "\n".join(last_lines(read_result(run.recorder.job_log, {}), display))
    assert "started        on ann" in log.getvalue() and "worker        ann" in summary
    assert not MONEY.search(estimate + log.getvalue() + summary)


async def test_a_node_that_only_verifies_is_not_quoted(autojump_clock, monkeypatch):
    async with (
        open_group(MACHINE, WEAK_MACHINE, homes=("ann", "ben")) as (group, _, ben),
        group.command() as (service, _),
    ):
        offers = dict(service.presence.alive())
        offers[ben.node_id] = structs.replace(offers[ben.node_id], judge_only=True)
        monkeypatch.setattr(type(service), "offers", lambda *_: offers)
        assert estimate_of(service, Quote.of(sample_request(20))).providers == ("ann's CPU",)


def test_a_cancellation_that_reaches_nobody_is_stored_and_says_so(command, home, monkeypatch):
    join_and_buy(home, "running")
    monkeypatch.setattr("cyxnode.client.limits.CANCEL_COMMAND_TIMEOUT_S", 0)
    outcome = command("job", "cancel", base58(JOB), "--rpc", RPC, "--bootstrap", BOOTSTRAP)
    assert outcome.code == 4 and "has not reached its worker or the chain yet" in outcome.err
    with closing(open_buyer_journal(home / "requester" / "journal")) as journal:
        assert list(undelivered_stops(journal)) == [1]


@pytest.mark.parametrize(("state", "cancelled"), [("running", True), ("running", False), ("settled", True)])
def test_the_list_marks_an_open_job_that_is_cancelled(command, home, state, cancelled):
    join_and_buy(home, state)
    if cancelled:
        with closing(open_buyer_journal(home / "requester" / "journal")) as journal:
            store_stop(journal, 1)
    is_pending = cancelled and state == "running"
    with ProgramFiles(home / "requester").joined() as program:
        program.follow(1)
        assert ("cancelling" in command("job", "list").out) == is_pending
        assert json.loads(command("job", "list", "--json").out)["cancel_pending"] == is_pending


def test_cancelling_a_followed_job_fails_if_it_reaches_nobody(command, home, monkeypatch):
    join_and_buy(home, "running")
    monkeypatch.setattr("cyxnode.client.limits.CANCEL_COMMAND_TIMEOUT_S", 0)
    with ProgramFiles(home / "requester").joined() as programs:
        assert programs.follow(1)
        outcome = command("job", "cancel", base58(JOB), "--rpc", RPC, "--bootstrap", BOOTSTRAP)
    assert outcome.code == 4 and "has not reached its worker or the chain yet" in outcome.err
