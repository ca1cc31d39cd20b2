"""`cyxnode demo --infer`: the demo's network trains a tiny language model and serves it, so that it can be asked.

The training is an ordinary paid job, and its weights are registered for all nodes, as by `cyxnode models add`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from ...client.local.network import DemoNetwork
from ...protocol.errors import ExecutionFailed
from ...scheduler.buyer.terms import JobTerms
from ..submit.prompts import make_task, read_prompts
from .examples import example

if TYPE_CHECKING:
    from ...protocol.inference import InferTask
    from ...scheduler.buyer.request import JobRequest
    from ...scheduler.buyer.service import BuyerService

MODEL = "tiny-lm"
PROMPT = "A harbour at "
NUM_PREDICT = 50  # with PROMPT it fills the model's context of 64 tokens, less one


def demo_task(prompt: str | None) -> InferTask:
    """What is asked. Raises LocalError for a prompt that is none."""
    prompts = (PROMPT,) if prompt is None else read_prompts(prompt, None)
    return make_task(prompts, system="", temperature="0", top_k=40, num_predict=NUM_PREDICT, seed=0)


async def taught(
    network: DemoNetwork, service: BuyerService, training: JobRequest, task: InferTask, say: Callable[[str], None]
) -> JobRequest:
    """A paid job makes the weights; then all nodes of this home serve them, and can be asked `task`."""
    from ...client.asking import find_model, inference_request
    from ...executor.models.kinds.captured import draft_torch
    from ...executor.models.record import write_record
    from ...frontend.jobs.text_model import captured_text_model
    from ..models.text import own_folder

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
        own_folder(network.home, None), draft.record, program=draft.program, weights=draft.weights
    )
    say(f"model      {MODEL} {registered.short_id}, {len(result.result)} bytes, registered on all nodes")
    served = await find_model(service, MODEL, nodes=len(network.nodes))
    say(f"offered    by {len(served.nodes)} nodes")
    return inference_request(served, task, JobTerms())
