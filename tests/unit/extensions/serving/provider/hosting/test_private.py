"""A gateway's fine-tune in the registry is sold only to the node's own home, until its owner adds it."""

import json

import pytest
import trio
from msgspec.structs import replace

from cyxnode.extensions.serving.buyer.chat.naming import private_model
from cyxnode.extensions.serving.models.kinds.llama import draft_gguf
from cyxnode.extensions.serving.models.record import read_registry, write_record
from cyxnode.extensions.serving.provider.hosting import private
from support.harness.patience import until
from support.hubs.hub_server import serving
from support.models.byte_gguf import byte_model
from support.processes.commands import in_process
from support.serving.hosting_market import market

pytestmark = pytest.mark.slow
NAME = "ft:tiny:cyxnode:0000abcd"


@pytest.fixture
def record(tmp_path):
    """The record that an earlier gateway has written, which says nothing about its privacy."""
    byte_model(tmp_path)
    return draft_gguf(NAME, tmp_path / "bytes.gguf", 4).record


@pytest.mark.parametrize("mode", ["auto", "none"])
async def test_only_the_nodes_own_home_gets_the_model(record, tmp_path, monkeypatch, mode):
    write_record(tmp_path / "models", record)
    model = private_model(tmp_path, NAME).source
    with serving(tmp_path) as hub:
        async with market(hub, tmp_path / "store", mode, registries=[tmp_path / "models"]) as here:
            owner = await here.buyer()
            member = await here.buyer("member")
            monkeypatch.setattr(private, "home_identities", lambda home: frozenset({owner.party.me}))
            assert here.node.offers.public_models() == ()
            assert (await here.prepare(member, model)).state == "refused"
            offer = (await here.prepare(owner, model)).offer
            assert (await here.chat(owner, offer, "Hi", 2)).generated_tokens
            assert here.node.offers.public_models() == () and offer.job_pool is None
            assert [here.node.bidder.private_pools[pool] for pool in offer.pools] == [{owner.party.me}]
            assert (await here.prepare(member, model)).state == "refused"

            write_record(tmp_path / "models", replace(record, private=False))
            await until(here.node.offers.public_models)


async def test_a_removed_model_is_no_longer_watched(record, tmp_path, monkeypatch):
    write_record(tmp_path / "models", record)
    model = private_model(tmp_path, NAME).source
    with serving(tmp_path) as hub:
        async with market(hub, tmp_path / "store", "none", registries=[tmp_path / "models"]) as here:
            owner = await here.buyer()
            monkeypatch.setattr(private, "home_identities", lambda home: frozenset({owner.party.me}))
            await here.prepare(owner, model)
            assert here.node.bidder.private_pools
            removal = await trio.to_thread.run_sync(in_process, tmp_path, "models", "remove", NAME)
            assert removal.returncode == 0, removal.stderr
            await until(lambda: not here.node.bidder.private_pools)
            assert not any("_release" in task.name for task in here.node.party.nursery.child_tasks)
            assert here.node.offers.public_models() == ()


@pytest.mark.parametrize("name", [NAME, "ft:mine", "tuned"])
def test_models_add_publishes_a_fine_tune_and_a_gateway_does_not_withdraw_it(record, tmp_path, name):
    write_record(tmp_path / "models", record)
    assert json.loads(in_process(tmp_path, "models", "show", NAME, "--json").stdout)["private"]
    for arguments in ([name], ["ft:tiny:cyxnode:00001234", "--private"]):
        added = in_process(tmp_path, "models", "add", *arguments, "--from", record.path, "--skip-test")
        assert added.returncode == 0, added.stderr
        (model,) = read_registry([tmp_path / "models"])[0]
        assert (model.record.manifest.name, model.record.is_private) == (name, False)
