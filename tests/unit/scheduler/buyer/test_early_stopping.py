"""A training job stops early, with a reason, when its validation loss has not improved for some epochs."""

from __future__ import annotations

import pytest
import trio
from trio.testing import MockClock

from cyxnode.protocol.messages.deal import Moment, Progress
from cyxnode.scheduler.buyer.log.phases import JobPhase
from cyxnode.scheduler.buyer.recorder import EarlyStopping
from cyxnode.scheduler.buyer.request import JobResult, JobUpdate, Measured
from cyxnode.simulation.world.world import BALANCE, open_world
from support.market.node_world import PLAN, add_nodes, sample_request


def measurement(epoch: int, loss: float | None) -> Measured:
    return Measured(0.1, 10 * epoch, epoch, {"loss": 1.0}, {} if loss is None else {"loss": loss}, 0.1, 0.01)


def test_early_stopping_triggers_after_patience_epochs_without_improvement() -> None:
    patience = EarlyStopping(2)
    updates = [
        measurement(0, 0.9),
        measurement(1, None),
        measurement(1, 1.0),
        measurement(1, 1.0),
        measurement(2, 0.8),
        measurement(3, 0.8),
        measurement(4, 0.9),
    ]
    assert [patience.is_over(update) for update in updates] == [False] * 6 + [True]
    assert "for 2 epochs: the best was 0.8, in epoch 2" in patience.reason


@pytest.mark.slow
async def test_a_job_ends_early_and_keeps_what_was_done(autojump_clock: MockClock) -> None:
    def on_update(update: JobUpdate) -> None:
        if isinstance(update, Measured):
            measured.set()

    measured = trio.Event()
    async with open_world(PLAN) as world:
        await add_nodes(world, 6)
        buyer = world.new_peer("buyer", micro_cyx=BALANCE)
        await world.open_requester(buyer, on_update)
        await trio.sleep(5)
        service = buyer.service
        assert service is not None
        results = list[JobResult]()

        async def order() -> None:
            results.append(await service.submit(sample_request(2_000).with_terms(patience=2)))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(order)
            await measured.wait()
            (run,) = service.runs
            assert run.recorder.job_log.job is not None
            for epoch in range(1, 4):  # simulated work has no epochs
                ended = Moment(
                    progress_ppm=0,
                    step=epoch,
                    epoch=epoch,
                    batch_micro=(5,),
                    validation_micro=(7,),
                    learning_rate_nano=1,
                )
                job = run.recorder.job_log.job
                run.on_event(job, Progress(job=job, step_time_us=1, moments=(ended,)))
        (result,) = results
        assert result.phase is JobPhase.CANCELLED and result.result
        assert run.recorder.job_log.outcome == "stopped early"
        assert result.reason.startswith("validation loss did not improve for 2 epochs")
        assert result.receipt is not None and 0 < result.receipt["units"]["paid"] < 1_000
