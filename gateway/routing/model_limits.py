"""Fits a request to the context and the capabilities of its model, before anything is bought."""

from __future__ import annotations

from dataclasses import replace

import msgspec

from ...client.asking import ModelProviders, conversation_request
from ...protocol.errors import LocalError, PromptError
from ...protocol.inference import InferTask, max_billable_tokens
from ...protocol.limits.compute import GENERATED_TOKEN_UNITS
from ...protocol.units import MicroCyx
from ..limits import (
    BUDGETED_TOKENS_MIN,
    DEFAULT_MAX_TOKENS,
    DEFAULT_REASONING_MAX_TOKENS,
    PROMPT_BYTES_PER_TOKEN_MAX,
    PROMPT_UNCHECKED_BYTES,
)
from .response_stream import InferenceRequest
from .token_estimator import prompt_bytes


def capabilities(providers: ModelProviders) -> list[str]:
    """Return what a model can do on at least one node, in Ollama's terms. Every chat model can be given tools."""
    if providers.dimensions:
        return ["embedding"]
    names = ["completion", "tools"]
    if any(offer.thinking for offer in providers.nodes.values()):
        names.append("thinking")
    if any(offer.image_tokens for offer in providers.nodes.values()):
        names.append("vision")
    return names


def capable_providers(providers: ModelProviders, task: InferTask) -> ModelProviders:
    """Return the providers that can read the task's images. Raises LocalError if there are none."""
    nodes = {node: offer for node, offer in providers.nodes.items() if offer.image_tokens}
    if not task.images or len(nodes) == len(providers.nodes):
        return providers
    if not nodes:
        fix = "leave the images out, or choose a model for which /v1/models lists image_input"
        raise LocalError(f"{providers.name} cannot read images", field="model", fix=fix)
    return replace(providers, nodes=nodes, sellers=replace(providers.sellers, only=frozenset(nodes)))


def fit_task(request: InferenceRequest, providers: ModelProviders, budget: MicroCyx) -> InferTask:
    """Return the request's task with an output limit that fits the model's context and the budget of a contract.

    Raises LocalError for a prompt far beyond the context, which would need a large contract only to be refused.
    """
    task = request.task
    size = prompt_bytes(task)
    if not task.cut and size > max(PROMPT_UNCHECKED_BYTES, PROMPT_BYTES_PER_TOKEN_MAX * providers.context):
        message = f"has {size} bytes, and the context of the model is {providers.context} tokens"
        raise PromptError(
            message, field="prompt", fix="shorten it, or choose a model with a longer context", is_too_long=True
        )
    limit = task.num_predict
    if (
        request.default_limit
        and task.thinking is not False
        and (task.thinking or "thinking" in capabilities(providers))
    ):
        limit = DEFAULT_REASONING_MAX_TOKENS
    task = msgspec.structs.replace(task, num_predict=min(limit, providers.context))
    spare_units = conversation_request(providers, budget, task).size.weighed_tokens - max_billable_tokens(task)
    affordable_tokens = task.num_predict + spare_units // GENERATED_TOKEN_UNITS
    lowest_limit = DEFAULT_MAX_TOKENS if request.default_limit else BUDGETED_TOKENS_MIN
    return msgspec.structs.replace(task, num_predict=min(task.num_predict, max(lowest_limit, affordable_tokens)))
