"""Tests a language model in a sandboxed worker process: reproducible results, streaming and cleanup."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio

from cyxnode.protocol.errors import ExecutionFailed, LocalError
from cyxnode.protocol.inference import TokensGenerated
from support.harness.patience import HANG_S
from support.models.inference_models import Heard, ask, random_model
from support.processes.worker_processes import only_worker
from support.serving.fork_server import on_fork_server
from support.training.training_orders import posted

pytestmark = pytest.mark.slow


@on_fork_server
async def test_two_processes_generate_and_check(fork_server) -> None:
    model = random_model()
    task = ask("Hello", "Good day", temperature_micro=800_000, logprobs=1)
    runner = fork_server.runner()
    collector = Heard()
    async with runner.inference_session(model, task) as session:
        done = await session.generate(collector)
    assert "".join(event.text for event in collector.events if event.prompt_index == 1) == done[1].text
    odds = [one for event in collector.events for one in event.logprobs]
    assert len(odds) == sum(len(claim.tokens) for claim in done)
    assert all(chosen[1] <= likeliest[1] < 0 for chosen, likeliest in odds)
    async with runner.inference_session(model, task) as session:
        again = await session.generate(Heard())
        checks = [await session.check(claim) for claim in done]
        forged = await session.check(replace(done[0], generated_tokens=99))
    assert [(claim.tokens, claim.trace) for claim in again] == [(claim.tokens, claim.trace) for claim in done]
    assert [check.ok for check in checks] == [True, True]
    assert (forged.ok, forged.reason.partition(":")[0]) == (False, "generated_tokens")
    async with runner.inference_session(model, task) as session:
        assert (await session.check(done[0])).trace == checks[0].trace
    # the refused model costs its session, and the runner still trains
    async with runner.inference_session(replace(model, weights=b"junk"), task) as session:
        with pytest.raises(LocalError) as caught:
            await session.generate(Heard())
    assert (caught.value.field, bool(caught.value.fix)) == ("model.digest", True)
    with pytest.raises(LocalError, match=r"task\.top_k"):
        async with runner.inference_session(model, ask(top_k=0)):
            pass
    async with runner.work(posted()) as trainer:
        assert (await trainer.attempt()).objection == ""


@on_fork_server
async def test_a_killed_worker_is_noticed_in_mid_stream(fork_server) -> None:
    model = random_model(context=4096, width=64)
    runner = fork_server.runner()
    async with runner.inference_session(model, ask(num_predict=4000)) as session:
        victims = []

        async def kill(_: TokensGenerated) -> None:
            if not victims:  # Tokens sent before the kill still arrive.
                victims.append(only_worker())
                victims[0].kill()

        with trio.fail_after(HANG_S), pytest.raises(ExecutionFailed, match="SIGKILL"):
            await session.generate(kill)
