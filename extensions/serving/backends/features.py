"""What a model of an external server can do besides plain chat.

The node describes the tools in the system prompt instead of the server's own field if the template or the server does
not support them, as vLLM without `--enable-auto-tool-choice`. It also does so for a request with a JSON schema, and on
Ollama for one that requires a call or has a prefill.

If a server cannot parse its model's call, the response ends there and is reported as truncated. `reasoning_tokens` is
an estimate.
"""

from __future__ import annotations

from dataclasses import dataclass

from ....protocol.errors import LocalError
from ....protocol.inference import InferTask
from ....protocol.token_ids import TEXT_FIX

_IMAGE_TOKENS_ASSUMED = 1_024  # servers do not report it, and for many models it depends on the image's size


@dataclass(frozen=True, slots=True)
class ModelFeatures:
    """The defaults are for a server that does not tell. It gets tools and images, and may refuse them."""

    tools: bool = True
    images: bool = True
    thinking: bool = False

    @property
    def image_tokens(self) -> int:
        """The input tokens that an image is expected to take, or 0 if the model cannot read images."""
        return _IMAGE_TOKENS_ASSUMED if self.images else 0

    def check(self, task: InferTask) -> None:
        """Raise LocalError if the task has images that the model cannot read. Its server might ignore them."""
        if task.images and not self.images:
            fix = "remove them, or use a vision model"
            raise LocalError("has images, which this model cannot read", field="task.turns", fix=fix)


def require_text(task: InferTask) -> None:
    """Raise LocalError for token ids. A server's vocabulary is unknown, and an id beyond it might crash the server."""
    if task.tokenized:
        raise LocalError("has token ids, which no model server is sent", field="task.prompts[0]", fix=TEXT_FIX)
