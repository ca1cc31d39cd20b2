"""Training jobs of realistic sizes, for simulated machines.

Operations per step follow from each model's size and batch, weighted as `executor/steps/order.py` weights them. A state
is the trained weights and AdamW's two moments in float32; frozen weights come from a hub in bf16.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from hashlib import sha256

from msgspec.structs import replace

from ..executor.inprocess.costs import Workload
from ..executor.inprocess.simulated import simulated_order
from ..protocol.envelope.cid import cid_of
from ..protocol.hub import HubFile, HubTensor
from ..protocol.limits.shared import MICRO
from ..protocol.order import mixed_precision_of
from ..scheduler.buyer.request import JobRequest, OrderSize

CPU_WORKLOADS: Mapping[str, Workload] = {
    # 8 images a step
    "resnet18": Workload(5_000, state_mb=134, memory_mb=1_500, data_mb=600, examples_mb=17),
    # 8 x 64 tokens, all 67 million weights
    "distilbert": Workload(15_000, state_mb=804, memory_mb=4_000, data_mb=35, examples_mb=17),
    # 4 x 64 tokens, adapters of 2.4 million weights
    "smollm2-lora": Workload(20_000, 29, 2_000, "bf16", data_mb=10, examples_mb=10, hub_mb=269),
}
GPU_WORKLOADS: Mapping[str, Workload] = {
    # 64 images a step
    "resnet50": Workload(100_000, 307, 8_000, "bf16", data_mb=10_000, examples_mb=150),
    # 16 x 1,024 tokens, all 124 million weights
    "gpt2": Workload(880_000, 1_493, 30_000, "bf16", data_mb=1_400, examples_mb=34),
    # 2,048 tokens, adapters of rank 16 on all linear layers
    "lora-1b": Workload(950_000, 135, 12_000, "bf16", data_mb=300, examples_mb=3, hub_mb=2_472),
    "lora-8b": Workload(6_200_000, 503, 38_000, "bf16", data_mb=70, examples_mb=3, hub_mb=16_061),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkloadRequest(JobRequest):
    """A request that declares a dataset without containing it.

    Nodes account for the dataset's size in their disk and time estimates, but its transfer is instant.
    """

    dataset_bytes: int

    @property
    def data_bytes(self) -> int:
        return sum(map(len, self.blobs.values())) + self.hub_bytes + self.dataset_bytes


def workload_request(
    workload: Workload, steps: int, *, data: bytes = b"data", batches: int = 1, secret: bytes = bytes(32)
) -> JobRequest:
    """Return a job request for `steps` training steps of a workload."""
    order, blobs = simulated_order(steps, data=data, batches=batches, secret=secret)
    program = workload.blob()
    order = replace(order, program=cid_of(program), mixed_precision=mixed_precision_of(workload.precision))
    if workload.hub_mb:
        weights = HubFile(
            repository="simulated/model",
            revision="0" * 40,
            path="model.safetensors",
            size=workload.hub_mb * MICRO,
            sha256=sha256(b"weights of " + program).digest(),
            tensors=(HubTensor(0, "bfloat16", 0),),
        )
        order = replace(order, hub=(weights,))
    size = OrderSize(
        work_mflop=steps * workload.step_mflop,
        state_bytes=workload.state_mb * MICRO,
        judged_bytes=(workload.examples_mb + workload.hub_mb) * MICRO,
        memory_mb=workload.memory_mb,
    )
    return WorkloadRequest(order, size, blobs={**blobs, order.program: program}, dataset_bytes=workload.data_mb * MICRO)
