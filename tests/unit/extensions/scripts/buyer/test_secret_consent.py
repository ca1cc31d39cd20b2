"""A secret goes only to the homes that its user has chosen."""

import os
import sys
from dataclasses import replace

import pytest

from cyxnode import LocalError
from cyxnode.extensions.scripts.buyer.secret_consent import with_consent
from cyxnode.extensions.scripts.buyer.session import ScriptClient
from cyxnode.extensions.scripts.cli.questions import confirm
from cyxnode.scheduler.buyer.auction.sellers import Sellers
from support.market.node_world import MACHINE
from support.market.script_world import open_script_group, sleeping_script

SECRETS = {"HF_TOKEN": "private"}
TWO_NODES = MACHINE, replace(MACHINE, mflop_per_s=200_000)  # The second would win.


async def run_script(group, accepted_homes=None, secrets=SECRETS, *, accepts_all=False, only=()):
    """Run a script from a new process, and return its questions. Without `accepted_homes`, it has no terminal."""
    questions = []

    async def ask(question):
        questions.append(question)
        return question.split()[0] in accepted_homes

    async with group.command() as (service, run):
        request = sleeping_script(1, secrets=secrets).with_terms(sellers=Sellers(names=only))
        quote = await service.priced(request)
        if accepted_homes is not None or accepts_all:
            quote = await with_consent(service, quote, ask, accepts_all=accepts_all)
        result = await run.submit(quote, on_priced=lambda quote: ScriptClient().on_priced(service, quote.request))
        assert result.reason == ""
    return questions


@pytest.mark.slow
async def test_only_an_accepted_home_gets_the_job_and_is_not_asked_about_again(autojump_clock):
    async with open_script_group(*TWO_NODES) as (group, peer, fast_peer):
        assert [question.split()[0] for question in await run_script(group, {"pc0"})] == ["pc0", "pc1"]
        assert await run_script(group, set()) == ["pc1 may run this job, and could then read HF_TOKEN. Allow that?"]
        assert await run_script(group) == []
        assert len(peer.kind_host.sandbox.launches) == 3 and not fast_peer.kind_host.sandbox.launches
        assert await run_script(group, set(), secrets={}) == []
        assert fast_peer.kind_host.sandbox.launches


@pytest.mark.slow
async def test_the_auction_itself_ignores_a_home_that_no_check_has_seen(autojump_clock):
    async with open_script_group(*TWO_NODES) as (group, peer, fast_peer):
        await run_script(group, {"pc0"})
        async with group.command() as (service, run):
            await run.run(await service.priced(sleeping_script(1, secrets=SECRETS)))
        assert len(peer.kind_host.sandbox.launches) == 2 and not fast_peer.kind_host.sandbox.launches


@pytest.mark.slow
async def test_without_a_chosen_home_the_job_is_refused_and_a_choice_for_one_job_is_not_remembered(autojump_clock):
    async with open_script_group() as (group, peer):
        await run_script(group, only=("pc0",))
        await run_script(group, accepts_all=True)
        for accepted_homes in (None, set()):
            with pytest.raises(LocalError, match=r"only pc0 could run .* read HF_TOKEN .*--node pc0"):
                await run_script(group, accepted_homes)
        assert len(peer.kind_host.sandbox.launches) == 2


@pytest.mark.slow
async def test_the_worker_of_a_continued_job_is_not_thereby_chosen(autojump_clock):
    async with open_script_group() as (group, _), group.command() as (service, _):
        quote = await service.priced(sleeping_script(1, secrets=SECRETS).with_terms(sellers=Sellers(names=("pc0",))))
        with pytest.raises(LocalError, match=r"only pc0 could run .*--yes"):
            await with_consent(service, quote, None)


@pytest.mark.parametrize(("answer", "is_yes"), [(b"y\n", True), (b"Yes\r\n", True), (b"\n", False), (b"", False)])
async def test_only_a_yes_confirms(monkeypatch, answer, is_yes):
    read_end, write_end = os.pipe()
    os.write(write_end, answer)
    os.close(write_end)
    with os.fdopen(read_end) as stdin:
        monkeypatch.setattr(sys, "stdin", stdin)
        assert await confirm("Allow that?") is is_yes
