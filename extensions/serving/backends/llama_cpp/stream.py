"""Turns the server's stream of OpenAI-style chunks into the chunks and the result of one response."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

from .....protocol.causes import shortened
from .....protocol.errors import CyxError, ExecutionFailed, LocalError, PromptError
from .....protocol.inference import CallDelta, Generated, StopReason, TokensGenerated, merge_calls
from .....protocol.limits.compute import CALLS_MAX, TOOL_NAME_MAX_CHARS
from .....protocol.stop_sequences import StopFilter
from .....protocol.tool_text import ToolTextParser
from ...text.draw import Draw
from .images import undecodable_image
from .messages import ModelRequest
from .vocabulary import Vocabulary

_PARSER_ERRORS = ("does not match the expected", "Failed to parse input", "Invalid diff")


class CompletionStream:
    """Collects one response. The text comes from the server's parser, and the tokens from the draw."""

    def __init__(
        self,
        request: ModelRequest,
        draw: Draw,
        vocabulary: Vocabulary,
        context: int,
        emit: Callable[[TokensGenerated], None],
    ) -> None:
        self.has_started = False  # whether the server has begun to read the prompt
        self._is_unparsed = False  # whether the server's parser gave up on the model's output
        self._request = request
        self._draw = draw
        self._vocabulary = vocabulary
        self.context = context
        self._emit = emit
        self._tool_parser = ToolTextParser(request.task_with_tools) if request.task_with_tools else None
        self._stop_filter = StopFilter(request.task)
        self._started_s = time.monotonic()
        self._chunks = list[TokensGenerated]()
        self._position = 0
        self._parsed_tokens = 0  # tokens up to the parser's latest output
        self._prompt_tokens = 0
        self._cached_tokens = 0
        self._token_count = 0
        self._finish_reason = ""
        self._text = ""  # this and the next two fields hold output that waits for its tokens
        self._reasoning = ""
        self._calls = list[CallDelta]()

    @property
    def has_met_stop_sequence(self) -> bool:
        """Whether the response is over. The server's thread may be a few tokens further, which are dropped."""
        return bool(self._stop_filter.match)

    def add(self, event: dict[str, Any]) -> None:
        """Take the server's next chunk. Raises LocalError or ExecutionFailed if it reports an error."""
        if self.has_met_stop_sequence:
            return
        self._draw.raise_failure()
        if "error" in event:
            self._add_error(event["error"])
            return
        self.has_started = True
        if progress := event.get("prompt_progress"):
            if not self._prompt_tokens and self._request.claim is None:
                self._check_other_prompts(progress["total"])
            self._prompt_tokens = progress["total"]
            self._cached_tokens = max(0, progress.get("cache", 0))
            if 0 < progress["processed"] < progress["total"] and not self._request.sent_tokens:
                self._emit(TokensGenerated(self._draw.index, 0, (), "", False, progress["processed"]))
            return
        for choice in event["choices"]:
            self._add_choice(choice)
        self._token_count = event.get("timings", {}).get("predicted_n", self._token_count)
        # The last token is left for the final chunk.
        if self._position < self._token_count and not self._finish_reason and not self._is_last_token():
            self._send(None)

    def _add_error(self, error: dict[str, Any]) -> None:
        """Raise the server's error, unless only its parser has failed."""
        if not self.has_started or not any(text in error["message"] for text in _PARSER_ERRORS):
            raise self._translate(error)
        self._is_unparsed = True

    def _check_other_prompts(self, prompt_tokens: int) -> None:
        """Raise LocalError if a later prompt is too long, so that a job is refused before it is paid for."""
        prompts = self._request.task.prompts
        if self._draw.index or len(prompts) == 1:
            return
        shared_tokens = prompt_tokens - len(self._vocabulary.tokenize(prompts[0]))
        for index, prompt in enumerate(prompts):
            if (count := shared_tokens + len(self._vocabulary.tokenize(prompt))) >= self.context:
                raise self.too_long(index, count)

    def too_long(self, index: int, count: int) -> LocalError:
        message = f"has {count} tokens including earlier messages, and the context of the model is {self.context}"
        fix = f"at most {self.context - 1}"
        return PromptError(
            message, field=f"task.prompts[{index}]", fix=fix, is_too_long=True, token_counts=(count, self.context)
        )

    def _translate(self, error: dict[str, Any]) -> CyxError:
        if error.get("type") == "exceed_context_size_error":
            return self.too_long(self._draw.index, error["n_prompt_tokens"])
        cause = shortened(error["message"].strip().rpartition("\n")[2], 200)
        if self.has_started:
            return ExecutionFailed(f"llama.cpp could not compute the text: {cause}")
        if "Failed to load image" in cause:
            return undecodable_image()
        fix = "change the messages or tools, or use another model"
        return LocalError(f"the model cannot read this dialogue: {cause}", field="task.turns", fix=fix)

    def _add_choice(self, choice: dict[str, Any]) -> None:
        delta = choice.get("delta", {})
        self._finish_reason = choice["finish_reason"] or self._finish_reason
        self._text += choice.get("text") or delta.get("content") or ""
        self._reasoning += delta.get("reasoning_content") or ""
        for call in delta.get("tool_calls", ()):
            function = call.get("function", {})
            if function and call["index"] < CALLS_MAX:
                name = function.get("name", "")[:TOOL_NAME_MAX_CHARS]
                self._calls.append(CallDelta(call["index"], name, function.get("arguments", "")))

    def _is_last_token(self) -> bool:
        if self._token_count >= min(self._request.task.num_predict, self.context - self._prompt_tokens):
            return True
        return bool(self._draw.tokens) and self._vocabulary.ends(self._draw.tokens[self._token_count - 1])

    def _send(self, stop_reason: StopReason | None) -> None:
        if self._text or self._reasoning or self._calls:
            self._parsed_tokens = self._token_count
        if self._tool_parser is not None:
            self._text, calls = self._tool_parser.feed(self._text, last=stop_reason is not None)
            self._calls += calls
        self._text = self._stop_filter.feed(self._text, last=stop_reason is not None)
        if self.has_met_stop_sequence:
            stop_reason = "stop_sequence"
            self._calls.clear()
        span = slice(self._position, self._token_count)
        chunk = TokensGenerated(
            self._draw.index,
            self._position if self._draw.tokens else len(self._chunks),
            tuple(self._draw.tokens[span]),
            self._text,
            stop_reason is not None,
            self._prompt_tokens,
            stop_reason,
            logprobs=tuple(self._draw.logprobs[span]),
            reasoning=self._reasoning,
            calls=tuple(self._calls),
            cached_tokens=self._cached_tokens,
            stop_sequence=self._stop_filter.match,
        )
        self._chunks.append(chunk)
        self._position = self._token_count
        self._text = self._reasoning = ""
        self._calls.clear()
        if chunk.last or self._position > len(self._request.sent_tokens):
            self._emit(chunk)

    def finish(self) -> Generated:
        """Send the final chunk unless a stop sequence has done so, and return the whole response."""
        if not self.has_met_stop_sequence:
            self._send_last()
        stop_reason = self._chunks[-1].stop_reason
        assert stop_reason is not None
        return Generated(
            self._draw.index,
            "".join(chunk.text for chunk in self._chunks),
            tuple(self._draw.tokens[: self._token_count]),
            self._prompt_tokens,
            self._token_count,
            stop_reason,
            round(1000 * (time.monotonic() - self._started_s)),
            self._draw.trace[: 4 * self._token_count],
            reasoning="".join(chunk.reasoning for chunk in self._chunks),
            calls=merge_calls(call for chunk in self._chunks for call in chunk.calls),
        )

    def _send_last(self) -> None:
        self._draw.raise_failure()
        if self._is_unparsed:
            self._add_unparsed_text()
        elif not self._finish_reason:
            raise ExecutionFailed("llama.cpp ended the response early")
        stop_reason: StopReason = "end"
        if self._finish_reason == "length":
            stop_reason = "length" if self._token_count >= self._request.task.num_predict else "context"
        self._send(stop_reason)

    def _add_unparsed_text(self) -> None:
        """Deliver the rest of a finished response as plain text. Raises LocalError if the parser cut it short."""
        self._token_count = len(self._draw.tokens)
        if not self._is_last_token():
            message = "the model's output does not follow its own chat format"
            raise LocalError(message, field="task.seed", fix="try another seed or a lower temperature")
        rest = self._draw.tokens[self._parsed_tokens :]
        self._text = b"".join(map(self._vocabulary.spell, rest)).decode(errors="replace")
        self._finish_reason = "stop" if self._vocabulary.ends(self._draw.tokens[-1]) else "length"
