"""The run-time state of a registered model: whether it is offered, loaded and in use."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractAsyncContextManager, contextmanager
from dataclasses import dataclass, field, replace

import structlog
import trio
from msgspec import UNSET

from ....protocol.errors import CyxError
from ....protocol.inference import InferTask
from ....protocol.messages.presence import ModelOffer
from ....protocol.ports.compute import InferenceSession
from ..backends.llama import LlamaModel
from ..backends.llama_cpp.options import BASE_VARIANT, Variant
from .record import RegisteredModel
from .session import Speed
from .sources import AvailableModel, ModelHandle, ModelSize, ModelSource

log = structlog.get_logger()


@dataclass(slots=True)
class BackgroundLoad:
    """A model load that continues even if the tasks waiting for it are cancelled."""

    done: trio.Event = field(default_factory=trio.Event)
    error: CyxError | None = None
    reloading: bool = False  # its server had unloaded the model


@dataclass(eq=False, slots=True)
class ServedModel:
    """The run-time state of one model in the registry."""

    registered: RegisteredModel
    speed: Speed
    availability: AvailableModel | None = None
    reason: str = "has not been checked yet"  # why there is no offer; empty when there is one
    loaded: ModelHandle | None = None
    size: int = 0  # bytes of memory while it is loaded
    users: int = 0
    used_s: float = 0.0
    load_failure: tuple[str, float, str] | None = None  # the files' stamp, the time and the error message
    failures: int = 0  # consecutive sessions that failed on this machine
    removed: bool = False  # if the model is registered again, it gets a new ServedModel
    stale: bool = False  # to be unloaded once nobody uses it
    verifiable: bool = True  # false if the sampler failed its test at the latest load
    loading: trio.Lock = field(default_factory=trio.Lock)
    background_load: BackgroundLoad | None = None
    source: ModelSource | None = None  # set only for a model that a buyer has requested (`sharing.py`)
    shared: ServedModel | None = None  # the entry that is loaded in place of such a model
    variant: Variant = BASE_VARIANT
    model_size: ModelSize | None = None  # see `chat_context.py`
    is_requested: bool = False  # A private model has no offer until its home asks for it (`hosting/private.py`).
    cpu_notice: str = ""  # why the latest load left layers on the CPU, although the node has a GPU

    @property
    def process(self) -> ServedModel:
        """The entry that holds this model's memory."""
        return self.shared or self

    @property
    def is_private(self) -> bool:
        return self.registered.record.is_private

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """Count a user of the model within this block."""
        self.users += 1
        try:
            yield
        finally:
            self.users -= 1
            self.used_s = trio.current_time()

    def open_session(
        self, loaded: ModelHandle, task: InferTask, *, is_job: bool
    ) -> AbstractAsyncContextManager[InferenceSession]:
        """Open a session of this model in its loaded process."""
        if not isinstance(loaded, LlamaModel):
            return loaded.session(task)
        context_limit = self.registered.record.manifest.context_length if is_job else None
        return loaded.session(task, replace(self.variant, context_limit=context_limit))

    @property
    def warm(self) -> bool:
        """Whether the model is ready to respond, according to its server if that reports it.

        A load in progress never counts, because Ollama lists a model before it has finished loading.
        """
        if (self.loaded is None and self.loading.locked()) or (
            self.background_load is not None and self.background_load.reloading
        ):
            return False
        server_warm = self.availability.warm if self.availability is not None else None
        return self.loaded is not None if server_warm is None else server_warm

    def is_crowded(self, task: InferTask) -> bool:
        """Return whether more responses run at once, those to `task` included, than the model's price assumes."""
        is_batched = self.availability is not None and self.availability.at_once > 1 and not task.dimensions
        return self.process.users > self.registered.record.at_once or (is_batched and len(task.prompts) > 1)

    def withdraw(self, reason: str) -> None:
        """Stop offering the model until a refresh finds it healthy."""
        if self.reason != reason:
            log.warning("model_withdrawn", model=self.registered.record.manifest.name, cause=reason)
        self.reason = reason

    def offer(self) -> ModelOffer | None:
        """Return the model's offer for the market, or None while it is not served."""
        if self.availability is None or self.reason:
            return None
        record = self.registered.record
        manifest = record.manifest
        return ModelOffer(
            name=manifest.name,
            kind=manifest.kind,
            model=self.registered.id,
            backend=self.availability.backend,
            quantisation=manifest.quantisation,
            context_length=self.availability.chat_context or manifest.context_length,
            price=record.price_at(self.speed.tokens_per_s_micro),
            tokens_per_s_micro=self.speed.tokens_per_s_micro,
            warm=self.process.warm,
            engine=self.availability.engine if self.verifiable and not self.is_private else "",
            dimensions=self.availability.dimensions,
            image_tokens=self.availability.image_tokens or UNSET,
            thinking=self.availability.thinking or UNSET,
            at_once=max(record.at_once, self.availability.at_once),
        )
