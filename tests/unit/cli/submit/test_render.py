"""Tests the progress display of `cyxnode submit`."""

from __future__ import annotations

import io
import re
from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing
from rich.console import Console

from cyxnode.cli.submit.prices import show_estimate
from cyxnode.cli.submit.render import JobView, show_waterfall, waterfall
from cyxnode.client.requester.estimate import NO_PROVIDER, Estimate, NoProviderEstimate
from cyxnode.scheduler.buyer.recorder import evaluation_text
from cyxnode.scheduler.buyer.request import Measured, Stage
from cyxnode.scheduler.buyer.terms import JobTerms


def test_unverified_work_lasts_until_it_is_paid() -> None:
    assert waterfall({"started": 5, "carried": 30, "completed": 32}) == [("work", 5, 25), ("download and close", 30, 2)]


def test_a_waterfall_has_only_stages_that_happened() -> None:
    assert waterfall({"submitted": 0, "deposited": 40, "announced": 41, "awarded": 60}) == [
        ("deposit", 0, 40),
        ("find a worker", 0, 60),
    ]


def test_later_instalments_are_one_bar() -> None:
    first = {"started": 0, "claimed": 30, "carried": 35}
    assert waterfall(first | {"completed": 37})[1:] == [("verify", 30, 5), ("download and close", 35, 2)]
    for ending in ("completed", "cancelled", "failed"):
        assert waterfall(first | {"checkpoint": 36, ending: 99})[2:] == [("more instalments", 35, 64)]


async def test_an_unverified_claim_is_not_called_approved() -> None:
    view = JobView(Console(file=(text := io.StringIO()), width=200))
    for unverified in (True, False):
        view.observe(Stage("carried", 0, "any wording", unverified=unverified))
    assert [line.split()[2] for line in text.getvalue().splitlines()] == ["computed", "approved"]


def test_a_refusal_is_left_to_the_order_unless_only_the_estimate_is_asked() -> None:
    console = Console(file=(text := io.StringIO()), width=20)
    refusal = Estimate(reason="no provider is online today")
    for only_estimate in (False, True):
        show_estimate(console, refusal, JobTerms(), limits=only_estimate)
    assert text.getvalue() == f"{refusal.reason}\n"


def test_an_order_with_a_budget_says_that_it_waits_for_a_provider() -> None:
    console = Console(file=(text := io.StringIO()))
    for terms in (JobTerms(), JobTerms(budget=5_000_000)):
        show_estimate(console, NoProviderEstimate(), terms, limits=False)
    assert text.getvalue() == f"warning: {NO_PROVIDER}; the job waits for one\n"


def report(step: int, step_s: float = 11.0, validation: float | None = None, steps: int = 255) -> Measured:
    share = 10**6 * step // steps / 10**6
    return Measured(share, step, 0, {"loss": 1.5}, {"loss": validation} if validation else {}, step_s, 0.001)


@asynccontextmanager
async def logged(stage: str, **console: bool):
    text = io.StringIO()
    view = JobView(Console(file=text, width=80, _environ={"TERM": "xterm"}, **console))
    async with view.live_display():
        view.observe(Stage(stage, 0, ""))
        yield view, text


@pytest.mark.parametrize("step_s", [11, 200])
async def test_a_healthy_job_logs_step_loss_and_time_left_every_minute(autojump_clock, step_s) -> None:
    async with logged("started") as (view, text):
        for minute in range(20):
            start = text.tell()
            for second in range(60 * minute, 60 * minute + 60, 10):
                view.observe(report(1 + second // step_s, step_s))
                await trio.sleep(10)
            lines = text.getvalue()[start:].splitlines()
            assert 1 <= len(lines) <= (7 if minute < 4 else 2)
            assert all(re.search(r"training +step \d+/255  loss 1.5  [\d.]+ (min|h) left$", line) for line in lines)


async def test_a_worker_is_silent_only_when_it_is_late_by_its_own_step_time(autojump_clock) -> None:
    async with logged("started") as (view, text):
        view.observe(report(1, step_s=100))
        await trio.sleep(299)
        assert "silent" not in text.getvalue()
        await trio.sleep(60)
        assert "the worker has been silent for" in text.getvalue()
        view.observe(report(1, step_s=100))
        await trio.sleep(60)
        assert text.getvalue().endswith("but the worker is online)\n")


async def test_each_evaluation_gets_one_line(autojump_clock) -> None:
    async with logged("started") as (view, text):
        for step in (85, 85, 170):
            view.observe(report(step, validation=0.5))
        view.observe(Stage("evaluated", 0, "step 170: validation loss 0.5"))
    assert re.findall(r"evaluated +step (\d+): validation loss 0.5", text.getvalue()) == ["85", "170"]


@pytest.mark.parametrize(("steps", "shown"), [((0, 44, 88), ["0", "44", "88"]), ((44, 0, 88), ["44", "88"])])
async def test_the_evaluation_of_step_0_never_follows_a_later_one(autojump_clock, steps, shown) -> None:
    async with logged("started") as (view, text):
        for step in steps:
            view.observe(Stage("evaluated", 0, evaluation_text(step, {"loss": 0.5})))
    assert re.findall(r"evaluated +step (\d+):", text.getvalue()) == shown


async def test_a_last_report_that_arrives_after_the_claim_does_not_hide_the_wait_for_jurors(autojump_clock) -> None:
    async with logged("seated") as (view, text):
        view.observe(report(255, validation=0.5))
        await trio.sleep(600)
    assert "jurors are verifying the work" in text.getvalue().splitlines()[-1]
    assert view.progress.validation == {"loss": 0.5}


async def test_a_terminal_has_the_same_facts_in_a_bar(autojump_clock) -> None:
    async with logged("started", force_terminal=True) as (view, text):
        view.observe(Stage("not verified", 0, ""))
        view.observe(report(1))
        view.observe(report(135))
    assert re.search(r"[^━]━{7}\S*(╺\S*━{6}| {7})\S* step 135/255  loss 1.5  22 min left", text.getvalue())


def test_a_long_stage_is_shown_in_minutes() -> None:
    show_waterfall(Console(file=(text := io.StringIO())), {"started": 0, "claimed": 1_726_196})
    assert "0:28:46" in text.getvalue()
