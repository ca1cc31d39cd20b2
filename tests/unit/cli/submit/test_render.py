"""What a waiting user reads."""

from __future__ import annotations

import io

import trio
import trio.testing
from rich.console import Console

from cyxnode.cli.submit.prices import show_estimate
from cyxnode.cli.submit.render import REMIND_S, JobView, waterfall
from cyxnode.client.requester.estimate import NO_PROVIDER, Estimate
from cyxnode.scheduler.buyer.log.phases import PAID_UNVERIFIED
from cyxnode.scheduler.buyer.request import Measured, Stage
from cyxnode.scheduler.buyer.terms import JobTerms


async def test_silence_is_explained_and_news_is_not_repeated(autojump_clock: trio.testing.MockClock) -> None:
    text = io.StringIO()
    view = JobView(Console(file=text, width=200))
    async with view.shown():
        view.observe(Stage("announced", 1_000, "topic"))
        await trio.sleep(REMIND_S - 1)
        assert "waiting" not in text.getvalue()
        view.observe(Stage("claimed", 2_000, ""))
        await trio.sleep(REMIND_S - 1)
        assert "waiting" not in text.getvalue()
        await trio.sleep(1 + 7 * REMIND_S + 0.5)
    lines = [line for line in text.getvalue().splitlines() if "waiting" in line]
    assert len(lines) == 4, "after one, two, four and eight times as long"
    assert all("for the selection of jurors" in line for line in lines)
    assert "(19 s so far)" in lines[0]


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
    assert waterfall(first | {"checkpoint": 36, "completed": 99})[2:] == [("more instalments", 36, 63)]


async def test_an_unverified_claim_is_not_called_approved() -> None:
    view = JobView(Console(file=(text := io.StringIO()), width=200))
    for detail in (PAID_UNVERIFIED, "2 jurors approved the claim"):
        view.observe(Stage("carried", 0, detail))
    assert [line.split()[2] for line in text.getvalue().splitlines()] == ["paid", "approved"]


def test_a_refusal_is_left_to_the_order_unless_only_the_estimate_is_asked() -> None:
    console, refusal = Console(file=(text := io.StringIO()), width=20), Estimate(reason="no provider is online today")
    for only_estimate in (False, True):
        show_estimate(console, refusal, JobTerms(), limits=only_estimate)
    assert text.getvalue() == f"{refusal.reason}\n"


def test_an_order_with_a_budget_says_that_it_waits_for_a_provider() -> None:
    console = Console(file=(text := io.StringIO()))
    for terms in (JobTerms(), JobTerms(budget=5_000_000)):
        show_estimate(console, Estimate(reason=NO_PROVIDER), terms, limits=False)
    assert text.getvalue() == f"warning: {NO_PROVIDER}; the job waits 60 s for one\n"


async def test_a_last_report_that_arrives_after_the_claim_does_not_hide_the_wait_for_jurors(autojump_clock) -> None:
    view = JobView(Console(file=(text := io.StringIO()), width=200))
    async with view.shown():
        view.observe(Stage("seated", 0, ""))
        view.observe(Measured(1.0, 10, 1, {}, {"loss": 0.5}, 1.0, 0.001))
        await trio.sleep(REMIND_S + 1)
    assert "for a majority of jurors" in text.getvalue() and view.validation == {"loss": 0.5}


async def test_reports_without_progress_do_not_bring_more_reminders(autojump_clock: trio.testing.MockClock) -> None:
    view = JobView(Console(file=(text := io.StringIO()), width=200))
    async with view.shown():
        for _ in range(20):
            view.observe(Measured(0.0, 0, 0, {}, {}, 0.0, 0.0))
            await trio.sleep(REMIND_S + 0.1)
    assert text.getvalue().count("waiting") == 5, "after 1, 2, 4, 8 and 16 times as long"
