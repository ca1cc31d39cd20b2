"""Runs requests on llama.cpp's server, which renders the chat template, batches, caches and parses the output."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass, field
from typing import Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from .....protocol.chat_messages import chat_fields
from .....protocol.errors import ExecutionFailed, LocalError
from .....protocol.inference import Generated, InferenceCheck, InferTask, TokensGenerated
from ....text.draw import Draw
from ....text.replay import check_by_replay
from ..sampler_hook import SamplerHook, server_sampling
from .messages import ModelRequest, StartServer
from .stream import CompletionStream
from .structured import response_grammar
from .template import alternating_turns, reasoning_tags, template_arguments
from .vocabulary import Vocabulary

_STREAM_FIELDS = {"stream": True, "return_progress": True, "timings_per_token": True}
_PROBE_TEXT = "x"


@dataclass(frozen=True, slots=True)
class ActiveRequest:
    """A request in the model process, with the sequence that it has to itself."""

    request: ModelRequest
    sequence: int
    emit: Callable[[TokensGenerated], None]
    cancelled: threading.Event = field(default_factory=threading.Event)


class _ServedDraw(Draw):
    """A draw that repeats the tokens already sent, and picks the end token at a stop token or after a cancellation."""

    def __init__(self, active: ActiveRequest, vocabulary: Vocabulary, stop_tokens: tuple[int, ...]) -> None:
        super().__init__(active.request.task, active.request.index, vocabulary.spell)
        self._active = active
        self._end_token = vocabulary.end_token
        self._stop_tokens = stop_tokens

    def _select(self, logits: NDArray[np.float32]) -> int:
        sent_tokens = self._active.request.sent_tokens
        position = len(self.tokens)
        if position < len(sent_tokens) and np.isfinite(logits[sent_tokens[position]]):
            return sent_tokens[position]
        token = super()._select(logits)
        # While its parser holds text back, the server sends no chunk at which the stream could be stopped.
        should_end = token in self._stop_tokens or self._active.cancelled.is_set()
        return (
            self._end_token if should_end and self._end_token >= 0 and np.isfinite(logits[self._end_token]) else token
        )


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
        self._salts = dict[int, str]()  # by sequence: the salt of the request whose tokens it holds
        self._generation_prompts = dict[tuple[object, ...], str]()

    def generate(self, active: ActiveRequest) -> tuple[Generated, ...]:
        """Stream and return the response to the request's prompt."""
        return (self._complete(active, _ServedDraw(active, self._vocabulary, self._options.stop_tokens)),)

    def check(self, active: ActiveRequest, claim: Generated) -> InferenceCheck:
        """Return the verdict on a claimed response."""
        if self._hook is None:
            raise ExecutionFailed("this build of llama.cpp cannot verify responses")
        task = active.request.task
        return check_by_replay(task, claim, self._vocabulary.spell, lambda draw: self._complete(active, draw))

    def _complete(self, active: ActiveRequest, draw: Draw) -> Generated:
        task = active.request.task
        self._check_support(task)
        stream = CompletionStream(active.request, draw, self._vocabulary, self._context, active.emit)
        if task.plain:
            self._run(active, {"prompt": task.prompts[draw.index]}, draw, stream)
            return stream.finish()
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
        return stream.finish()

    def _check_support(self, task: InferTask) -> None:
        fix = "use another model"
        if task.dimensions:
            raise LocalError(
                "the model generates text and does not return embeddings", field="task.dimensions", fix=fix
            )
        if task.images and not self._options.projector:
            raise LocalError("has an image, and the model reads only text", field="task.turns", fix=fix)
        if task.logprobs is not None and self._hook is None:
            raise LocalError("is not supported by this build of llama.cpp", field="task.logprobs", fix="remove it")

    def _run(self, active: ActiveRequest, prompt: dict[str, Any], draw: Draw, stream: CompletionStream) -> None:
        """Send one request to the server, and pass its chunks to `stream`."""
        task = active.request.task
        body = prompt | _STREAM_FIELDS | self._grammar_fields(active)
        # The server ignores `cache_salt`. A sequence has no owner until it is sure to have dropped its earlier tokens.
        owns_cache = bool(task.salt) and self._salts.get(active.sequence) == task.salt
        if not owns_cache:
            self._salts.pop(active.sequence, None)
        body |= {"id_slot": active.sequence, "cache_prompt": owns_cache, "max_tokens": task.num_predict}
        errors = list[Exception]()

        def on_event(event: dict[str, Any]) -> bool:
            """Return whether to stop. An exception must not reach the server, which would ignore it."""
            try:
                if not errors:
                    stream.add(event)
            except Exception as error:
                errors.append(error)
            return bool(errors) or draw.aborted or active.cancelled.is_set()

        handle = self._server.handle_completions if task.plain else self._server.handle_chat_completions
        with self._hook.attach(draw) if self._hook else nullcontext(server_sampling(task, draw.index)) as sampling:
            try:
                handle(body | sampling, on_event)
            except (RuntimeError, ValueError, IndexError) as error:  # C++ exceptions of the template or the parser
                on_event({"error": {"message": str(error)}})
        if stream.has_started:
            self._salts[active.sequence] = task.salt
        if errors:
            raise errors[0]

    def _grammar_fields(self, active: ActiveRequest) -> dict[str, str]:
        task = active.request.task
        if not task.form:
            return {}
        tags = None if task.plain else self._reasoning_tags
        generation_prompt = self._generation_prompt(active) if tags or task.begun else ""
        return response_grammar(task, self._vocabulary, tags, generation_prompt)

    def _generation_prompt(self, active: ActiveRequest) -> str:
        """Return the text that opens the assistant's turn. The server reveals it only after a completion."""
        task = active.request.task
        probe = InferTask(prompts=(_PROBE_TEXT,), begun=_PROBE_TEXT if task.begun else "", thinking=task.thinking)
        key = (probe.thinking, probe.begun)
        if key not in self._generation_prompts:
            settings = {"id_slot": active.sequence, "cache_prompt": False, "max_tokens": 1, "seed": 0, "verbose": True}
            # An empty response is one that every parser accepts.
            settings |= {"logit_bias": [[self._vocabulary.end_token, 1e6]]}
            try:
                reply = self._server.handle_chat_completions(_chat_body(probe, 0) | settings)
                text = reply["__verbose"]["generation_settings"]["generation_prompt"]
            except (RuntimeError, ValueError, KeyError):
                message = "cannot be used with this model's chat template"
                raise LocalError(message, field="task.form", fix="use another model") from None
            self._generation_prompts[key] = text.removesuffix(probe.begun)
        return self._generation_prompts[key]


def _chat_body(task: InferTask, index: int) -> dict[str, Any]:
    return chat_fields(task, index) | {"chat_template_kwargs": template_arguments(task)}
