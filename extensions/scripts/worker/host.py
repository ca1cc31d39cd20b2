"""What a node needs in order to run scripts."""

from __future__ import annotations

from dataclasses import dataclass

from ....protocol.units import JobKind
from ....scheduler.worker.extension import KindContext
from ..ports import ScriptConsent, ScriptSandbox
from .service import ScriptService


@dataclass(frozen=True, slots=True)
class ScriptHost:
    """The owner's consent and the sandbox. A node has them even if it allows nobody, so that it can say so."""

    consent: ScriptConsent
    sandbox: ScriptSandbox
    kind: JobKind = "script"

    def start_service(self, context: KindContext) -> ScriptService:
        service = ScriptService(self.consent, self.sandbox, context)
        service.start()
        return service
