"""Which pool a job is sold in, and which pools a node joins."""

from cyxnode.protocol.contract.pools import PROGRAM_POOLS, is_large, pool_for, pools_for, precision_of
from cyxnode.protocol.contract.statements import FLOAT32
from cyxnode.protocol.pool_ids import model_pool, pool_id

BF16, FLOAT32_LARGE, BF16_LARGE = map(pool_id, ("bf16", "float32-large", "bf16-large"))


def test_float32_keeps_its_id_and_each_pool_tells_its_precision():
    assert {pool: precision_of(pool) for pool in PROGRAM_POOLS} == {
        FLOAT32: "float32",
        FLOAT32_LARGE: "float32",
        BF16: "bf16",
        BF16_LARGE: "bf16",
    }
    assert precision_of(model_pool(bytes(32))) is None and not is_large(model_pool(bytes(32)))


def test_a_job_is_large_when_a_step_takes_a_cpu_core_more_than_a_minute():
    assert pool_for("float32", 3_000_000, 10).id == FLOAT32
    assert pool_for("float32", 3_000_001, 10).id == FLOAT32_LARGE
    assert pool_for("bf16", 10**9, 10**6).id == BF16, "many small steps are no large job"
    assert pool_for("bf16", 10**9, 10).id == BF16_LARGE


def test_a_node_joins_the_pools_that_its_throughput_qualifies_for():
    assert pools_for({"float32": 5_000}) == (FLOAT32,)
    assert pools_for({"float32": 5_000, "bf16": 1_000}) == (FLOAT32, BF16)
    assert pools_for({"float32": 249_999, "bf16": 250_000}) == (FLOAT32, BF16_LARGE, BF16)
    assert pools_for({"float32": 250_000}) == (FLOAT32, FLOAT32_LARGE)
