"""Encodes one answer as a model must write it: after the exact tokens of its inference prompt, up to a stop token.

Where a template breaks that rule, the example is corrected:

- If its default for thinking does not fit the answers (Qwen 3.5, Gemma 4), the prompt gets the fitting
  `enable_thinking`, unless the record's `chat_template_kwargs` sets it.
- If it always opens a reasoning block, an answer without reasoning gets an empty one.
- If it omits an answer's reasoning (DeepSeek-R1-Distill, Gemma 4), that is written in the model's own format.
- If it writes no stop token (GLM, or an end marker that is not a token), the answer ends with the next turn's token or
  the end-of-text token.
- If it writes earlier answers differently from the last (Qwen 3.5, gpt-oss), each answer becomes an example that
  repeats the history. Ten turns of equal length then cost 5.5 times as many tokens.

In a conversation, an answer's first characters are kept from merging with the prompt's last token.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from .chat_forms import ChatTranscript, ConversationError, Message
from .chat_rendering import PROBE_ANSWERS, QUESTION, ChatRenderer, Tokens, common_prefix
from .reasoning import Reasoning
from .stop_tokens import StopTokens

_REBUILT = (
    "the chat template writes other tokens before an answer than before generation, so the answer is trained after "
    "those of generation"
)
_EMPTY_THOUGHT = (
    "the prompt opens a reasoning block and an answer has no reasoning, so the model learns to close the block at once"
)
_RESTORED = "the chat template omits the reasoning of an answer, so it is put back in the model's own format"
_FOREIGN_TAGS = (
    "a <think> block is trained as part of the visible answer, because this model marks its reasoning differently; "
    "move it to the message's reasoning_content"
)
_STOP_ADDED = "the chat template writes no stop token after an answer, so {} is added"
_UNCLOSED = "an answer ends without a stop token, and the tokenizer has none, so the model cannot learn to stop"
_STOPS_EARLY = "an answer contains a stop token, so the model will never write the text after it"
_OTHER_PROMPT = "an answer follows other tokens than inference will put before it; check the chat template"


@dataclass(frozen=True, slots=True)
class Answer:
    """The encoding of an answer when it is the last message of its conversation."""

    tokens: Tokens  # The conversation up to the end of the answer.
    span: slice  # The trained tokens.
    prompt: Tokens  # The tokens that inference puts before the answer.
    message: Message  # The part of the answer that the template has rendered.
    notes: tuple[str, ...] = ()
    is_edited: bool = False  # Whether `tokens` differs from the template's output.


@dataclass(frozen=True, slots=True)
class _Framing:
    """The tokens that a template writes around the text of an answer."""

    before_last: Tokens
    after_last: Tokens
    before_earlier: Tokens


class AnswerEncoder:
    """Encodes the answers of conversations with one tokenizer. Its methods raise ConversationError."""

    def __init__(self, renderer: ChatRenderer, reasoning: Reasoning) -> None:
        self._renderer = renderer
        self._reasoning = reasoning
        self._stops = StopTokens(renderer) if renderer.works_on_text else None
        self._framings: dict[str, _Framing] = {}

    def encode(self, conversation: ChatTranscript, index: int) -> Answer:
        """Encode the answer at `index` together with the messages before it."""
        answer = self._after_prompt(conversation, index)
        if self._stops is None:
            return answer
        start = answer.span.start
        turn = self._stops.closed(answer.tokens[answer.span], conversation, index)
        span = slice(start, start + len(turn))
        if answer.tokens[span] == turn:
            return replace(answer, span=span)
        notes = (*answer.notes, _STOP_ADDED.format(self._renderer.tokenizer.decode(turn[-1:])))
        return replace(answer, tokens=answer.tokens[:start] + turn, span=span, notes=notes, is_edited=True)

    def locate(self, conversation: ChatTranscript, answer: Answer, tokens: Tokens) -> slice | None:
        """Find an answer in a conversation that continues after it.

        Returns None unless it is complete there, follows its own prompt and ends with a stop token.
        """
        start = answer.span.start
        if tokens[: answer.span.stop] == answer.tokens[: answer.span.stop]:
            return answer.span
        if answer.is_edited or tokens[:start] != answer.tokens[:start]:
            return None
        framing = self._framing(conversation)
        turn = answer.tokens[answer.span]
        body = turn[common_prefix(turn, framing.before_last) :]
        length = len(body) - common_prefix(body[::-1], framing.after_last[::-1])
        closing = body[length:]
        position = start + common_prefix(tokens[start:], framing.before_earlier)
        end = position + length
        if tokens[position:end] != body[:length]:
            return None
        if closing:  # In mid-conversation, the turn may end with fewer tokens or with a different one.
            end += common_prefix(tokens[end : end + len(closing)], closing) or 1
        return slice(start, end) if self.stop_token(tokens[start:end]) else None

    def stop_token(self, turn: Tokens) -> str | None:
        """Return the text of the stop token that ends a turn, or None."""
        token = None if self._stops is None else self._stops.final(turn)
        return None if token is None else self._renderer.added_tokens.get(token)

    def faults(self, conversation: ChatTranscript, answer: Answer, tokens: Tokens, span: slice) -> list[str]:
        """Check an answer's place in a finished example, and return a note for each way in which inference differs."""
        notes = [] if tokens[: span.start] == answer.prompt else [_OTHER_PROMPT]
        if self._stops is None:  # This tokenizer does not tell which of its tokens are special.
            return notes if self._framing(conversation).after_last else [*notes, _UNCLOSED]
        if self._stops.final(tokens[span]) is None:
            notes.append(_UNCLOSED)
        if self._stops.stops_early(tokens[span]):
            notes.append(_STOPS_EARLY)
        return notes

    def _after_prompt(self, conversation: ChatTranscript, index: int) -> Answer:
        renderer = self._renderer
        history = conversation.messages[:index]
        if not history or not renderer.works_on_text:
            return self._as_rendered(conversation, index)
        omitted_reasoning, message = self._reasoning.take_if_omitted(conversation, index)
        prompt_text = renderer.text(conversation, history, prompted=True)
        text = renderer.text(conversation, [*history, message])
        turn = text[len(prompt_text) :]
        if omitted_reasoning or not text.startswith(prompt_text) or not self._reasoning.fits(prompt_text, turn):
            turn = text[self._header_end(conversation, history, prompt_text, text) :]
            turn = self._reasoning.continuation(prompt_text, turn, omitted_reasoning)
        prompt = renderer.encode(prompt_text)
        rendered_tokens = renderer.encode(text)
        is_edited = text != prompt_text + turn or rendered_tokens[: len(prompt)] != prompt
        tokens = renderer.continued(prompt, prompt_text, turn) if is_edited else rendered_tokens
        notes = [_FOREIGN_TAGS] if self._reasoning.has_foreign_tags(message) else []
        if omitted_reasoning:
            notes.append(_RESTORED)
        elif self._reasoning.is_open(prompt_text) and not self._reasoning.of(message):
            notes.append(_EMPTY_THOUGHT)
        elif text != prompt_text + turn:
            notes.append(_REBUILT)
        return Answer(tokens, self._span(prompt, tokens), prompt, message, tuple(notes), is_edited)

    def _as_rendered(self, conversation: ChatTranscript, index: int) -> Answer:
        """Encode an answer that opens its conversation, or whose tokenizer gives only tokens and no text."""
        history = conversation.messages[:index]
        tokens = self._renderer.tokens(conversation, conversation.messages[: index + 1])
        prompt = self._renderer.tokens(conversation, history, prompted=True) if history else []
        before = prompt
        if not history or common_prefix(prompt, tokens) < len(prompt) - 1:  # Use what all answers begin with.
            first, second = (self._renderer.tokens(conversation, [*history, probe]) for probe in PROBE_ANSWERS)
            before = first[: common_prefix(first, second)]
            if history and common_prefix(before, tokens) < len(before) - 1:
                raise _rewritten_error(history)
        span = self._span(before, tokens)
        return Answer(tokens, span, prompt or tokens[: span.start], conversation.messages[index])

    def _header_end(self, conversation: ChatTranscript, history: list[Message], prompt: str, text: str) -> int:
        """Return the position in `text` at which the last answer begins, including any reasoning block."""
        prompt = self._reasoning.without_block(prompt)
        if text.startswith(prompt):
            return len(prompt)
        # The history or the header is written differently once an answer follows. Compare with other answers.
        first, second = (self._renderer.text(conversation, [*history, probe]) for probe in PROBE_ANSWERS)
        answer_start = common_prefix(first, second)
        shared = min(answer_start, common_prefix(first, text))
        header = prompt[common_prefix(prompt, self._renderer.text(conversation, history)) :]
        header_start = first.rfind(header, 0, answer_start) if header.strip() else -1
        last_text = str(history[-1]["content"] or "").strip()
        if first.rfind(last_text, 0, answer_start) < header_start <= shared - len(header):
            return int(header_start + len(header))
        if first[shared:answer_start].strip():
            raise _rewritten_error(history)
        return shared if prompt[-1:].isspace() else len(text[:shared].rstrip(" "))

    def _span(self, prompt: Tokens, tokens: Tokens) -> slice:
        """Return the trained tokens of the last answer.

        Some templates always append the next answer's header. Of that suffix, only the end-of-turn token is trained.
        """
        start = common_prefix(prompt, tokens)
        answer = tokens[start:]
        header_start = len(tokens) - common_prefix(answer[::-1], prompt[-len(answer) :][::-1])
        for position in range(header_start, len(tokens)):
            if self._renderer.added_tokens.get(tokens[position], "").strip():
                return slice(start, position + 1)
        return slice(start, len(tokens))

    def _framing(self, conversation: ChatTranscript) -> _Framing:
        key = repr(conversation.template_arguments)
        if key not in self._framings:
            bare = replace(conversation, tools=[])
            prompt = self._renderer.tokens(bare, [QUESTION], prompted=True)
            last = [self._renderer.tokens(bare, [QUESTION, probe]) for probe in PROBE_ANSWERS]
            earlier = [self._renderer.tokens(bare, [QUESTION, probe, QUESTION, probe]) for probe in PROBE_ANSWERS]
            before = [
                first[common_prefix(prompt, first) : common_prefix(first, second)] for first, second in (last, earlier)
            ]
            after = last[0][len(last[0]) - common_prefix(last[0][::-1], last[1][::-1]) :]
            self._framings = {key: _Framing(before[0], after, before[1])}
        return self._framings[key]


def _rewritten_error(history: list[Message]) -> ConversationError:
    problem = f": the chat template rewrites everything before message {len(history) + 1}"
    return ConversationError(problem, "use another chat template")
