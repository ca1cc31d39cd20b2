"""Small language models for tests: untrained ones with sharpened weights, and one that is trained here on a text."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import torch
from torch import Tensor, nn

from cyxnode.executor.data.tensors import write_tensors
from cyxnode.executor.data.tokens import END, VOCABULARY
from cyxnode.executor.steps.layout import array_of
from cyxnode.executor.training.work import TrainingWork
from cyxnode.extensions.serving.export.text_model import captured_text_model
from cyxnode.extensions.serving.text.decoder import LOGITS, check_text_program
from cyxnode.prepare.capture.use import capture_model
from cyxnode.prepare.request import prepare_request
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.inference import Generated, InferenceCheck, InferTask, TokensGenerated
from cyxnode.protocol.language_model import Inference, ModelFiles, ModelManifest
from cyxnode.protocol.order import encode_order
from cyxnode.protocol.ports.compute import Order, WorkDone

EXAMPLES = Path(__file__).parents[3] / "examples"
TEXT = EXAMPLES / "tiny_lm.txt"


class Talker(nn.Module):
    """A causal transformer over bytes."""

    def __init__(self, context: int, width: int, blocks: int, heads: int) -> None:
        super().__init__()
        self.tokens = nn.Embedding(VOCABULARY, width)
        self.places = nn.Parameter(0.02 * torch.randn(context, width))
        layers = [nn.TransformerEncoderLayer(width, heads, 4 * width, 0.0, batch_first=True) for _ in range(blocks)]
        self.blocks = nn.ModuleList(layers)
        self.head = nn.Linear(width, VOCABULARY)

    def forward(self, tokens: Tensor) -> Tensor:
        x = self.tokens(tokens) + self.places
        later = torch.full((tokens.shape[1],) * 2, float("-inf")).triu(1)
        for block in self.blocks:
            x = block(x, src_mask=later)
        return self.head(x)  # type: ignore[no-any-return]


def files(program: bytes, weights: bytes, **changes: Any) -> ModelFiles:
    """Return model files with a matching manifest."""
    fields: dict[str, Any] = {
        "name": "test",
        "kind": "torch",
        "digest": sha256(weights).digest(),
        "program_cid": cid_of(program),
        "weights_cid": cid_of(weights),
        "tokenizer": "bytes",
        "quantisation": "float32",
        "context_length": check_text_program(program)[1],
    }
    return ModelFiles(ModelManifest(**(fields | changes)), program, weights)


@cache
def random_model(*, seed: int = 1, context: int = 32, width: int = 32, blocks: int = 2) -> ModelFiles:
    """Return an untrained model whose output layer is scaled to give about the entropy of natural language."""
    torch.manual_seed(seed)
    model = Talker(context, width, blocks, heads=4)
    with torch.no_grad():
        model.head.weight *= 4
    captured = capture_model(model, torch.zeros(1, context, dtype=torch.int64), LOGITS)
    weights = write_tensors({name: array_of(tensor) for name, tensor in captured.tensors.items()})
    return files(captured.document, weights)


@cache
def trained_model() -> ModelFiles:
    """A model that knows examples/tiny_lm.txt by heart, trained by the executor itself."""
    job = EXAMPLES / "tiny_lm.py"
    threads = torch.get_num_threads()
    job_request = prepare_request(job)
    # as in a worker; several threads are many times slower on a model so small
    torch.set_num_threads(1)
    try:
        work = TrainingWork(Order(encode_order(job_request.order), job_request.blobs), torch.device("cpu")).work()
        while True:
            try:
                next(work)
            except StopIteration as stop:
                done: WorkDone = stop.value
                break
    finally:
        torch.set_num_threads(threads)
    with TemporaryDirectory() as folder:
        weights = Path(folder, "weights.safetensors")
        weights.write_bytes(done.result)
        return files(*captured_text_model(job, weights), name="tiny")


def ask(*prompts: str, **options: Any) -> InferTask:
    """A task with small defaults."""
    return InferTask(prompts=prompts or ("Hello",), **({"num_predict": 16} | options))


class Heard:
    """Collects the streamed chunks of responses."""

    def __init__(self) -> None:
        self.events: list[TokensGenerated] = []

    async def __call__(self, event: TokensGenerated) -> None:
        self.events.append(event)


async def answers(backend: Inference, model: ModelFiles, task: InferTask) -> tuple[Generated, ...]:
    async with backend.inference_session(model, task) as session:
        return await session.generate(Heard())


async def check_generation(backend: Inference, model: ModelFiles, task: InferTask, claim: Generated) -> InferenceCheck:
    async with backend.inference_session(model, task) as session:
        return await session.check(claim)


def decode_tokens(tokens: Iterable[int]) -> str:
    """Decode byte tokens to text, skipping end tokens."""
    return bytes(token for token in tokens if token != END).decode(errors="replace")
