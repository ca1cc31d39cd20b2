"""One model of a registry as the node sees it: whether it is offered, whether it is loaded, and who uses it."""

from __future__ import annotations

from dataclasses import dataclass, field

import structlog
import trio

from ...protocol.errors import CyxError
from ...protocol.messages.presence import ModelOffer
from .record import RegisteredModel
from .session import Speed
from .sources import AvailableModel, ModelHandle

log = structlog.get_logger()


@dataclass(slots=True)
class BackgroundLoad:
    """A load that goes on when those who wait for it are cancelled."""

    done: trio.Event = field(default_factory=trio.Event)
    error: CyxError | None = None
    reloading: bool = False  # its server had unloaded the model


@dataclass(eq=False, slots=True)
class ServedModel:
    """One model of the registry."""

    registered: RegisteredModel
    speed: Speed
    found: AvailableModel | None = None
    reason: str = "has not been checked yet"  # why there is no offer; empty when there is one
    loaded: ModelHandle | None = None
    size: int = 0  # what it takes while it is loaded
    users: int = 0
    used_s: float = 0.0
    failed: tuple[str, float, str] | None = None  # stamp of what could not be loaded, when, and why
    failures: int = 0  # sessions in a row that this machine could not do
    gone: bool = False  # no longer in the registry; if it comes back, it is another one
    stale: bool = False  # to be unloaded once nobody uses it
    loading: trio.Lock = field(default_factory=trio.Lock)
    background_load: BackgroundLoad | None = None

    @property
    def warm(self) -> bool:
        """Loaded: by its server, if there is one that tells. Ollama lists a model before it has finished loading."""
        if (self.loaded is None and self.loading.locked()) or (
            self.background_load is not None and self.background_load.reloading
        ):
            return False
        told = self.found.warm if self.found is not None else None
        return self.loaded is not None if told is None else told

    def withdraw(self, reason: str) -> None:
        """Offer it no more, until the next look finds it well."""
        if self.reason != reason:
            log.warning("model_withdrawn", model=self.registered.record.manifest.name, cause=reason)
        self.reason = reason

    def offer(self) -> ModelOffer | None:
        """How the market sees it; None while it is not served."""
        if self.found is None or self.reason:
            return None
        record = self.registered.record
        manifest = record.manifest
        return ModelOffer(
            name=manifest.name,
            kind=manifest.kind,
            model=self.registered.id,
            backend=self.found.backend,
            quantisation=manifest.quantisation,
            context_length=manifest.context_length,
            price=record.price_at(self.speed.tokens_per_s_micro),
            tokens_per_s_micro=self.speed.tokens_per_s_micro,
            warm=self.warm,
            dimensions=self.found.dimensions,
            at_once=record.at_once,
        )
