"""A node converts the base of a training with what it has to spare, and the later chat finds that conversion."""

import json

import pytest
import trio
from msgspec.structs import replace

from cyxnode.extensions.serving.gguf.conversion import Conversion
from cyxnode.extensions.serving.provider.hosting import early_conversion
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.limits import hosting as limits
from cyxnode.protocol.order import TrainOrder, encode_order
from cyxnode.scheduler.worker.bidding.leases import Lease
from support.harness.patience import HANG_S, until
from support.hubs.hub_server import COMMIT, serving
from support.market.data_world import LATER_MS
from support.models.gguf_families import saved_family
from support.models.random_adapters import save_adapter
from support.serving.hosting_market import BARE, market

pytestmark = pytest.mark.slow
JOB = bytes(32)


def program_of(trained="q_proj.lora_A.default.weight", **fields):
    tensors = [
        [trained, "float32", [2, 64], "trained"],
        ["experts", "float32", [2, 64, 64], "fixed"],
    ]
    return json.dumps({"tensors": tensors, **fields}).encode()


async def begin_training(here, buyer):
    """Give the node the weights, the order and the lease of a training."""
    files = (await here.service._resources.repositories.find(BARE, lambda: None)).files
    await here.node.data.weights.fetch(JOB, files)
    cid = cid_of(program_of())
    settings = {"optimizer": "adamw", "learning_rate_nano": 1, "epochs": 1, "steps": 1, "seed": 0, "secret": JOB}
    order = TrainOrder(program=cid, train=cid, first_state=cid, hub=files, **settings)
    here.node.records.open(JOB, buyer.party.me, here.node.party.me, order=encode_order(order))
    await here.node.records.data_of(JOB, buyer.party.me).blobs.put(program_of(), until_ms=LATER_MS)
    lease = here.node.leaser.leases.by_job[JOB] = Lease((here.node.compute.slots[0].name,))
    return order, lease


async def test_only_spare_resources_are_used_and_the_chat_converts_only_its_adapter(tmp_path, monkeypatch):
    save_adapter(saved_family("mistral", tmp_path / "org/tiny")[0], tmp_path / "adapter")
    monkeypatch.setattr(limits, "LOOKUP_TIMEOUT_S", HANG_S)
    monkeypatch.setattr(limits, "EARLY_CONVERSION_MIN_BYTES", 1)
    steps = []
    output = Conversion.output

    def recorded_output(conversion, job, *arguments):
        steps.append(job.step)
        return output(conversion, job, *arguments)

    monkeypatch.setattr(Conversion, "output", recorded_output)
    with serving(tmp_path) as hub:
        async with market(hub, tmp_path / "store") as here:
            buyer = await here.buyer()
            order, lease = await begin_training(here, buyer)
            converter = here.service.early_converter
            threads = here.node.compute.slots[0].threads
            converter._cores = threads + 1
            for obstacle in (
                (converter, "_cores", threads),
                (here.node.offers, "away", "paused"),
                (lease, "disk_mb", 999),
            ):
                with monkeypatch.context() as patch:
                    patch.setattr(*obstacle)
                    await converter.consider(JOB)
                assert not steps, obstacle

            async with here.service._resources.conversion_lock, trio.open_nursery() as nursery:
                nursery.start_soon(converter.consider, JOB)
                await until(lambda: converter.preparation and converter.preparation.status.state == "waiting")
                converter._cores = threads
                await until(lambda: converter.preparation is None)
            converter._cores = threads + 1
            await converter.consider(JOB)
            assert steps == ["plan", "model"]

            here.node.leaser.leases.release(JOB)
            assert (await here.prepare(buyer, replace(await here.adapter(buyer), revision=COMMIT))).state == "ready"
            assert steps == ["plan", "model", "adapter"]

    adapter = early_conversion.expected_model(order, program_of(nf4=["experts"])).adapter
    assert (adapter.size, adapter.nf4, adapter.nf4_experts) == (512, "float32", True)
    for program in program_of("score.weight"), program_of(nf4=3), b"[":
        assert early_conversion.expected_model(order, program) is None
