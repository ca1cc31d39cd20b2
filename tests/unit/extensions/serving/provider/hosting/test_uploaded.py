"""A node serves an adapter whose base model lies in a folder of its buyer, and nobody else learns of that base."""

import json
import os
import shutil
from dataclasses import replace

import msgspec
import pytest

from cyxnode.extensions.serving.buyer.chat.adapter_folder import base_of, read_adapter
from cyxnode.extensions.serving.router.uploads import sharing_uploads
from cyxnode.prepare.finetuning.base_files import describe_base
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.limits import hosting as limits
from support.harness.patience import HANG_S
from support.hubs.hub_server import serving
from support.market.data_world import LATER_MS
from support.models.gguf_families import saved_family
from support.models.random_adapters import save_adapter
from support.serving.hosting_market import BARE, market

pytestmark = pytest.mark.slow
SECRET = b"a note that lies beside the weights"


@pytest.fixture(scope="module")
def trained(tmp_path_factory):
    folder = tmp_path_factory.mktemp("trained")
    model, _ = saved_family("llama3", folder / "org/tiny")
    (folder / "org/tiny/model.safetensors").unlink()
    model.save_pretrained(folder / "org/tiny", max_shard_size="300KB")
    save_adapter(model, folder / "adapter", size=0.1)
    return folder


@pytest.fixture
def hub(trained, monkeypatch):
    monkeypatch.setattr(limits, "OUTCOME_KEPT_S", HANG_S)
    monkeypatch.setattr(limits, "LOOKUP_TIMEOUT_S", HANG_S)
    with serving(trained) as server:
        yield server


@pytest.fixture
def model(trained, tmp_path):
    """The hub's adapter, as if it had been trained from the copy of its base in `base`."""
    base = shutil.copytree(trained / "org/tiny", tmp_path / "base")
    for name in ("notes.txt", "optimizer.safetensors"):
        (base / name).write_bytes(SECRET)
    adapter = shutil.copytree(trained / "adapter", tmp_path / "adapter")
    config = json.loads((adapter / "adapter_config.json").read_text())
    (adapter / "adapter_config.json").write_text(json.dumps(config | {"base_model_name_or_path": str(base)}))
    (adapter / "base_files.json").write_bytes(msgspec.json.encode(describe_base(base)))
    return read_adapter(adapter, "mine")


async def prepare(here, buyer, model):
    if model.weights:
        await buyer.purchases.records.data.store.put(model.weights, until_ms=LATER_MS)
    async with sharing_uploads(buyer, here.node.party.me, model, LATER_MS, lambda: here.ask(buyer, model.source)):
        return await here.prepare(buyer, model.source)


async def test_it_answers_like_the_hubs_model_for_its_buyer_alone(hub, model, tmp_path):
    base = base_of(model)
    async with market(hub, tmp_path / "store") as here:
        buyer = await here.buyer()
        other = await here.buyer("other")
        unknown = await here.ask(other, base.source)
        offers = [(await prepare(here, buyer, model)).offer]
        assert not any(map(buyer.purchases.records.data.store.size, model.base_paths)), "the copy is deleted"
        assert not here.files_with(SECRET) and not here.files_with(str(tmp_path).encode())

        shutil.rmtree(tmp_path / "base")  # The node has the files now, so they are not read again.
        offers.append((await prepare(here, buyer, base)).offer)
        assert len({hosted.entry.process for hosted in here.service.models.values()}) == 1
        assert list(here.node.bidder.private_pools.values()) == [{buyer.party.me}] * 2
        assert here.node.offers.capability(1, 1).models == ()
        assert await here.ask(other, base.source) == unknown
        assert (await here.prepare(other, base.source)).state == "failed", "it knows the hashes, but lacks the bytes"

        offers += [(await here.prepare(buyer, source)).offer for source in (await here.adapter(buyer), BARE)]
        texts = [(await here.chat(buyer, offer, "Harbour")).text for offer in offers]
        assert texts[:2] == texts[2:] and texts[0] != texts[1]


@pytest.mark.parametrize(
    ("settings", "cause"),
    [({"mode": "adapters"}, "--on-demand all"), ({"members": False}, "--on-demand all"), ({"memory": 10**5}, "MiB")],
)
async def test_a_node_that_may_not_or_cannot_serve_it_gets_no_weights(hub, model, tmp_path, settings, cause):
    async with market(hub, tmp_path / "store", **settings) as here:
        status = await prepare(here, await here.buyer(), model)
        assert status.state == "refused" and cause in status.reason + status.fix
        last_shard = max((tmp_path / "base").glob("model-*"), key=os.path.getsize).read_bytes()
        assert len(last_shard) > 2**18 and not here.files_with(last_shard[-64:])


async def test_a_change_that_keeps_size_and_time_is_found_before_the_upload(hub, model, tmp_path):
    path = min((tmp_path / "base").glob("model-*"))
    status = path.stat()
    path.write_bytes(path.read_bytes()[:-4] + b"else")
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))
    async with market(hub, tmp_path / "store") as here:
        with pytest.raises(LocalError, match=f"{path} .* has changed since the training"):
            await prepare(here, await here.buyer(), model)
        assert not here.service.models


@pytest.mark.parametrize("size_change", [0, 1])
async def test_other_bytes_than_announced_are_refused(hub, model, tmp_path, size_change):
    uploaded = model.source.uploaded
    config = uploaded.texts["config.json"]
    shard = msgspec.structs.replace(config, size=config.size + size_change)
    source = msgspec.structs.replace(model.source, uploaded=msgspec.structs.replace(uploaded, shards=(shard,)))
    async with market(hub, tmp_path / "store") as here:
        status = await prepare(here, await here.buyer(), replace(model, source=source))
        assert status.state == "refused" and ("announced" if size_change else "safetensors") in status.reason
