"""The port Models over small torch models that compute here, and claims about answers as a chain would hold them."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from hashlib import sha256

from cyxnode.executor.inprocess.inference import InProcessInference
from cyxnode.executor.text.model import ModelFiles, model_id
from cyxnode.protocol.contract.accounts import Contract, State, Terms
from cyxnode.protocol.contract.statements import model_pool
from cyxnode.protocol.errors import ExecutionFailed, RemoteError
from cyxnode.protocol.evidence.replies import charged
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.messages.deal import ClaimFile
from cyxnode.protocol.messages.presence import ModelOffer
from cyxnode.protocol.order import AnswerOrder, decode_order, encode_order, order_hash
from cyxnode.protocol.ports.compute import InferenceSession, Order, WorkDone
from cyxnode.protocol.units import JobId, MicroCyx, NodeId

CID = "bafkreie" + "a" * 51


class TorchModels:
    """Serves one model; a cheat computes with `really` under its name."""

    def __init__(self, model: ModelFiles, really: ModelFiles | None = None) -> None:
        self._model, self._really = model, really or model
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
        """It is here."""

    @asynccontextmanager
    async def session(self, model: bytes, task: InferTask) -> AsyncIterator[InferenceSession]:
        if all(offer.model != model for offer in self.offers()):
            raise ExecutionFailed("the model is not served here")
        async with self._backend.inference_session(self._really, task) as session:
            yield session


def answer_order(model: bytes, task: InferTask) -> Order:
    return Order(encode_order(AnswerOrder(model=model, task=task, secret=bytes(32))), {})


def claim_of(order: Order, done: WorkDone) -> ClaimFile:
    tokens = done.units
    with suppress(RemoteError):
        tokens = charged(decode_order(order.encoded), done.units, done.result)
    return ClaimFile(
        spec_hash=order_hash(order.encoded), units=done.units, charged=tokens, root=done.root, losses=b"", result=CID,
        result_bytes=len(done.result), ended=done.ended,
    )  # fmt: skip


def claimed(order: Order, claim: ClaimFile, *, state: State = State.CLAIMED, step: int = 0) -> Contract:
    """The contract when its first jury has been drawn."""
    units = claim.charged
    terms = Terms(1, model_pool(bytes(32)), claim.spec_hash, MicroCyx(1_000), MicroCyx(5), units, 1, 100, 1)
    return Contract(
        job=JobId(bytes(32)), requester=NodeId(b"r" * 32), worker=NodeId(b"w" * 32), terms=terms, state=state, since=5,
        units=units, fault=False, digest=bytes(32), draw=1, noted_slot=5, roll_length=9,
        seed=sha256(order.encoded).digest(), step=step, bond=MicroCyx(0), jury=(), right=(), decided=(),
    )  # fmt: skip
