"""Computes the tokens and labels of a conversation with the tokenizer's own chat template.

Every trained answer follows the exact tokens of its inference prompt, and ends with a stop token (see chat_answers.py).
Answers share one example where that holds in the whole conversation. Some templates render an answer differently when
more messages follow, for example without its reasoning. Such an answer gets a separate example that ends with it.
"""

from __future__ import annotations

import inspect
import json
from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, Protocol

from .chat_answers import Answer, AnswerEncoder
from .chat_forms import REASONING_KEYS, ChatTranscript, ConversationError, Message
from .chat_rendering import EMPTY_CONVERSATION, MARK, QUESTION, ChatRenderer, common_prefix
from .chat_rendering import Tokens as Tokens
from .prompting import Prompting
from .reasoning import Reasoning
from .special_tokens import SpecialTokens

IGNORED = -100  # the label that cross_entropy skips
_SHAPES_MAX = 1_000
_OTHER_TEMPLATE = "use a model or a chat template that does, or remove that from the data"
_SWITCHED = (
    "prompted with {name}={value}, because the answers have {reasoning}; inference needs the same argument, which "
    "becomes the default of an adapter's chat template if all conversations have it"
)
_MERGED = (
    "the last token of a prompt merges with its answer, so inference will give the model other tokens than training; "
    "end the prompt with a whole word, and begin the answer with the space"
)
_PROBE_TOOL = {
    "type": "function",
    "function": {"name": "f", "description": "", "parameters": {"type": "object", "properties": {}, "required": []}},
}
NO_END = "the tokenizer has no end-of-text token, so the model cannot learn to stop"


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
    notes: tuple[str, ...] = ()  # What the user should know about how it was encoded.
    answers: tuple[int, ...] = ()  # The indices of its labelled messages, if it has only some of the answers.


class ChatEncoder:
    """Encodes conversations with one tokenizer."""

    def __init__(self, tokenizer: ChatTokenizer) -> None:
        self._tokenizer: Any = tokenizer
        self.renderer = ChatRenderer(tokenizer)
        self._reasoning = Reasoning(self.renderer)
        self._answers = AnswerEncoder(self.renderer, self._reasoning)
        self._kinds: dict[tuple[str | None, bool], set[type]] = {}
        self._rendered_shapes = set[Hashable]()
        self.has_template = bool(getattr(tokenizer, "chat_template", True))
        self.special = SpecialTokens.of(tokenizer)
        self.prompting = Prompting(uses_template=False)  # This summarizes all that has been encoded.

    def encode(self, conversation: ChatTranscript, alternatives: Sequence[ChatTranscript] = ()) -> list[Example]:
        """Return one example, or several if the template rewrites earlier answers. Raises ConversationError.

        `alternatives` are the conversations that must get the same prompt, such as the two of a preference pair.
        """
        if not self.has_template or self.special.is_formatted(conversation):
            return [self._completion(conversation)]
        self.check_arguments(conversation)
        switch = self._reasoning.switch_for([conversation, *alternatives])
        notes = [
            _SWITCHED.format(name=name, value=value, reasoning="reasoning" if value else "no reasoning")
            for name, value in switch.items()
        ]
        conversation = replace(
            conversation,
            messages=[self._reasoning.with_known_key(message) for message in conversation.messages],
            template_arguments=conversation.template_arguments | switch,
        )
        self.renderer.begin(conversation)
        answers = {index: self._answers.encode(conversation, index) for index in conversation.answers}
        examples = []
        count = len(conversation.messages)
        while answers:
            last = answers.get(count - 1)
            tokens = last.tokens if last else self.renderer.tokens(conversation, conversation.messages[:count])
            spans = {index: self._answers.locate(conversation, answer, tokens) for index, answer in answers.items()}
            trained = {index: (answers.pop(index), span) for index, span in spans.items() if span is not None}
            if trained:
                self._check_rendered(conversation, count, {index: answer for index, (answer, _) in trained.items()})
                example = self._example(conversation, tokens, trained.values(), notes)
                is_whole = len(trained) == len(conversation.answers)
                examples.append(example if is_whole else replace(example, answers=tuple(trained)))
            count = max(answers, default=0) + 1
        self._record_prompting(conversation)
        return examples[::-1]

    def check_arguments(self, conversation: ChatTranscript) -> None:
        """Raise ConversationError if a conversation sets an option of the tokenizer, such as another template."""
        if reserved := self._reserved_arguments & conversation.template_arguments.keys():
            raise ConversationError(
                f": chat_template_kwargs sets {min(reserved)}", "keep only the template's variables"
            )

    def _example(
        self, conversation: ChatTranscript, tokens: Tokens, answers: Iterable[tuple[Answer, slice]], notes: list[str]
    ) -> Example:
        labels = [IGNORED] * len(tokens)
        all_notes = list(notes)
        for answer, span in answers:
            labels[span] = tokens[span]
            all_notes += [*answer.notes, *self._answers.faults(conversation, answer, tokens, span)]
            self._record_stop(self._answers.stop_token(tokens[span]))
        return Example(tokens, labels, tuple(dict.fromkeys(all_notes)))

    def _record_prompting(self, conversation: ChatTranscript) -> None:
        reasonings = [self._reasoning.of(conversation.messages[index]) for index in conversation.answers]
        arguments = {name: value for name, value in conversation.template_arguments.items() if name != "documents"}
        prompting = Prompting(
            thinks=any(reasonings),
            answers_directly=not all(reasonings),
            calls_tools=bool(conversation.tools) or any("tool_calls" in message for message in conversation.messages),
            template_arguments=arguments,
            tools=tuple(conversation.tools),
        )
        self.prompting = self.prompting.combined_with(prompting)

    def _record_stop(self, token: str | None) -> None:
        if token is not None and token not in self.prompting.stop_tokens:
            self.prompting = self.prompting.combined_with(Prompting(uses_template=False, stop_tokens=(token,)))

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
        has_tools = bool(conversation.tools)
        messages = list(conversation.messages)
        for index, message in enumerate(messages):
            if "tool_calls" not in message:
                continue
            calls = []
            for call in message["tool_calls"]:
                arguments = call["function"]["arguments"]
                kinds = self._argument_kinds(None, has_tools) or self._argument_kinds("", has_tools)
                if kinds == {dict if isinstance(arguments, str) else str}:
                    arguments = json.loads(arguments) if dict in kinds else json.dumps(arguments, ensure_ascii=False)
                    converted = True
                calls.append({**call, "function": {**call["function"], "arguments": arguments}})
            content = message["content"]
            if not content and not self._argument_kinds(content, has_tools):
                content = None if self._argument_kinds(None, has_tools) else ""
            messages[index] = {**message, "content": content, "tool_calls": calls}
        return replace(conversation, messages=messages), converted

    @property
    def has_end_token(self) -> bool:
        """Whether the tokenizer has an end-of-text token to append to plain text."""
        return self._tokenizer.eos_token_id is not None

    def _argument_kinds(self, content: str | None, has_tools: bool) -> set[type]:
        """Return the argument types (dict, str) that the template renders correctly in a message with this content.

        A tokenizer with named templates uses another one for a conversation that has tools.
        """
        if (content, has_tools) not in self._kinds:
            has_named_templates = isinstance(getattr(self._tokenizer, "chat_template", None), dict)
            conversation = replace(EMPTY_CONVERSATION, tools=[_PROBE_TOOL] if has_tools and has_named_templates else [])
            question = self.renderer.probe(conversation, [QUESTION])
            kinds: set[type] = set()
            self._kinds[content, has_tools] = kinds
            key = MARK.format(0)
            value = MARK.format(1)
            for arguments in ({key: value}, json.dumps({key: value})):
                call = {"id": "call00001", "type": "function", "function": {"name": "f", "arguments": arguments}}
                answer = {"role": "assistant", "content": content, "tool_calls": [call]}
                text = self.renderer.probe(conversation, [QUESTION, answer])
                text = text[common_prefix(question, text) :]  # The instructions for tools may contain "None".
                if value in text and not any(artifact in text for artifact in (f'\\"{key}', f"'{key}'", "None")):
                    kinds.add(type(arguments))
                    if f'"{key}":' not in text:
                        # The template's call syntax is not JSON, so it would copy JSON text without converting it.
                        break
        return self._kinds[content, has_tools]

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
        leading = self.renderer.bare_tokens(self.special.begin) if is_formatted else self._leading_tokens
        tokens = self._plain_tokens(prompt + completion, leading)
        prompt_tokens = self._plain_tokens(prompt, leading)
        start = min(common_prefix(prompt_tokens, tokens), max(0, len(tokens) - 1))
        notes = [_MERGED] if tokens[: len(prompt_tokens)] != prompt_tokens else []
        if not ends:
            notes.append(NO_END)
        self._record_stop(next((end for end in ends if completion.endswith(end)), None))
        if self.special.has_header(prompt + completion):
            answer = {"role": "assistant", "content": completion.rpartition(self.special.before_answer)[2]}
            self._record_prompting(replace(EMPTY_CONVERSATION, messages=[answer], answers=[0]))
        return Example(tokens, [IGNORED] * start + tokens[start:], tuple(notes))

    def _plain_tokens(self, text: str, leading: Tokens) -> Tokens:
        tokens = self.renderer.bare_tokens(text)
        return tokens if tokens[: len(leading)] == leading else [*leading, *tokens]

    @cached_property
    def _leading_tokens(self) -> Tokens:
        framed = list(self._tokenizer("a")["input_ids"])
        bare = self.renderer.bare_tokens("a")
        return framed[
            : next((position for position in range(len(framed)) if framed[position : position + len(bare)] == bare), 0)
        ]

    def _check_rendered(self, conversation: ChatTranscript, count: int, answers: dict[int, Answer]) -> None:
        """Raise ConversationError if the template omits a part of the conversation.

        Templates silently skip what they do not know, so this marks every part and looks for the marks in the text.
        Once a shape of conversation has passed, it is enough that the next one's rendering has all its texts, and as
        many characters besides them. The count reveals an omitted text that also occurs elsewhere.
        """
        shape = _plain_shape(conversation, answers) if count == len(conversation.messages) else None
        frame_length = None if shape is None else self._frame_length(conversation)
        if (shape, frame_length) in self._rendered_shapes:
            return
        marker = _Marker()
        tools = [marker.function(tool, "the tools") for tool in conversation.tools]
        messages = [
            marker.message(answers[position].message if position in answers else item, position, position in answers)
            for position, item in enumerate(conversation.messages[:count])
        ]
        arguments = dict(conversation.template_arguments)
        if "documents" in arguments:
            arguments["documents"] = [marker.document(item) for item in arguments["documents"]]
        marked_conversation = replace(conversation, tools=tools, template_arguments=arguments)
        text = self.renderer.text(marked_conversation, messages)
        if count > 1 and count - 1 in answers and answers[count - 1].is_edited:  # Its history is that of the prompt.
            text += self.renderer.text(marked_conversation, messages[:-1], prompted=True)
        for number, part in enumerate(marker.parts):
            if isinstance(text, str) and MARK.format(number) not in text:
                raise ConversationError(f": the chat template does not render {part}", _OTHER_TEMPLATE)
        if frame_length is not None and len(self._rendered_shapes) < _SHAPES_MAX:
            self._rendered_shapes.add((shape, frame_length))

    def _frame_length(self, conversation: ChatTranscript) -> int | None:
        """Return how many characters the template writes around a conversation's texts, or None if one is missing."""
        text = self.renderer.text(conversation, conversation.messages)
        contents = [message["content"].strip() for message in conversation.messages]
        if not isinstance(text, str) or not all(content in text for content in contents):
            return None
        return len(text) - sum(map(len, contents))

    @cached_property
    def _reserved_arguments(self) -> set[str]:
        return set(inspect.signature(self._tokenizer.apply_chat_template).parameters) - {"documents"}


def _plain_shape(conversation: ChatTranscript, answers: dict[int, Answer]) -> Hashable:
    """Return all that a template can go by besides the texts, or None if the conversation has more than texts."""
    messages = conversation.messages
    if conversation.tools or "documents" in conversation.template_arguments:
        return None
    if any(len(message) > 2 or not message["content"] or "</think>" in message["content"] for message in messages):
        return None
    roles = tuple((message["role"], message["content"].isspace()) for message in messages)
    edits = tuple((index, answer.is_edited) for index, answer in answers.items())
    return roles, edits, repr(conversation.template_arguments)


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
            if keys := [key for key in REASONING_KEYS if message.get(key)]:
                mark = self._mark(f"the {keys[0]} of {name}")
                copy |= {key: message[key] + mark for key in keys if message[key] == message[keys[0]]}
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
        return MARK.format(len(self.parts) - 1)
