"""What a node needs in order to run scripts."""

from __future__ import annotations

from dataclasses import dataclass

from ....protocol.ports.scripts import ScriptConsent, ScriptSandbox


@dataclass(frozen=True, slots=True)
class ScriptHost:
    """The owner's consent and the sandbox. A node has them even if it allows nobody, so that it can say so."""

    consent: ScriptConsent
    sandbox: ScriptSandbox
