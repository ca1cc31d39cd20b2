"""Runs requests on llama.cpp's server, which renders the chat template, batches, caches and parses the output."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field
from typing import Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from .....protocol.chat_messages import chat_fields
from .....protocol.errors import ExecutionFailed, LocalError
from .....protocol.inference import Generated, InferenceCheck, InferTask, TokensGenerated
from .....protocol.token_ids import read_token_ids
from .....protocol.tool_text import ToolTextParser
from ...text.draw import Draw
from ...text.replay import check_by_replay
from ..sampler_hook import SamplerHook, server_sampling
from .images import check_images
from .messages import ModelRequest, StartServer
from .stream import CompletionStream
from .structured import SchemaCompiler, SchemaMask
from .template import alternating_turns, reasoning_tags, template_arguments
from .vocabulary import Vocabulary

_STREAM_FIELDS = {"stream": True, "return_progress": True, "timings_per_token": True}


@dataclass(frozen=True, slots=True)
class ActiveRequest:
    """A request in the model process, with the sequence that it has to itself."""

    request: ModelRequest
    sequence: int
    emit: Callable[[TokensGenerated], None]
    cancelled: threading.Event = field(default_factory=threading.Event)


class _DrawWithStopTokens(Draw):
    """A draw that picks the model's end token in place of an adapter's, which the server does not know."""

    def __init__(self, request: ModelRequest, vocabulary: Vocabulary, stop_tokens: tuple[int, ...]) -> None:
        super().__init__(request.task, request.index, vocabulary.spell)
        self._end_token = vocabulary.end_token
        self._stop_tokens = stop_tokens if vocabulary.end_token >= 0 else ()

    def pick(self, logits: NDArray[np.float32]) -> int:
        token = super().pick(logits)
        return self._end_token if token in self._stop_tokens and np.isfinite(logits[self._end_token]) else token


class _ForcedTokens:
    """Repeats the tokens that were already sent, and ends a response that nobody needs any more of.

    It runs in the server's thread, so a replay ends at the same token. It also stops a cancelled request whose text the
    parser holds back, and for which the server therefore sends no chunks.
    """

    def __init__(self, active: ActiveRequest, tokens: list[int], vocabulary: Vocabulary, *, reasons: bool) -> None:
        task = active.request.task_with_tools
        self._active = active
        self._tokens = tokens
        self._vocabulary = vocabulary
        self._tool_parser = ToolTextParser(task) if task and not reasons else None  # reasoning may quote a call
        self._parsed_tokens = 0

    def __call__(self, logits: NDArray[np.float32]) -> NDArray[np.float32]:
        """Forbid all tokens but the forced one, if there is one and the grammar allows it."""
        token = self._next_token()
        if token is None or token < 0 or not np.isfinite(logits[token]):
            return logits
        return np.where(np.arange(len(logits)) == token, logits, np.float32(-np.inf))

    def _next_token(self) -> int | None:
        if self._active.cancelled.is_set() or self._has_made_its_calls():
            return self._vocabulary.end_token
        claim = self._active.request.claim
        if claim is not None and claim.stop_reason == "stop_sequence" and len(self._tokens) >= len(claim.tokens):
            return self._vocabulary.end_token
        sent_tokens = self._active.request.sent_tokens
        return sent_tokens[len(self._tokens)] if len(self._tokens) < len(sent_tokens) else None

    def _has_made_its_calls(self) -> bool:
        if self._tool_parser is None:
            return False
        for token in self._tokens[self._parsed_tokens :]:
            self._tool_parser.feed(self._vocabulary.spell(token).decode(errors="replace"))
        self._parsed_tokens = len(self._tokens)
        return self._tool_parser.overrun


class TextEngine:
    """Generates and verifies responses. Requests on different sequences may run in different threads."""

    def __init__(
        self, server: Any, hook: SamplerHook | None, vocabulary: Vocabulary, template: str, command: StartServer
    ) -> None:
        self._server = server
        self._hook = hook
        self._vocabulary = vocabulary
        self._context = command.context
        self._options = command.options
        self._reasoning_tags = reasoning_tags(template)
        self._schema_compilers = dict[tuple[int, ...], SchemaCompiler]()  # by the stop tokens
        self._schema_lock = threading.Lock()  # Building one takes a second, which each request of a batch would spend.
        self._salts = dict[int, str]()  # by sequence: the salt of the request whose tokens it holds
        self._generation_prompts = dict[InferTask, str]()  # by the probe, which has the reasoning settings

    def generate(self, active: ActiveRequest) -> tuple[Generated, ...]:
        """Stream and return the response to the request's prompt."""
        draw = _DrawWithStopTokens(active.request, self._vocabulary, active.request.variant.stop_tokens)
        return (self._complete(active, draw),)

    def check(self, active: ActiveRequest, claim: Generated) -> InferenceCheck:
        """Return the verdict on a claimed response."""
        if self._hook is None:
            raise ExecutionFailed("this build of llama.cpp cannot verify responses")
        task = active.request.task
        return check_by_replay(task, claim, self._vocabulary.spell, lambda draw: self._complete(active, draw))

    def _complete(self, active: ActiveRequest, draw: Draw) -> Generated:
        task = active.request.task
        self._check_support(task)
        if task.form:
            draw.masks.append(self._schema_mask(active, draw))
        draw.masks.append(_ForcedTokens(active, draw.tokens, self._vocabulary, reasons=bool(self._reasoning_tags)))
        context = min(self._context, active.request.variant.context_limit or self._context)
        stream = CompletionStream(active.request, draw, self._vocabulary, context, active.emit)
        if task.tokenized:
            self._run(active, {"prompt": list(read_token_ids(task, draw.index, self._vocabulary.size))}, draw, stream)
        elif task.plain:
            self._run(active, {"prompt": task.prompts[draw.index]}, draw, stream)
        else:
            self._run_chat(active, draw, stream)
        return stream.finish()

    def _run_chat(self, active: ActiveRequest, draw: Draw, stream: CompletionStream) -> None:
        task = active.request.task
        try:
            self._run(active, _chat_body(task, draw.index), draw, stream)
        except LocalError as error:
            # Many templates insist on alternating roles, which clients do not keep to.
            dialogue = task.dialogue(draw.index)
            turns = alternating_turns(dialogue)
            if error.field != "task.turns" or tuple(turns) == dialogue:
                raise
            rearranged_task = msgspec.structs.replace(task, system="").with_dialogue(turns)
            self._run(active, _chat_body(rearranged_task, 0), draw, stream)

    def _check_support(self, task: InferTask) -> None:
        fix = "use another model"
        if task.dimensions:
            raise LocalError(
                "the model generates text and does not return embeddings", field="task.dimensions", fix=fix
            )
        if task.images and not self._options.projector:
            raise LocalError("has an image, and the model reads only text", field="task.turns", fix=fix)
        if task.images:
            check_images(self._vocabulary.library_path, task.images)
        if self._hook is None and (task.form or task.logprobs is not None):
            name = "task.form" if task.form else "task.logprobs"
            raise LocalError("is not supported by this node's build of llama.cpp", field=name, fix="remove it")

    def _run(self, active: ActiveRequest, prompt: dict[str, Any], draw: Draw, stream: CompletionStream) -> None:
        """Send one request to the server, and pass its chunks to `stream`."""
        task = active.request.task
        body = prompt | _STREAM_FIELDS | self._adapter_fields(active)
        # The server ignores `cache_salt`. A sequence has no owner until it is sure to have dropped its earlier tokens.
        owns_cache = bool(task.salt) and self._salts.get(active.sequence) == task.salt
        if not owns_cache:
            self._salts.pop(active.sequence, None)
        body |= {"id_slot": active.sequence, "cache_prompt": owns_cache, "max_tokens": task.num_predict}
        errors = list[BaseException]()

        def on_event(event: dict[str, Any]) -> bool:
            """Return whether to stop. An exception must not reach the server, which would ignore it."""
            try:
                if not errors:
                    stream.add(event)
            except BaseException as error:
                errors.append(error)
            return bool(errors) or stream.has_met_stop_sequence or draw.aborted or active.cancelled.is_set()

        handle = self._server.handle_completions if task.plain else self._server.handle_chat_completions
        if stream.context < self._context:
            body |= _limit_to_context(handle, body, active, stream)
        with self._hook.attach(draw) if self._hook else nullcontext(server_sampling(task, draw.index)) as sampling:
            try:
                handle(body | sampling, on_event)
            except (RuntimeError, ValueError, IndexError) as error:  # C++ exceptions of the template or the parser
                on_event({"error": {"message": str(error)}})
        if stream.has_started:
            self._salts[active.sequence] = task.salt
        if errors:
            raise errors[0]

    def _adapter_fields(self, active: ActiveRequest) -> dict[str, Any]:
        """Return the scale of every adapter. Given these, the server clears a sequence whose adapter changes."""
        scales = [float(path == active.request.variant.adapter) for path in self._options.adapters]
        return {"lora": [{"id": index, "scale": scale} for index, scale in enumerate(scales)]} if scales else {}

    def _schema_compiler(self, active: ActiveRequest) -> SchemaCompiler:
        stop_tokens = active.request.variant.stop_tokens
        with self._schema_lock:
            if stop_tokens not in self._schema_compilers:
                self._schema_compilers[stop_tokens] = SchemaCompiler(self._vocabulary, stop_tokens)
            return self._schema_compilers[stop_tokens]

    def _schema_mask(self, active: ActiveRequest, draw: Draw) -> SchemaMask:
        task = active.request.task
        tags = None if task.plain or task.begun else self._reasoning_tags
        generation_prompt = self._generation_prompt(active) if tags else ""
        return SchemaMask(self._schema_compiler(active).cursor(task, tags, generation_prompt), draw.tokens)

    def _generation_prompt(self, active: ActiveRequest) -> str:
        """Return the text that opens the assistant's turn. The server reveals it only after a completion."""
        probe = InferTask(prompts=("Hi",), thinking=active.request.task.thinking, effort=active.request.task.effort)
        if probe not in self._generation_prompts:
            settings = {"id_slot": active.sequence, "cache_prompt": False, "max_tokens": 1, "seed": 0, "verbose": True}
            settings |= self._adapter_fields(active)
            # An empty response is one that every parser accepts.
            bias = {"logit_bias": [[self._vocabulary.end_token, 1e6]]}
            try:
                reply = self._server.handle_chat_completions(_chat_body(probe, 0) | settings | bias)
                text = reply["__verbose"]["generation_settings"]["generation_prompt"]
            except (RuntimeError, ValueError, KeyError):
                message = "cannot be used with this model's chat template"
                raise LocalError(message, field="task.form", fix="use another model") from None
            self._generation_prompts[probe] = text
        return self._generation_prompts[probe]


def _limit_to_context(
    handle: Callable[..., object], body: dict[str, Any], active: ActiveRequest, stream: CompletionStream
) -> dict[str, Any]:
    """Return the fields that keep a request within a context shorter than the server's. Raises LocalError.

    The server tells a prompt's length only while it reads it. The request itself then finds the prompt in the cache.
    """
    prompt_tokens = 0

    def on_event(event: dict[str, Any]) -> bool:
        nonlocal prompt_tokens
        prompt_tokens = event.get("prompt_progress", {}).get("total", prompt_tokens)
        return prompt_tokens >= stream.context or active.cancelled.is_set()

    with suppress(RuntimeError, ValueError, IndexError):  # The request itself reports an error in its prompt.
        handle(body | {"max_tokens": 1, "seed": 0}, on_event)
    if prompt_tokens >= stream.context:
        raise stream.too_long(active.request.index, prompt_tokens)
    return {"max_tokens": min(body["max_tokens"], stream.context - prompt_tokens), "cache_prompt": prompt_tokens > 0}


def _chat_body(task: InferTask, index: int) -> dict[str, Any]:
    return chat_fields(task, index) | {"chat_template_kwargs": template_arguments(task)}
