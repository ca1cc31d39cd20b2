"""The inference request that all API dialects are translated into."""

from dataclasses import dataclass

from ...protocol.inference import InferTask


@dataclass(frozen=True, slots=True)
class InferenceRequest:
    """A task for a model, named as the client named it."""

    model: str
    task: InferTask
