"""Fits a request to the context and the capabilities of its model, before anything is bought."""

from __future__ import annotations

from dataclasses import replace

import msgspec

from ...extensions.serving.router.output_limit import within_units
from ...extensions.serving.router.providers import ModelProviders, conversation_request
from ...protocol.errors import LocalError, PromptError
from ...protocol.inference import InferTask, max_billable_tokens, max_prompt_tokens
from ...protocol.limits.compute import GENERATED_TOKEN_UNITS, PROMPT_TOKEN_UNITS
from ...protocol.units import MicroCyx
from ..limits import (
    BUDGETED_TOKENS_MIN,
    PROMPT_BYTES_PER_TOKEN_MAX,
    PROMPT_UNCHECKED_BYTES,
)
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


def fit_task(task: InferTask, providers: ModelProviders, budget: MicroCyx, *, has_own_limit: bool) -> InferTask:
    """Return the task with an output limit that fits the budget of a contract.

    Raises LocalError for a prompt far beyond the context, which would need a large contract only to be refused.
    """
    size = prompt_bytes(task)
    if not task.cut and size > max(PROMPT_UNCHECKED_BYTES, PROMPT_BYTES_PER_TOKEN_MAX * providers.context):
        message = f"has {size} bytes, and the context of the model is {providers.context} tokens"
        raise PromptError(
            message, field="prompt", fix="shorten it, or choose a model with a longer context", is_too_long=True
        )
    units = conversation_request(providers, budget, task).size.weighed_tokens
    if has_own_limit:
        limit = max(BUDGETED_TOKENS_MIN, within_units(task, units).num_predict)
    else:  # If a response could use up the contract, every request would need a new one.
        limit = max(1, -(-(units - max_prompt_tokens(task) * PROMPT_TOKEN_UNITS) // (2 * GENERATED_TOKEN_UNITS)))
    task = msgspec.structs.replace(task, num_predict=min(task.num_predict, limit))
    if units < max_billable_tokens(task):
        fix = "request fewer tokens, or start the gateway with a higher --budget"
        raise LocalError("could cost more than the budget of one contract", field="max_tokens", fix=fix)
    return task
