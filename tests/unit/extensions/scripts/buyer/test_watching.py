"""What a buyer sees of a script from its worker and from its result, with real services in virtual time."""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio

from cyxnode.client.requester.script_views import GpuUsage, JobUsage
from cyxnode.client.requester.session import JobSession
from cyxnode.extensions.scripts.buyer.following import wait_with_output
from cyxnode.extensions.scripts.buyer.logs import LogReader
from cyxnode.extensions.scripts.buyer.output import ask_log_times, ask_usage
from cyxnode.extensions.scripts.cli.usage import usage_facts
from cyxnode.protocol.errors import Refusal
from cyxnode.protocol.log_times import MARK
from cyxnode.protocol.messages.scripts import GpuFigures, UsageFigures
from cyxnode.scheduler.data.service import DataService
from cyxnode.scheduler.wire.supervision import plain_nursery
from support.market.group_world import until
from support.market.script_world import SleepingSandbox, open_script_group, sleeping_script

GPUS = (GpuFigures(name="T4", utilization_ppm=870_000, vram_bytes=9 * 10**9, vram_total_bytes=16 * 10**9),)
FIGURES = UsageFigures(millicores=1_540, cores=4, ram_bytes=2 * 10**9, ram_limit_bytes=8 * 10**9, gpus=GPUS)


@asynccontextmanager
async def running_script(tmp_path):
    async with open_script_group() as (group, peer), group.command() as (service, _), plain_nursery() as nursery:
        session = JobSession(service, nursery, tmp_path)
        job = await session.submit(sleeping_script(60))
        await until(lambda: peer.kind_host.sandbox.running and session.script(job).contract)
        yield session, job, peer.kind_host.sandbox, group


async def whole_log(session, job, **options):
    reader = LogReader(job, timestamps=True, **options)
    text = ""
    while not reader.is_finished:
        text += await session.read_log(reader)
    return text


async def test_usage_is_shown_while_the_script_runs(tmp_path, autojump_clock):
    async with running_script(tmp_path) as (session, job, sandbox, _):
        sandbox.figures = FIGURES
        usage = await session.usage(job)
        assert usage == JobUsage(1.54, 4, 2 * 10**9, 8 * 10**9, (GpuUsage("T4", 0.87, 9 * 10**9, 16 * 10**9),))
        await session.result(job)
        assert await session.usage(job) is None
    assert dict(usage_facts(usage).rows) == {
        "CPU": "1.5 of 4 cores",
        "RAM": "2.00 GB of 8.00 GB",
        "GPU": "87% (T4)",
        "VRAM": "9.00 GB of 16.00 GB",
    }
    rows = usage_facts(replace(usage, gpus=(*usage.gpus, GpuUsage("old", None, None, None)))).rows
    assert rows[-3:] == [("VRAM 0", "9.00 GB of 16.00 GB"), ("GPU 1", "not reported (old)"), ("VRAM 1", "not reported")]


@pytest.mark.parametrize("ask", [ask_usage, lambda *request: ask_log_times(*request, 0)])
async def test_another_member_may_not_ask(tmp_path, autojump_clock, ask):
    async with running_script(tmp_path) as (session, job, _, group):
        other_group = replace(group, buyer=group.world.new_peer("other", micro_cyx=10**9))
        async with other_group.command() as (service, _):
            with pytest.raises(Refusal, match="no such script job of yours"):
                await ask(service.party.wire, *session.script(job).contract)


async def test_times_come_from_the_worker_and_then_from_the_result(tmp_path, autojump_clock):
    lines = [b"training\n", *(b"step %d\n" % step for step in range(1, 20_000))]  # Their times take two responses.
    async with running_script(tmp_path) as (session, job, sandbox, _):
        log = b""
        for second, line in enumerate(lines):
            sandbox.log_times += MARK.pack(len(log), second)
            log += line
        sandbox.logs[session.script(job).job_log.job] = log
        text = await whole_log(session, job)
        assert text.startswith("1970-01-01T00:00:00Z training\n1970-01-01T00:00:01Z step 1\n")
        assert await whole_log(session, job, tail=1) == "1970-01-01T05:33:19Z step 19999\n"
        await session.result(job)
        assert session.script(job).log.read_bytes() == log
        assert await whole_log(session, job) == text
        assert await whole_log(session, job, tail=1) == "1970-01-01T05:33:19Z step 19999\n"


async def test_a_log_without_times_says_so(tmp_path, autojump_clock):
    async with running_script(tmp_path) as (session, job, _, _):
        await session.result(job)
        with pytest.warns(UserWarning, match="has no times"):
            assert await whole_log(session, job) == "training\n"


@pytest.mark.parametrize("is_altered", [False, True])
async def test_a_followed_log_is_downloaded_again_only_if_the_result_names_another(
    tmp_path, autojump_clock, monkeypatch, is_altered
):
    downloads = []
    bring = DataService.bring
    read_log = SleepingSandbox.read_log

    async def noting_bring(self, cid, sources, **options):
        downloads.append(cid)
        return await bring(self, cid, sources, **options)

    def altered_while_running(self, job, offset, count):
        data = read_log(self, job, offset, count)
        return data.upper() if self.running and is_altered else data

    async def show(text):
        await trio.lowlevel.checkpoint()

    monkeypatch.setattr(DataService, "bring", noting_bring)
    monkeypatch.setattr(SleepingSandbox, "read_log", altered_while_running)
    async with running_script(tmp_path) as (session, job, sandbox, _):
        log = sandbox.logs[session.script(job).job_log.job] = b"step\n" * 200_000
        await wait_with_output(session, LogReader(job, follows=True), lambda: session.result(job), show)
        script = session.script(job)
        assert script.log.read_bytes() == log and not script.path("log.partial").exists()
        assert (script.result().log in downloads) == is_altered
