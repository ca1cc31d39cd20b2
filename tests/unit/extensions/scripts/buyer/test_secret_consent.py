"""The question, or the warning, before a member's first secret."""

import os
import sys
from dataclasses import replace

import pytest

from cyxnode import LocalError
from cyxnode.extensions.scripts.buyer.secret_consent import secrets_warning, with_consent
from cyxnode.extensions.scripts.cli.questions import confirm
from support.market.node_world import MACHINE
from support.market.script_world import open_script_group, sleeping_script

SECRETS = {"HF_TOKEN": "private"}


async def run_script(group, accepted_homes=None, secrets=SECRETS):
    """Run a script from a new process, and return its questions and its warning."""
    questions = []

    async def ask(question):
        questions.append(question)
        return question.split()[0] in accepted_homes

    async with group.command() as (service, run):
        quote = await service.priced(sleeping_script(1, secrets=secrets))
        if accepted_homes is not None:
            quote = await with_consent(service, quote, ask)
        warning = secrets_warning(service, quote.request)
        assert (await run.run(await service.priced(quote))).reason == ""
    return questions, warning


@pytest.mark.slow
async def test_only_an_accepted_home_gets_the_job_and_is_not_asked_about_again(autojump_clock):
    async with open_script_group(MACHINE, replace(MACHINE, mflop_per_s=200_000)) as (group, _, fast_peer):
        questions, warning = await run_script(group, {"pc0"})
        assert [question.split()[0] for question in questions] == ["pc0", "pc1"] and not warning
        assert await run_script(group, set()) == (
            ["pc1 may run this job, and could then read HF_TOKEN. Allow that?"],
            "",
        )
        assert not fast_peer.kind_host.sandbox.launches
        assert await run_script(group, set(), secrets={}) == ([], "")
        assert fast_peer.kind_host.sandbox.launches


@pytest.mark.slow
async def test_a_home_that_was_not_seen_before_the_question_cannot_win(autojump_clock):
    async with open_script_group(MACHINE, replace(MACHINE, mflop_per_s=200_000)) as (group, peer, fast_peer):
        async with group.command() as (service, run):
            quote = await service.priced(sleeping_script(1, secrets=SECRETS))
            await run.run(quote.with_terms(sellers=replace(quote.request.terms.sellers, homes=frozenset({"pc0"}))))
        assert peer.kind_host.sandbox.launches and not fast_peer.kind_host.sandbox.launches


@pytest.mark.slow
async def test_a_no_ends_the_submission_and_a_program_is_warned_once(autojump_clock):
    async with open_script_group() as (group, peer):
        with pytest.raises(LocalError, match="no member who could run the job may have its secrets"):
            await run_script(group, set())
        assert not peer.kind_host.sandbox.launches
        assert "HF_TOKEN may go to pc0" in (await run_script(group))[1]
        assert await run_script(group) == await run_script(group, set()) == ([], "")


@pytest.mark.parametrize(("answer", "is_yes"), [(b"y\n", True), (b"Yes\r\n", True), (b"\n", False), (b"", False)])
async def test_only_a_yes_confirms(monkeypatch, answer, is_yes):
    read_end, write_end = os.pipe()
    os.write(write_end, answer)
    os.close(write_end)
    with os.fdopen(read_end) as stdin:
        monkeypatch.setattr(sys, "stdin", stdin)
        assert await confirm("Allow that?") is is_yes
