"""Constrains a response to a JSON schema with llguidance, while the model may still reason before it.

The mask is applied in the draw, because neither of the server's own ways is exact. Its `response_format` ignores
keywords such as `multipleOf`. Its llguidance allows endless white space, overlooks the spaces of SentencePiece tokens,
and continues unconstrained after an error.

Properties come in the schema's order, and others only if `additionalProperties` asks for them or the schema intersects
objects with `allOf`. The schema applies to the text after the reasoning, for `<think>` tags and the formats of Gemma 4,
Mistral and gpt-oss. Other models write the JSON at once. If llguidance reaches one of its limits, the response ends
there.
"""

from __future__ import annotations

import json
from itertools import groupby

import numpy as np
from numpy.typing import NDArray

from .....protocol.errors import LocalError
from .....protocol.inference import InferTask
from ...text.constrained import GrammarCursor, whitespace_lengths
from ...text.grammar import compilation_error, json_rule
from ...text.grammar_compiler import build_tokenizer, compile_grammar
from .template import ReasoningTags
from .vocabulary import Vocabulary

_CONTROL_TOKEN = b"\xff<%d>"  # llguidance matches a token with this first byte only by its id
_ANY_TEXT = "/(?s:.*)/"
_SPACE = r"/[ \n]{1,4}/?"


class SchemaMask:
    """Forbids the tokens that would break a schema. It follows `tokens`, to which the draw appends."""

    def __init__(self, cursor: GrammarCursor, tokens: list[int]) -> None:
        self._cursor = cursor
        self._tokens = tokens
        self._position = 0

    def __call__(self, logits: NDArray[np.float32]) -> NDArray[np.float32]:
        for token in self._tokens[self._position :]:
            self._cursor.take(token)
        self._position = len(self._tokens)
        return self._cursor.allowed(logits)


class SchemaCompiler:
    """Compiles schemas for one model's vocabulary."""

    def __init__(self, vocabulary: Vocabulary, stop_tokens: tuple[int, ...]) -> None:
        tokens = range(vocabulary.size)
        self._vocabulary = vocabulary
        texts = [vocabulary.spell(token) or _CONTROL_TOKEN % token for token in tokens]
        self._tokenizer = build_tokenizer(texts)
        self._whitespace = whitespace_lengths(texts)
        self._is_end_token = np.array([vocabulary.ends(token) or token in stop_tokens for token in tokens])

    def cursor(self, task: InferTask, tags: ReasoningTags | None, generation_prompt: str) -> GrammarCursor:
        """Return the cursor after the task's prefill. Raises LocalError if the schema or the prefill is invalid.

        `generation_prompt` is the text that opens the assistant's turn. It may begin the reasoning, or skip it.
        """
        rules = "start: answer"
        if tags is not None and tags.end not in generation_prompt:
            rules = self._reasoning_rules(tags, generation_prompt)
        matcher = compile_grammar(f"%llguidance {{}}\n{rules}\nanswer: {json_rule(task.form)}", self._tokenizer)
        if matcher.is_error():
            raise compilation_error(task.form, matcher.get_error())
        prefill = task.begun.lstrip()
        if prefill and not matcher.consume_tokens(self._tokenizer.tokenize_str(prefill)):
            raise LocalError("does not match the JSON schema", field="task.begun", fix="remove one of them")
        return GrammarCursor(matcher, self._is_end_token, self._whitespace)

    def _reasoning_rules(self, tags: ReasoningTags, generation_prompt: str) -> str:
        end = self._literal(tags.end)
        # Text never matches a control token. An end tag that is ordinary text needs a lazy match.
        thoughts = f"thoughts{'' if '<[' in end else '[lazy]'}: {_ANY_TEXT} {end}"
        reasoning = "thoughts" if tags.before_answer else f"thoughts {_SPACE}"
        if tags.start not in generation_prompt:
            reasoning = f"({self._literal(tags.start)} {reasoning})?"
        return f"start: {reasoning} {self._literal(tags.before_answer)} answer\n{thoughts}"

    def _literal(self, tag: str) -> str:
        """Return the Lark expression for a tag, without the spaces that a tokenizer may add."""
        parts = list[str]()
        spell = self._vocabulary.spell
        for is_text, tokens in groupby(self._vocabulary.tokenize(tag, add_special=False), lambda id_: bool(spell(id_))):
            if is_text:
                parts.append(json.dumps(b"".join(map(spell, tokens)).decode().strip()))
            else:
                parts += [f"<[{token}]>" for token in tokens]
        return " ".join(parts)
