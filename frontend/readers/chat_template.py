"""Tokens and labels of a conversation, by the tokenizer's own chat template.

All text comes from `apply_chat_template`. An answer is what its message adds to the prompt that the model would get
at inference. Some templates write an answer differently once the conversation goes on: they close it with another
token, or remove its reasoning. If only the framing changes, the answer is trained where it stands in the whole
conversation. If part of it is removed, it gets an example of its own, which ends with it.
"""

from __future__ import annotations

import inspect
import json
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, Protocol

from ...common.hints import extra_command
from ...protocol.causes import cause_of
from .chat_forms import REASONING_KEYS, ChatTranscript, ConversationError, Message
from .prefix_tokens import PrefixTokenizer, can_reuse_prefixes
from .special_tokens import SpecialTokens

IGNORED = -100  # the label that cross_entropy skips
Tokens = list[int]
_MARK = "zqxj{}jxqz"  # text that no template writes, escapes or trims
_OTHER_TEMPLATE = "remove it, or use a model or a chat template that supports it"
_QUESTION: Message = {"role": "user", "content": "?"}
_BARE = ChatTranscript([], [], [], {}, False, [])
_PROBE_ANSWERS: tuple[Message, ...] = ({"role": "assistant", "content": "a"}, {"role": "assistant", "content": "7"})


class ChatTokenizer(Protocol):
    """What tokenizers of `transformers` do."""

    def apply_chat_template(
        self, conversation: list[Message], *, add_generation_prompt: bool, tokenize: bool, return_dict: bool
    ) -> Any:
        """Tokens of a conversation, as whole numbers."""


@dataclass(frozen=True, slots=True)
class Example:
    """One row of the training data. Labels are not shifted."""

    tokens: Tokens
    labels: Tokens


@dataclass(frozen=True, slots=True)
class _Framing:
    """The tokens that a template writes around the text of an answer."""

    before_last: Tokens
    after_last: Tokens
    before_earlier: Tokens


@dataclass(frozen=True, slots=True)
class _Answer:
    """An answer as the last message of a conversation."""

    tokens: Tokens  # of the conversation up to its end
    span: slice
    prompt: Tokens


class ChatEncoder:
    """Encodes conversations with one tokenizer."""

    def __init__(self, tokenizer: ChatTokenizer) -> None:
        self._tokenizer: Any = tokenizer
        self._framings: dict[str, _Framing] = {}
        self._kinds: dict[str | None, set[type]] = {}
        self.has_template = bool(getattr(tokenizer, "chat_template", True))
        self.special = SpecialTokens.of(tokenizer)
        self._prefixes = PrefixTokenizer(tokenizer) if can_reuse_prefixes(tokenizer) else None

    def encode(self, conversation: ChatTranscript) -> list[Example]:
        """One example, or several if the template rewrites earlier answers. Raises ConversationError."""
        if not self.has_template or self.special.is_formatted(conversation):
            return [self._completion(conversation)]
        if reserved := self._reserved_arguments & conversation.template_arguments.keys():
            raise ConversationError(
                f": chat_template_kwargs sets {min(reserved)}", "keep only the template's variables"
            )
        if self._prefixes is not None:
            self._prefixes.set_conversation(self._render(conversation, conversation.messages))
        answers = {index: self._answer(conversation, index) for index in conversation.answers}
        examples = []
        count = len(conversation.messages)
        while answers:
            last = answers.get(count - 1)
            tokens = last.tokens if last else self._tokens(conversation, conversation.messages[:count])
            spans = {index: self._span(conversation, answer, tokens) for index, answer in answers.items()}
            labels = [IGNORED] * len(tokens)
            trained = [index for index, span in spans.items() if span is not None]
            for span in filter(None, spans.values()):
                labels[span] = tokens[span]
            if trained:
                self._check_shown(conversation, count, trained)
                examples.append(Example(tokens, labels))
            answers = {index: answer for index, answer in answers.items() if index not in trained}
            count = max(answers, default=0) + 1
        return examples[::-1]

    def without_repeats(self, conversation: ChatTranscript) -> ChatTranscript:
        """Without the special tokens that the template adds to it anyway."""
        if not self.has_template or self.special.is_formatted(conversation):
            return conversation
        return self.special.without_repeats(conversation, getattr(self._tokenizer, "eos_token", None) or "")

    def adapt_calls(self, conversation: ChatTranscript) -> tuple[ChatTranscript, bool]:
        """Tool calls in the form that this template takes, and whether their arguments had to be converted.

        OpenAI's format has arguments as JSON text, that of transformers as objects. A template that gets the kind it
        does not expect fails, or quotes them twice. Some also need an empty text beside a call, and some refuse it."""
        converted = False
        messages = list(conversation.messages)
        for index, message in enumerate(messages):
            if "tool_calls" not in message:
                continue
            calls = []
            for call in message["tool_calls"]:
                arguments = call["function"]["arguments"]
                kinds = self._argument_kinds(None) or self._argument_kinds("")
                if kinds == {dict if isinstance(arguments, str) else str}:
                    arguments = json.loads(arguments) if dict in kinds else json.dumps(arguments, ensure_ascii=False)
                    converted = True
                calls.append({**call, "function": {**call["function"], "arguments": arguments}})
            content = message["content"]
            if not content and not self._argument_kinds(content):
                content = None if self._argument_kinds(None) else ""
            messages[index] = {**message, "content": content, "tool_calls": calls}
        return replace(conversation, messages=messages), converted

    @property
    def has_end_token(self) -> bool:
        """Whether plain text gets one."""
        return self._tokenizer.eos_token_id is not None

    @cached_property
    def closes_answers(self) -> bool:
        """Whether the template writes anything after the last answer, from which a model could learn to stop."""
        if not self.has_template:
            return self.has_end_token
        try:
            return bool(self._framing(_BARE).after_last)
        except ConversationError:  # it takes only conversations of a special form
            return True

    def _argument_kinds(self, content: str | None) -> set[type]:
        """The kinds of arguments that the template writes properly, in a message with this content."""
        if content not in self._kinds:
            kinds = self._kinds[content] = set()
            key = _MARK.format(0)
            value = _MARK.format(1)
            for arguments in ({key: value}, json.dumps({key: value})):
                call = {"id": "call00001", "type": "function", "function": {"name": "f", "arguments": arguments}}
                try:
                    text = str(
                        self._render(
                            _BARE, [_QUESTION, {"role": "assistant", "content": content, "tool_calls": [call]}]
                        )
                    )
                except ConversationError:
                    continue
                if value in text and not any(wrong in text for wrong in (f'\\"{key}', f"'{key}'", "None")):
                    kinds.add(type(arguments))
                    if f'"{key}":' not in text:
                        break  # its syntax for calls is not JSON, and JSON text would be passed through as it is
        return self._kinds[content]

    def _completion(self, conversation: ChatTranscript) -> Example:
        """For base models and formatted prompts: prompt, completion and end token, with nothing between them."""
        if not conversation.is_completion or conversation.tools:
            fix = "use the model's instruct variant, give it a chat template, or write plain prompt and completion"
            raise ConversationError(" is a conversation, and the tokenizer has no chat template", fix)
        return self.plain(*(message["content"] for message in conversation.messages))

    def plain(self, prompt: str, completion: str) -> Example:
        """Without the chat template. A text that is in its format already gets its begin and end tokens, and any other
        those of the tokenizer, unless it has them."""
        if not callable(self._tokenizer):
            raise ConversationError(" is plain text, which this tokenizer cannot encode", "give one of transformers")
        eos = self._tokenizer.eos_token
        formatted = self.special.has_header(prompt)
        ends = tuple(filter(None, (*self.special.closing, eos) if formatted else (eos, *self.special.closing)))
        completion = completion.rstrip() if completion.rstrip().endswith(ends) else completion + "".join(ends[:1])
        leading = self._bare_tokens(self.special.begin) if formatted else self._leading
        tokens = self._plain_tokens(prompt + completion, leading)
        start = _common_prefix(self._plain_tokens(prompt, leading), tokens)
        start = min(start, max(0, len(tokens) - 1))
        return Example(tokens, [IGNORED] * start + tokens[start:])

    def _plain_tokens(self, text: str, leading: Tokens) -> Tokens:
        tokens = self._bare_tokens(text)
        return tokens if tokens[: len(leading)] == leading else [*leading, *tokens]

    def _bare_tokens(self, text: str) -> Tokens:
        return list(self._tokenizer(text, add_special_tokens=False)["input_ids"])

    @cached_property
    def _leading(self) -> Tokens:
        framed = list(self._tokenizer("a")["input_ids"])
        bare = self._bare_tokens("a")
        return framed[: next((at for at in range(len(framed)) if framed[at : at + len(bare)] == bare), 0)]

    def _answer(self, conversation: ChatTranscript, index: int) -> _Answer:
        history = conversation.messages[:index]
        tokens = self._tokens(conversation, conversation.messages[: index + 1])
        if history:
            prompt = self._tokens(conversation, history, prompted=True)
            if (start := self._start(conversation, prompt, tokens)) is not None:
                return _Answer(tokens, slice(start, self._end(prompt, tokens, start)), prompt)
        # There is no prompt, or it is not how the answer's history is written: take what all answers begin with.
        one, other = (self._tokens(conversation, [*history, probe]) for probe in _PROBE_ANSWERS)
        prompt = one[: _common_prefix(one, other)]
        if (start := self._start(conversation, prompt, tokens)) is None:
            fix = "use another chat template"
            raise ConversationError(f": the chat template rewrites everything before message {index + 1}", fix)
        return _Answer(tokens, slice(start, self._end(prompt, tokens, start)), prompt)

    def _end(self, prompt: Tokens, tokens: Tokens, start: int) -> int:
        """Some templates always end with the header of a next answer. Only their end-of-turn token is trained."""
        answer = tokens[start:]
        like_prompt = range(len(tokens) - _common_prefix(answer[::-1], prompt[-len(answer) :][::-1]), len(tokens))
        return next((at + 1 for at in like_prompt if tokens[at] in self._added_tokens), len(tokens))

    def _start(self, conversation: ChatTranscript, prompt: Tokens, tokens: Tokens) -> int | None:
        """Where the answer to `prompt` begins in `tokens`; None if they have another history.

        The prompt's last token may have merged with the answer's first characters. And a prompt may open a block for
        reasoning that the answer does not have."""
        start = _common_prefix(prompt, tokens)
        if start >= len(prompt) - 1:
            return start
        asked = self._tokens(conversation, [_QUESTION], prompted=True)
        header = len(asked) - _common_prefix(asked, self._tokens(conversation, [_QUESTION]))
        return start if start >= len(prompt) - header - 1 else None

    def _span(self, conversation: ChatTranscript, answer: _Answer, tokens: Tokens) -> slice | None:
        """Where an answer stands in a conversation that may go on after it; None if it is not all there."""
        if tokens is answer.tokens:
            return answer.span
        framing = self._framing(conversation)
        turn = answer.tokens[answer.span]
        start = answer.span.start
        end = answer.span.stop
        closing = Tokens()
        if tokens[:end] != answer.tokens[:end]:
            if (start := self._start(conversation, answer.prompt, tokens)) is None:
                return None
            body = turn[_common_prefix(turn, framing.before_last) :]
            length = len(body) - _common_prefix(body[::-1], framing.after_last[::-1])
            body, closing = body[:length], body[length:]
            at = start + _common_prefix(tokens[start:], framing.before_earlier)
            end = at + len(body)
            if tokens[at:end] != body:
                return None
        if shared := _common_prefix(tokens[end : end + len(closing)], closing):
            return slice(start, end + shared)
        # Another token ends the turn here than at the end of a conversation, or only the next role's header does.
        if (closing or not framing.after_last) and self._added_tokens.intersection(tokens[end : end + 1]):
            return slice(start, end + 1)
        return None if closing else slice(start, end)

    def _framing(self, conversation: ChatTranscript) -> _Framing:
        key = repr(conversation.template_arguments)
        if key not in self._framings:
            bare = replace(conversation, tools=[])
            prompt = self._tokens(bare, [_QUESTION], prompted=True)
            last = [self._tokens(bare, [_QUESTION, probe]) for probe in _PROBE_ANSWERS]
            earlier = [self._tokens(bare, [_QUESTION, probe, _QUESTION, probe]) for probe in _PROBE_ANSWERS]
            before = [one[_common_prefix(prompt, one) : _common_prefix(one, other)] for one, other in (last, earlier)]
            after = last[0][len(last[0]) - _common_prefix(last[0][::-1], last[1][::-1]) :]
            self._framings = {key: _Framing(before[0], after, before[1])}
        return self._framings[key]

    def _check_shown(self, conversation: ChatTranscript, count: int, trained: Sequence[int]) -> None:
        """Templates silently skip what they do not know. Mark every part, and look for the marks in the text."""
        marker = _Marker()
        tools = [marker.function(tool, "the tools") for tool in conversation.tools]
        messages = [marker.message(one, at, at in trained) for at, one in enumerate(conversation.messages[:count])]
        arguments = dict(conversation.template_arguments)
        if "documents" in arguments:
            arguments["documents"] = [marker.document(one) for one in arguments["documents"]]
        marked = replace(conversation, tools=tools, template_arguments=arguments)
        text = self._render(marked, messages)
        for number, part in enumerate(marker.parts):
            if isinstance(text, str) and _MARK.format(number) not in text:
                raise ConversationError(f": the chat template does not render {part}", _OTHER_TEMPLATE)

    def _tokens(self, conversation: ChatTranscript, messages: list[Message], *, prompted: bool = False) -> Tokens:
        if self._prefixes is not None:
            return self._prefixes.encode(self._render(conversation, messages, prompted=prompted))
        return list(map(int, self._render(conversation, messages, prompted=prompted, tokenize=True)))

    def _render(
        self, conversation: ChatTranscript, messages: list[Message], *, prompted: bool = False, tokenize: bool = False
    ) -> Any:
        arguments = conversation.template_arguments | ({"tools": conversation.tools} if conversation.tools else {})
        try:
            return self._tokenizer.apply_chat_template(
                messages, add_generation_prompt=prompted, tokenize=tokenize, return_dict=False, **arguments
            )
        except ImportError as error:
            raise ConversationError(f": {error}", extra_command("finetune")) from None
        except Exception as error:  # a template is a program, and may raise anything
            reason = cause_of(error)
            fix = "change the conversation, or use a model or a chat template that supports it"
            raise ConversationError(f": the chat template rejects it: {reason}", fix) from None

    @cached_property
    def _added_tokens(self) -> frozenset[int]:
        return frozenset(getattr(self._tokenizer, "added_tokens_decoder", ()))

    @cached_property
    def _reserved_arguments(self) -> set[str]:
        return set(inspect.signature(self._tokenizer.apply_chat_template).parameters) - {"documents"}


class _Marker:
    """Copies the parts of a conversation with a numbered mark in each, and remembers what each number stands for."""

    def __init__(self) -> None:
        self.parts: list[str] = []

    def message(self, message: Message, index: int, trained: bool) -> Message:
        """Templates may remove the reasoning of answers that are only history, and what they say before a call."""
        marked = dict(message)
        content = message["content"] or ""
        name = f"message {index + 1} ({message['role']})"
        if trained:
            thought, closed, rest = content.partition("</think>")
            if closed and thought.replace("<think>", "").strip():
                content = thought + self._mark(f"the reasoning in {name}") + closed + rest
            for key in [key for key in REASONING_KEYS if message.get(key)][:1]:
                marked[key] += self._mark(f"the {key} of {name}")
        if content.rpartition("</think>")[2].strip() and (trained or "tool_calls" not in message):
            content += self._mark(f"the text of {name}")
        marked["content"] = content or message["content"]
        if "tool_calls" in message:
            marked["tool_calls"] = [self.function(call, f"a tool call of {name}") for call in message["tool_calls"]]
        return marked

    def function(self, holder: dict[str, Any], part: str) -> dict[str, Any]:
        """A tool, or a call of one."""
        return {**holder, "function": {**holder["function"], "name": holder["function"]["name"] + self._mark(part)}}

    def document(self, document: Any) -> Any:
        """Templates differ in the keys that they read, so all texts get the same mark."""
        mark = self._mark("the documents")
        items = document.items() if isinstance(document, dict) else ()
        return {key: value + mark if isinstance(value, str) else value for key, value in items}

    def _mark(self, part: str) -> str:
        self.parts.append(part)
        return _MARK.format(len(self.parts) - 1)


def _common_prefix(one: Tokens, other: Tokens) -> int:
    length = min(len(one), len(other))
    if one[:length] == other[:length]:
        return length
    return next(at for at in range(length) if one[at] != other[at])
