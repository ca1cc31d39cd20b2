"""Only a contract's worker passes gated weights on, since only it has checked that the buyer has access."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from cyxnode.protocol import stored
from cyxnode.protocol.hub import HubFile, HubTensor
from cyxnode.protocol.network_policy import NetworkPolicy
from cyxnode.protocol.order import decode_order, encode_order
from cyxnode.scheduler.contract.records import PREFIX, ContractStore, StoredContract
from support.market.sale_world import ORDER

BUYER, WORKER, JUROR, JOB = (bytes([number]) * 32 for number in range(4))
FILE = HubFile(
    repository="me/model", revision="c0" * 20, path="model.safetensors", sha256=bytes(32), size=50,
    tensors=(HubTensor(0, "float32", 8),), gated=True,
)  # fmt: skip


@pytest.mark.parametrize(
    ("me", "changes", "served"),
    [(WORKER, {"hub": (FILE,)}, True), (JUROR, {"hub": (FILE,)}, False), (WORKER, {"validation": FILE.cid}, False)],
)
async def test_only_the_worker_serves_a_gated_file_and_only_to_jurors(me, changes, served) -> None:
    order = replace(decode_order(ORDER), **changes)
    record = StoredContract(requester=BUYER, worker=WORKER, until_ms=0, order=encode_order(order), blobs=(FILE.cid,))
    party = SimpleNamespace(me=me, policy=NetworkPolicy())
    journal = {PREFIX + JOB: stored.encode(record)}

    async def recent(job):
        return SimpleNamespace(claim=SimpleNamespace(jury=(JUROR,)))

    records = ContractStore(SimpleNamespace(party=party, recent=recent), journal, None)
    assert await records._may_fetch_blob(order.train, JOB, BUYER)
    assert await records._may_fetch_blob(FILE.cid, JOB, JUROR) == served
    assert not await records._may_fetch_blob(FILE.cid, JOB, BUYER)
