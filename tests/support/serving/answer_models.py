"""Implements the `Models` port with small torch models in this process."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from cyxnode.protocol.errors import ExecutionFailed
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.language_model import ModelFiles, model_id
from cyxnode.protocol.messages.presence import ModelOffer
from cyxnode.protocol.order import AnswerOrder, encode_order
from cyxnode.protocol.ports.compute import InferenceSession, Order
from support.serving.inprocess_inference import InProcessInference


class TorchModels:
    """Serves one model. To simulate cheating, it computes with the model `really` instead."""

    def __init__(self, model: ModelFiles, really: ModelFiles | None = None) -> None:
        self._model = model
        self._really = really or model
        self._backend = InProcessInference()

    def offers(self) -> tuple[ModelOffer, ...]:
        manifest = self._model.manifest
        return (
            ModelOffer(
                name=manifest.name, kind=manifest.kind, model=model_id(manifest), backend=self._backend.execution_class,
                quantisation=manifest.quantisation, context_length=manifest.context_length, price=4,
                tokens_per_s_micro=0, warm=True,
            ),
        )  # fmt: skip

    def prepare(self, model: bytes) -> None:
        """Do nothing, because the model is always loaded."""

    @asynccontextmanager
    async def session(self, model: bytes, task: InferTask) -> AsyncIterator[InferenceSession]:
        if all(offer.model != model for offer in self.offers()):
            raise ExecutionFailed("the model is not served here")
        async with self._backend.inference_session(self._really, task) as session:
            yield session


def answer_order(model: bytes, task: InferTask) -> Order:
    return Order(encode_order(AnswerOrder(model=model, task=task, secret=bytes(32))), {})
