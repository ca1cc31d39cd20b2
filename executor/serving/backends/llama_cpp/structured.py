"""Builds the llguidance grammar of a structured response, which lets the model reason before it writes JSON.

The server's own `response_format` is not used, because it silently ignores keywords such as `multipleOf`.
"""

from __future__ import annotations

import json
from itertools import groupby

from .....protocol.errors import LocalError
from .....protocol.inference import InferTask
from ....text.grammar import json_rule, lark_grammar
from ....text.grammar_compiler import build_tokenizer, compile_grammar
from .template import ReasoningTags
from .vocabulary import Vocabulary

# With forcing, a SentencePiece tokenizer would put a space before each fixed text, such as a property's name.
_HEADER = '%llguidance {"no_forcing": true}'
_ANY_TEXT = "/(?s:.*)/"
_SPACE = r"/[ \n]{1,4}/?"


def response_grammar(
    task: InferTask, vocabulary: Vocabulary, tags: ReasoningTags | None, generation_prompt: str
) -> dict[str, str]:
    """Return the request fields that constrain a response to the task's schema.

    `generation_prompt` is the text with which the template opens the assistant's turn, up to the prefill if any.
    """
    if task.begun:
        # The server advances a grammar of this type over the generation prompt and the prefill.
        rules = f"start: {_literal(generation_prompt, vocabulary)} {_SPACE} answer"
        return {"grammar": _grammar(rules, task), "grammar_type": "tool_calls"}
    if tags is None or tags.end in generation_prompt:
        return {"grammar": _grammar("start: answer", task)}
    end = _literal(tags.end, vocabulary)
    # Text never matches a control token. An end tag that is ordinary text needs a lazy match.
    thoughts = f"thoughts{'' if '<[' in end else '[lazy]'}: {_ANY_TEXT} {end}"
    reasoning = "thoughts" if tags.before_answer else f"thoughts {_SPACE}"
    if tags.start not in generation_prompt:
        reasoning = f"({_literal(tags.start, vocabulary)} {reasoning})?"
    rules = f"start: {reasoning} {_literal(tags.before_answer, vocabulary)} answer\n{thoughts}"
    return {"grammar": _grammar(rules, task)}


def _grammar(rules: str, task: InferTask) -> str:
    return f"{_HEADER}\n{rules}\nanswer: {json_rule(task.form)}"


def _literal(text: str, vocabulary: Vocabulary) -> str:
    """Return the Lark expression for a text. Control tokens have to be named by their ids."""
    parts = list[str]()
    tokens = vocabulary.tokenize(text, add_special=False)
    for is_text, group in groupby(tokens, key=lambda token: bool(vocabulary.detokenize(token))):
        if not is_text:
            parts += [f"<[{token}]>" for token in group]
        elif literal := b"".join(map(vocabulary.detokenize, group)).decode(errors="replace"):
            parts.append(json.dumps(literal, ensure_ascii=False))
    return " ".join(parts)


class SchemaGuard:
    """Checks a streamed response against its schema, since llama.cpp continues unconstrained after a grammar error."""

    def __init__(self, task: InferTask) -> None:
        """Start after the task's prefill. Raises LocalError if that does not match the schema."""
        self._matcher = compile_grammar(lark_grammar(task.form), build_tokenizer(()))
        self._has_started = False
        if not self._accepts(task.begun):
            raise LocalError("does not match the JSON schema", field="task.begun", fix="remove one of them")

    def check(self, text: str, *, is_complete: bool = False) -> None:
        """Advance over the next part of the response. Raises LocalError if it breaks the schema."""
        if not self._accepts(text) or (is_complete and not self._matcher.is_accepting()):
            raise LocalError("llama.cpp cannot enforce it for this model", field="task.form", fix="simplify the schema")

    def _accepts(self, text: str) -> bool:
        if not self._has_started:
            text = text.lstrip()
            self._has_started = bool(text)
        if not text or (text.isspace() and self._matcher.is_accepting()):
            return True
        return self._matcher.consume_tokens(list(text.encode()))
