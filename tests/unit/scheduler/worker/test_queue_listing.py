"""A job's queue entry is its worker's one status, so it must be true in every state."""

import pytest
import trio

from cyxnode.node.status.worked import WorkedJobs
from cyxnode.protocol.errors import DeviceBusy, DiskFull
from cyxnode.protocol.messages.queue import QueueList, QueueRequest
from cyxnode.scheduler.data.weights import DownloadProgress, JobWeights
from cyxnode.scheduler.wire.protocols import QUEUE
from support.market.laptop_world import open_laptop
from support.market.node_world import sample_request
from support.market.queue_world import shared_machine

pytestmark = pytest.mark.slow


async def start_and_pause(machine):
    """Return a buyer and its job, which has computed some steps and now has no process."""
    buyer = await machine.buyer("ada")
    job = await machine.submit(buyer, sample_request(2_000))
    await machine.until(lambda: job in machine.node.worker.runs and machine.node.worker.runs[job].computed_units)
    machine.pause()
    await machine.until(lambda: not machine.node.worker.slots_in_use())
    return buyer, job


def owners_status(machine):
    (contract,) = WorkedJobs(machine.node).open_contracts().values()
    return contract.status, contract.reason


@pytest.mark.parametrize(("error", "waits_for"), [(DiskFull("no room"), "disk"), (DeviceBusy("no room"), "memory")])
async def test_buyer_and_owner_see_the_same_shortage(autojump_clock, error, waits_for):
    async with shared_machine() as machine:
        buyer, job = await start_and_pause(machine)
        machine.provider.compute.errors = [error] * 3
        machine.resume()
        await machine.until(lambda: not machine.provider.compute.errors)
        (entry,) = await machine.ask(buyer, job)
        assert (entry.state, entry.waits_for) == ("paused", waits_for) and "no room" in entry.reason
        assert owners_status(machine) == ("waiting", entry.reason)


async def test_a_job_that_waits_for_its_weights_again_is_not_running(autojump_clock, monkeypatch):
    download = DownloadProgress(0, 1_000, 0, "hub", "the hub does not answer")
    async with shared_machine() as machine:
        buyer, job = await start_and_pause(machine)
        monkeypatch.setattr(JobWeights, "progress", lambda *_: download)
        monkeypatch.setattr(JobWeights, "fetch", lambda *_: trio.Event().wait())
        machine.resume()
        await trio.sleep(30)
        (entry,) = await machine.ask(buyer, job)
        assert (entry.state, entry.waits_for, entry.reason) == ("downloading", "hub", download.cause)
        assert owners_status(machine) == ("waiting", download.cause)


async def test_a_markets_worker_says_why_it_has_closed_a_contract(autojump_clock):
    async with open_laptop() as laptop:
        laptop.submit(sample_request(2_000))
        await laptop.reaches("started")
        (contract,) = await laptop.contracts()
        worker = laptop.worker()
        wire = laptop.service.sales.party.wire
        await trio.sleep(1)
        worker.node.worker.hand_over("the fans have failed")
        with trio.fail_after(600):
            while contract.job in worker.node.worker.runs:  # noqa: ASYNC110 -- the time is virtual
                await trio.sleep(1)
        (entry,) = (await wire.ask(worker.node_id, QUEUE, QueueRequest(contract.job), QueueList)).message.entries
        assert (entry.state, entry.ending) == ("closed", "node") and "the fans have failed" in entry.reason
