"""Computes the tokens and labels of a conversation with the tokenizer's own chat template.

All text comes from `apply_chat_template`. An answer's tokens are those that its message adds to the inference prompt.
Some templates render an answer differently when more messages follow: they close it with another token, or remove its
reasoning. If only the surrounding tokens change, the answer is trained in place in the whole conversation. If part of
it is removed, it gets a separate example that ends with that answer.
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
from .prompting import Prompting
from .special_tokens import SpecialTokens

IGNORED = -100  # the label that cross_entropy skips
Tokens = list[int]
_MARK = "zqxj{}jxqz"  # text that no template writes, escapes or trims
_OTHER_TEMPLATE = "remove it, or use a model or a chat template that supports it"
_QUESTION: Message = {"role": "user", "content": "?"}
_EMPTY_CONVERSATION = ChatTranscript([], [], [], {}, False, [])
_PROBE_ANSWERS: tuple[Message, ...] = ({"role": "assistant", "content": "a"}, {"role": "assistant", "content": "7"})


class ChatTokenizer(Protocol):
    """The part of a Transformers tokenizer's interface that conversations need."""

    def apply_chat_template(
        self, conversation: list[Message], *, add_generation_prompt: bool, tokenize: bool, return_dict: bool
    ) -> Any:
        """Return the token ids of a conversation."""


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
    """The encoding of an answer when it is the last message of the conversation."""

    tokens: Tokens  # The conversation up to the end of the answer.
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
        self.prompting = Prompting(uses_template=False)
        self._prefixes = PrefixTokenizer(tokenizer) if can_reuse_prefixes(tokenizer) else None

    def encode(self, conversation: ChatTranscript) -> list[Example]:
        """Return one example, or several if the template rewrites earlier answers. Raises ConversationError."""
        if not self.has_template or self.special.is_formatted(conversation):
            return [self._completion(conversation)]
        if reserved := self._reserved_arguments & conversation.template_arguments.keys():
            raise ConversationError(
                f": chat_template_kwargs sets {min(reserved)}", "keep only the template's variables"
            )
        if self._prefixes is not None:
            self._prefixes.set_conversation(self._render(conversation, conversation.messages))
        answers = {index: self._encode_answer(conversation, index) for index in conversation.answers}
        reasons = [
            any(message.get(key) for key in REASONING_KEYS) or "</think>" in (message["content"] or "")
            for message in (conversation.messages[index] for index in answers)
        ]
        prompting = Prompting(
            thinks=any(reasons),
            answers_directly=not all(reasons),
            calls_tools=bool(conversation.tools) or any("tool_calls" in message for message in conversation.messages),
            template_arguments={
                key: value for key, value in conversation.template_arguments.items() if key != "documents"
            },
            stop_tokens=self.special.closing[:1],
        )
        self.prompting = self.prompting.combined_with(prompting)
        examples = []
        count = len(conversation.messages)
        while answers:
            last = answers.get(count - 1)
            tokens = last.tokens if last else self._tokens(conversation, conversation.messages[:count])
            spans = {index: self._answer_span(conversation, answer, tokens) for index, answer in answers.items()}
            labels = [IGNORED] * len(tokens)
            trained = [index for index, span in spans.items() if span is not None]
            for span in filter(None, spans.values()):
                labels[span] = tokens[span]
            if trained:
                self._check_rendered(conversation, count, trained)
                examples.append(Example(tokens, labels))
            answers = {index: answer for index, answer in answers.items() if index not in trained}
            count = max(answers, default=0) + 1
        return examples[::-1]

    def without_repeats(self, conversation: ChatTranscript) -> ChatTranscript:
        """Remove special tokens from the messages where the template would add them again."""
        if not self.has_template or self.special.is_formatted(conversation):
            return conversation
        return self.special.without_repeats(conversation, getattr(self._tokenizer, "eos_token", None) or "")

    def adapt_calls(self, conversation: ChatTranscript) -> tuple[ChatTranscript, bool]:
        """Convert tool calls to the form that the template expects, and report whether any arguments were converted.

        OpenAI stores arguments as JSON text, and Transformers as objects. Given the wrong kind, a template fails or
        quotes them twice. Some templates also require empty text content next to a call, while others reject it.
        """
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
        """Whether the tokenizer has an end-of-text token to append to plain text."""
        return self._tokenizer.eos_token_id is not None

    @cached_property
    def closes_answers(self) -> bool:
        """Whether the template writes anything after the last answer, from which a model could learn to stop."""
        if not self.has_template:
            return self.has_end_token
        try:
            return bool(self._framing(_EMPTY_CONVERSATION).after_last)
        except ConversationError:  # The template rejects the probe, so assume that it does.
            return True

    def _argument_kinds(self, content: str | None) -> set[type]:
        """Return the argument types (dict, str) that the template renders correctly in a message with this content."""
        if content not in self._kinds:
            kinds: set[type] = set()
            self._kinds[content] = kinds
            key = _MARK.format(0)
            value = _MARK.format(1)
            for arguments in ({key: value}, json.dumps({key: value})):
                call = {"id": "call00001", "type": "function", "function": {"name": "f", "arguments": arguments}}
                try:
                    text = str(
                        self._render(
                            _EMPTY_CONVERSATION,
                            [_QUESTION, {"role": "assistant", "content": content, "tool_calls": [call]}],
                        )
                    )
                except ConversationError:
                    continue
                if value in text and not any(artifact in text for artifact in (f'\\"{key}', f"'{key}'", "None")):
                    kinds.add(type(arguments))
                    if f'"{key}":' not in text:
                        # The template's call syntax is not JSON, so it would copy JSON text without converting it.
                        break
        return self._kinds[content]

    def _completion(self, conversation: ChatTranscript) -> Example:
        """Concatenate prompt, completion and end token, for base models and for prompts that are already formatted."""
        if not conversation.is_completion or conversation.tools:
            fix = "use the model's instruct variant, give it a chat template, or write plain prompt and completion"
            raise ConversationError(" is a conversation, and the tokenizer has no chat template", fix)
        return self.plain(*(message["content"] for message in conversation.messages))

    def plain(self, prompt: str, completion: str) -> Example:
        """Encode a prompt and completion without the chat template.

        Missing begin and end tokens are added: the template's if the text is already in its format, and otherwise the
        tokenizer's.
        """
        if not callable(self._tokenizer):
            raise ConversationError(" is plain text, which this tokenizer cannot encode", "give one of transformers")
        eos = self._tokenizer.eos_token
        is_formatted = self.special.has_header(prompt)
        ends = tuple(filter(None, (*self.special.closing, eos) if is_formatted else (eos, *self.special.closing)))
        completion = completion.rstrip() if completion.rstrip().endswith(ends) else completion + "".join(ends[:1])
        leading = self._bare_tokens(self.special.begin) if is_formatted else self._leading_tokens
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
    def _leading_tokens(self) -> Tokens:
        framed = list(self._tokenizer("a")["input_ids"])
        bare = self._bare_tokens("a")
        return framed[
            : next((position for position in range(len(framed)) if framed[position : position + len(bare)] == bare), 0)
        ]

    def _encode_answer(self, conversation: ChatTranscript, index: int) -> _Answer:
        history = conversation.messages[:index]
        tokens = self._tokens(conversation, conversation.messages[: index + 1])
        if history:
            prompt = self._tokens(conversation, history, prompted=True)
            if (start := self._answer_start(conversation, prompt, tokens)) is not None:
                return _Answer(tokens, slice(start, self._answer_end(prompt, tokens, start)), prompt)
        # The generation prompt is missing or does not match, so use the prefix that all answers share.
        first, second = (self._tokens(conversation, [*history, probe]) for probe in _PROBE_ANSWERS)
        prompt = first[: _common_prefix(first, second)]
        if (start := self._answer_start(conversation, prompt, tokens)) is None:
            fix = "use another chat template"
            raise ConversationError(f": the chat template rewrites everything before message {index + 1}", fix)
        return _Answer(tokens, slice(start, self._answer_end(prompt, tokens, start)), prompt)

    def _answer_end(self, prompt: Tokens, tokens: Tokens, start: int) -> int:
        """Return the end of an answer's trained tokens.

        Some templates always append the next answer's header. Of that suffix, only the end-of-turn token is trained.
        """
        answer = tokens[start:]
        header_positions = range(len(tokens) - _common_prefix(answer[::-1], prompt[-len(answer) :][::-1]), len(tokens))
        return next(
            (position + 1 for position in header_positions if tokens[position] in self._added_tokens), len(tokens)
        )

    def _answer_start(self, conversation: ChatTranscript, prompt: Tokens, tokens: Tokens) -> int | None:
        """Return the index in `tokens` at which the answer to `prompt` starts, or None if the histories differ.

        The match need not be exact: the prompt's last token may merge with the answer's first characters, and a prompt
        may open a reasoning block that the answer lacks.
        """
        start = _common_prefix(prompt, tokens)
        if start >= len(prompt) - 1:
            return start
        probe_prompt = self._tokens(conversation, [_QUESTION], prompted=True)
        header = len(probe_prompt) - _common_prefix(probe_prompt, self._tokens(conversation, [_QUESTION]))
        return start if start >= len(prompt) - header - 1 else None

    def _answer_span(self, conversation: ChatTranscript, answer: _Answer, tokens: Tokens) -> slice | None:
        """Locate an answer in a conversation that may continue after it. Returns None if part of it was removed."""
        if tokens is answer.tokens:
            return answer.span
        framing = self._framing(conversation)
        turn = answer.tokens[answer.span]
        start = answer.span.start
        end = answer.span.stop
        closing = Tokens()
        if tokens[:end] != answer.tokens[:end]:
            if (start := self._answer_start(conversation, answer.prompt, tokens)) is None:
                return None
            body = turn[_common_prefix(turn, framing.before_last) :]
            length = len(body) - _common_prefix(body[::-1], framing.after_last[::-1])
            closing = body[length:]
            body = body[:length]
            position = start + _common_prefix(tokens[start:], framing.before_earlier)
            end = position + len(body)
            if tokens[position:end] != body:
                return None
        if shared_length := _common_prefix(tokens[end : end + len(closing)], closing):
            return slice(start, end + shared_length)
        # In mid-conversation, the turn may end with a different token, or only with the next role's header.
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
            before = [
                first[_common_prefix(prompt, first) : _common_prefix(first, second)]
                for first, second in (last, earlier)
            ]
            after = last[0][len(last[0]) - _common_prefix(last[0][::-1], last[1][::-1]) :]
            self._framings = {key: _Framing(before[0], after, before[1])}
        return self._framings[key]

    def _check_rendered(self, conversation: ChatTranscript, count: int, trained_indices: Sequence[int]) -> None:
        """Raise ConversationError if the template omits a part of the conversation.

        Templates silently skip what they do not know, so this marks every part and looks for the marks in the text.
        """
        marker = _Marker()
        tools = [marker.function(tool, "the tools") for tool in conversation.tools]
        messages = [
            marker.message(item, position, position in trained_indices)
            for position, item in enumerate(conversation.messages[:count])
        ]
        arguments = dict(conversation.template_arguments)
        if "documents" in arguments:
            arguments["documents"] = [marker.document(item) for item in arguments["documents"]]
        marked_conversation = replace(conversation, tools=tools, template_arguments=arguments)
        text = self._render(marked_conversation, messages)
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

    def message(self, message: Message, index: int, is_trained: bool) -> Message:
        """Return a marked copy of a message.

        In untrained answers, reasoning and text before a tool call are not marked, since templates may drop them.
        """
        copy = dict(message)
        content = message["content"] or ""
        name = f"message {index + 1} ({message['role']})"
        if is_trained:
            thought, closing_tag, rest = content.partition("</think>")
            if closing_tag and thought.replace("<think>", "").strip():
                content = thought + self._mark(f"the reasoning in {name}") + closing_tag + rest
            for key in [key for key in REASONING_KEYS if message.get(key)][:1]:
                copy[key] += self._mark(f"the {key} of {name}")
        if content.rpartition("</think>")[2].strip() and (is_trained or "tool_calls" not in message):
            content += self._mark(f"the text of {name}")
        copy["content"] = content or message["content"]
        if "tool_calls" in message:
            copy["tool_calls"] = [self.function(call, f"a tool call of {name}") for call in message["tool_calls"]]
        return copy

    def function(self, tool: dict[str, Any], part: str) -> dict[str, Any]:
        """Return a copy of a tool or a tool call with a mark in its name."""
        return {**tool, "function": {**tool["function"], "name": tool["function"]["name"] + self._mark(part)}}

    def document(self, document: Any) -> Any:
        """Return a copy of a document with the same mark in every text, since templates read different keys."""
        mark = self._mark("the documents")
        items = document.items() if isinstance(document, dict) else ()
        return {key: value + mark if isinstance(value, str) else value for key, value in items}

    def _mark(self, part: str) -> str:
        self.parts.append(part)
        return _MARK.format(len(self.parts) - 1)


def _common_prefix(first: Tokens, second: Tokens) -> int:
    length = min(len(first), len(second))
    if first[:length] == second[:length]:
        return length
    return next(position for position in range(length) if first[position] != second[position])
