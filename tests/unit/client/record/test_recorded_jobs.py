"""Jobs on a simulated network leave whole curves, and compare their result with step 0."""

import struct
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio

from cyxnode.cli.job.watch import own_metrics
from cyxnode.client.profile import save_key
from cyxnode.client.requester.finishing import warn_if_worse
from cyxnode.client.requester.session import JobSession
from cyxnode.executor.inprocess.simulated import SimulatedWork
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.gossip import STATUS_KINDS, job_topic
from cyxnode.protocol.errors import Refusal
from cyxnode.protocol.limits.compute import METRICS_MAX
from cyxnode.protocol.limits.deal import LOSSES_MAX, METRICS_PAGES_MAX_BYTES, MOMENTS_MAX
from cyxnode.protocol.messages.deal import Moment, PublicProgress
from cyxnode.protocol.messages.metrics import MetricsAnswer, MetricsPage, MetricsRequest, permit_message
from cyxnode.scheduler.contract import retention
from cyxnode.scheduler.contract.training_metrics import TrainingMetrics
from cyxnode.scheduler.wire.protocols import METRICS
from cyxnode.scheduler.wire.supervision import plain_nursery
from support.market.laptop_world import open_laptop
from support.market.node_world import sample_request

STEPS = list(range(1, 1_201))
REQUEST = sample_request(len(STEPS)).with_terms(instalment_s=30)


@pytest.fixture(autouse=True)
def rising_losses(monkeypatch):
    """Make the loss of a simulated step its number, and the validation loss 1 at the start and 2 afterwards."""
    original_work = SimulatedWork.work

    async def work(self, emit, units=0):
        last_step = self.spec.first_step

        async def emit_with_losses(event):
            nonlocal last_step
            losses = b"".join(struct.pack("<f", step + 1) for step in range(last_step, event.step))
            initial = () if last_step else (1_000_000,)
            last_step = event.step
            await emit(replace(event, losses=losses, initial_validation_micro=initial, validation_micro=(2_000_000,)))

        done = await original_work(self, emit_with_losses, units)
        return replace(done, losses=struct.pack("<2f", self.spec.first_step + 1, last_step))

    monkeypatch.setattr(SimulatedWork, "work", work)


@asynccontextmanager
async def open_buyer(folder):
    async with open_laptop(5) as laptop, plain_nursery() as nursery:
        await laptop.world.open_requester(laptop.peer, lambda event: None)
        await trio.sleep(6)
        yield laptop, JobSession(laptop.peer.service, nursery, folder)


@pytest.mark.slow
async def test_only_the_buyers_home_sees_the_metrics_of_a_running_job(autojump_clock, tmp_path):
    async with open_buyer(tmp_path) as (laptop, session):
        await session.ended(await session.submit(REQUEST, detach=True))
        job, worker = laptop.job_log.job, laptop.worker()
        contract = worker.node.worker.runs[job].contract
        member, other = [peer for peer in laptop.world.peers if peer.node and peer is not worker][:2]
        wire = member.node.party.wire
        gossip = []
        async with wire.subscribe(job_topic(job), STATUS_KINDS, lambda signed: gossip.append(signed.message)):
            await trio.sleep(25)
        assert {type(message) for message in gossip} == {PublicProgress}
        assert 0 < gossip[-1].progress_ppm < 1_000_000 and 20_000 < gossip[-1].ends_in_ms < 60_000

        for signer, reader in (member, member), (laptop.peer, other):
            permit = signer.key.sign(permit_message(job, reader.node_id))
            with pytest.raises(Refusal, match="no metrics"):
                request = codec.encode(MetricsRequest(job, 0, permit))
                await wire.transport.request(worker.node_id, METRICS, request, timeout_s=5)

        home, pages = tmp_path / "home", []
        (home / "alice").mkdir(parents=True)
        assert own_metrics(home, wire, contract, pages.append) is None
        save_key(home / "alice/key.json", laptop.peer.key)
        await own_metrics(home, wire, contract, pages.append).catch_up()
    losses = b"".join(page.losses for page in pages)
    assert losses and losses == struct.pack(f"<{len(losses) // 4}f", *STEPS[: len(losses) // 4])


@pytest.mark.slow
async def test_a_detached_job_gets_every_step_from_its_worker(autojump_clock, tmp_path):
    async with open_buyer(tmp_path) as (laptop, session):
        job = await session.submit(REQUEST, detach=True)
        await session.ended(job)
        await laptop.settled()
        record = session.job_index.record(laptop.job_log)
        assert record.curves() == {}
        result = await JobSession(session.service, session.nursery, tmp_path).result(job)

        worker = laptop.worker()
        other_node = next(peer.node for peer in laptop.world.peers if peer.node and peer is not worker)
        request = codec.encode(MetricsRequest(job=laptop.job_log.job, page=0))
        with pytest.raises(Refusal, match="no metrics"):
            await other_node.party.wire.transport.request(worker.node_id, METRICS, request, timeout_s=5)
    assert record.curves()["loss"] == (STEPS, STEPS)
    assert record.curves()["validation_loss"].values[:3] == [1, 2, 2]
    assert record.files() == result.files
    with pytest.warns(UserWarning, match="worse than the start: its validation loss is 2, and was 1 at step 0"):
        warn_if_worse(result)
    assert warn_if_worse(result) == result  # Warnings are errors in tests.
    assert list(worker.journal.items(retention.METRICS_PAGES))
    for key, value in list(worker.journal.items(retention.RECORDS)):
        assert retention._delete(worker.journal, key.removeprefix(retention.RECORDS), value)
    assert not list(worker.journal.items(retention.METRICS_PAGES))


@pytest.mark.slow
async def test_a_second_worker_replaces_the_unpaid_steps_of_the_first(autojump_clock, tmp_path):
    async with open_buyer(tmp_path) as (laptop, session):
        job = await session.submit(REQUEST)
        await trio.sleep(55)
        record = session.job_index.record(laptop.job_log)
        unpaid_step = record.rows()[-1]["step"]
        record.add_rows([{"step": unpaid_step, "first_worker": 1}])
        laptop.world.kill(laptop.worker())
        result = await session.result(job)
    assert result.job != job and result.worse_than_start
    assert record.curves()["loss"] == (STEPS, STEPS)
    assert "first_worker" not in record.curves()


async def no_log(records, peer, payload):
    raise Refusal("unknown protocol")


async def endless_log(records, peer, payload):
    return codec.encode(MetricsAnswer((codec.encode(MetricsPage(1_199, bytes(8), 0, ())),), has_more=True))


@pytest.mark.slow
@pytest.mark.parametrize("serve", [no_log, endless_log])
async def test_without_a_usable_log_the_claims_still_have_step_0(autojump_clock, tmp_path, monkeypatch, serve):
    monkeypatch.setattr("cyxnode.scheduler.worker.worker.serve_metrics", serve)
    async with open_buyer(tmp_path) as (laptop, session):
        result = await session.result(await session.submit(REQUEST))
        steps = session.job_index.record(laptop.job_log).curves()["loss"].steps
    assert (result.outcome, result.worse_than_start) == ("completed", True)
    assert (steps[0], steps[-1]) == (1, 1_200) and len(steps) < 1_200


def test_the_largest_page_fits_into_an_answer():
    metrics = (10**12,) * METRICS_MAX
    moment = Moment(10**6, 10**6, 10**4, metrics, metrics, 10**9, metrics, 10**12)
    page = MetricsPage(10**6, bytes(4 * LOSSES_MAX), 10**9, (moment,) * MOMENTS_MAX)
    assert codec.decode(codec.encode(page), MetricsPage, max_bytes=METRICS_PAGES_MAX_BYTES) == page


@pytest.mark.parametrize(("best_loss", "is_worse"), [(2_890_000, True), (920_001, False), (500_000, False)])
def test_the_best_checkpoint_is_compared_rather_than_the_last(best_loss, is_worse):
    metrics = TrainingMetrics(
        initial_validation_micro=920_000, paid_validation_micro=3_000_000, result_micro={"loss": best_loss}
    )
    assert metrics.start_comparison().is_worse is is_worse


@pytest.mark.parametrize(
    ("losses", "warns"), [((1, 2, 9, 4, 3, 5), True), ((1, 2, 9, 4, 1, 5), False), ((1, 9), False)]
)
def test_without_a_validation_set_only_a_lasting_rise_is_reported(losses, warns):
    metrics = TrainingMetrics().with_claimed_losses(0, len(losses), struct.pack(f"<{len(losses)}f", *losses))
    assert (metrics.start_comparison() is not None) is warns
