"""`cyxnode demo --infer`: trains a tiny language model on the demo's network, and then serves it there.

The training is an ordinary paid job. Its weights are registered for all nodes, as `cyxnode models add` would do.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from ....cli.demo.examples import example
from ....cli.demo.extension import MODEL, InferenceDemo
from ....client.local.network import DemoNetwork
from ....protocol.errors import ExecutionFailed
from ....scheduler.buyer.terms import JobTerms
from .prompts import make_task, read_prompts

if TYPE_CHECKING:
    from ....protocol.inference import InferTask
    from ....scheduler.buyer.request import JobRequest
    from ....scheduler.buyer.service import BuyerService

PROMPT = "A harbour at "
NUM_PREDICT = 50  # Together with PROMPT, this fills 63 of the 64 tokens of the model's context.


class TinyModelDemo(InferenceDemo):
    def task(self, prompt: str | None) -> InferTask:
        prompts = (PROMPT,) if prompt is None else read_prompts((prompt,), None)
        return make_task(prompts, system="", temperature="0", top_k=40, num_predict=NUM_PREDICT, seed=0)

    async def prepare(
        self,
        network: DemoNetwork,
        service: BuyerService,
        training: JobRequest,
        task: InferTask,
        report: Callable[[str], None],
    ) -> JobRequest:
        from ..buyer.asking import FIND_REGISTERED_TIMEOUT_S, find_model, inference_request
        from ..export.text_model import captured_text_model
        from ..models.kinds.captured import draft_torch
        from ..models.record import write_record
        from ..provider.model_text import registry_folder

        result = await service.submit(training)
        if result.result is None:
            raise ExecutionFailed(
                f"there is no model to query: its training job ended as {result.phase.value}, {result.reason}"
            )
        weights = network.home / f"{MODEL}.safetensors"
        weights.write_bytes(result.result)
        blobs = captured_text_model(example("tiny_lm.py"), weights)
        draft = draft_torch(MODEL, *blobs)
        registered = write_record(
            registry_folder(network.home, None), draft.record, program=draft.program, weights=draft.weights
        )
        report(f"model      {MODEL} {registered.short_id}, {len(result.result)} bytes, registered on all nodes")
        providers = await find_model(service, MODEL, nodes=len(network.nodes), within_s=FIND_REGISTERED_TIMEOUT_S)
        report(f"offered    by {len(providers.nodes)} nodes")
        return inference_request(providers, task, JobTerms())
