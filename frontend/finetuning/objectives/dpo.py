"""Direct preference optimization on pairs of a chosen and a rejected answer, with the tokens and the loss of TRL."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from itertools import takewhile
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional

from ...datasets.class_checks import NOT_AVAILABLE
from ...jobs.class_loss import ITEMS
from ...readers.chat_examples import Changes, Examples, encoded, truncated
from ...readers.chat_forms import (
    MESSAGE_COLUMNS,
    ConversationError,
    as_messages,
    columns_of,
    decoded,
    parse_conversation,
    role_of,
)
from ...readers.chat_records import ChatRecord
from ...readers.chat_template import IGNORED, ChatEncoder, Example
from ..loss import ModelLoss
from ..reference import as_policy, as_reference
from ..settings import BETA, DPO_LEARNING_RATE
from .objective import Objective

_ANSWER_COLUMNS = (("chosen", "rejected"), ("preferred_output", "non_preferred_output"))  # TRL's, OpenAI's
_PROMPT_COLUMNS = ("prompt", "instruction", "question", "input", *MESSAGE_COLUMNS)
_OTHER_ANSWERS = ("completion", "output", "response", "answer")
_FORM = 'write {"prompt": …, "chosen": …, "rejected": …}'
_EQUAL = "left out, because both answers are the same, as far as they are within the maximum length"
_UNTEMPLATED = "joined as plain text without the chat template, as in TRL; to apply it, write them as messages"
_IMPLICIT = "there is no prompt, so the text with which both answers begin is taken as one"
_NO_ANSWER = "trained on an answer that is empty or looks like a missing value, such as NA or nan"
_SLOPE_MIN = 1e-10
"""Is added to the loss's slope by a margin, and is a hundredth of Adam's epsilon. Beyond a margin of about 30, the true
gradient is so small that nodes would stop at a batch of such pairs as at a dead step."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PreferenceLoss(ModelLoss):
    """The mean over a batch's pairs of `-logsigmoid(margin)`. An answer's reward is `beta` times the logarithm of how
    much likelier it is than under the reference model, and the margin is the chosen one's reward less the other's."""

    beta: float

    def __call__(self, module: Any, batch: Mapping[str, Tensor]) -> dict[str, Tensor]:
        model = module.get_base_model()
        with as_reference(module):
            reference, _ = self.log_probabilities(model, batch)
        with as_policy(module):
            policy, other_terms = self.log_probabilities(model, batch)
        # token by token, since the difference of two long sums would lose digits
        rewards = self.beta * self.sums_by_sequence(policy - reference, batch).view(-1, 2)
        margins = rewards[:, 0] - rewards[:, 1]
        present = self.sums_by_sequence(torch.ones_like(reference), batch)[::2] > 0
        pairs = present.sum()

        def mean(values: Tensor) -> Tensor:
            return torch.where(present, values, 0.0).sum() / pairs.clamp(min=1)

        losses = _SLOPE_MIN * (margins.detach() - margins) - functional.logsigmoid(margins)
        return {
            "loss": mean(losses) + other_terms,
            "reward_accuracy": mean((margins > 0).float()),
            "reward_margin": mean(margins.detach()),
            ITEMS: pairs,
        }


def _pairs(record: ChatRecord, encoder: ChatEncoder, changes: Changes) -> Examples:
    columns = columns_of(record.value)
    has_prompt = any(columns.get(name) for name in _PROMPT_COLUMNS)
    shared, answers = _split(columns)
    conversations = [parse_conversation(shared | {"completion": answer}) for answer in answers]
    changes.count(record, "preference pair", conversations[0].unused_columns)
    sides = list[Example]()
    for conversation in conversations:
        if conversation.is_completion and not conversation.tools:
            prompt, answer = (one["content"] for one in conversation.messages)
            changes.add(_UNTEMPLATED, record, encoder.has_template and not encoder.special.has_header(prompt))
            changes.add(_IMPLICIT, record, not has_prompt)
            changes.add(_NO_ANSWER, record, answer.strip() in NOT_AVAILABLE)
            sides.append(encoder.plain(prompt, answer))
        else:
            sides += encoded(conversation, record, encoder, changes)
    if len(sides) != 2:
        raise ConversationError(": the chat template rewrites earlier turns of an answer", "give answers of one turn")
    sides = truncated(_from_one_start(sides), record, changes)
    equal = len(sides) == 2 and sides[0].tokens == sides[1].tokens
    changes.add(_EQUAL, record, equal)
    return [tuple(sides)] if len(sides) == 2 and not equal else []


def _from_one_start(sides: list[Example]) -> list[Example]:
    """If the prompt's last token merges with the start of one answer, it counts as part of both."""
    starts = [next((at for at, label in enumerate(one.labels) if label != IGNORED), len(one.labels)) for one in sides]
    first = min(starts)
    return [
        Example(one.tokens, [*one.labels[:first], *one.tokens[first:start], *one.labels[start:]])
        for one, start in zip(sides, starts, strict=True)
    ]


def _split(columns: dict[str, Any]) -> tuple[dict[str, Any], list[Any]]:
    """Columns that are a conversation with a completion, and the two completions."""
    named = [names for names in _ANSWER_COLUMNS if columns.keys() & names]
    if missing := [name for name in named[0] if name not in columns]:
        raise ConversationError(f" has no {missing[0]}", _FORM)
    answers = [columns.pop(name) for name in named[0]]
    if others := [name for name in (*_OTHER_ANSWERS, *named[-1]) if columns.get(name)]:
        raise ConversationError(f" is ambiguous: it has {named[0][0]} and {others[0]}", "remove one of them")
    if isinstance(nested := decoded(columns.get("input")), Mapping) and "messages" in nested:  # OpenAI's
        del columns["input"]
        columns |= {key: one for key, one in nested.items() if one is not None and key != "parallel_tool_calls"}
    chosen, rejected = map(as_messages, answers)
    if (chosen is None) != (rejected is None):
        raise ConversationError(" has one answer as messages and the other as text", "write both alike")
    name = next((name for name in _PROMPT_COLUMNS if columns.get(name) not in (None, "", [])), None)
    if chosen is not None and rejected is not None and not all(map(_begins_with_answer, (chosen, rejected))):
        shared = min(_common_start(chosen, rejected), len(chosen) - 1, len(rejected) - 1)
        prompt = chosen[:shared]
        answers = [chosen[shared:], rejected[shared:]]
        if not shared or not all(map(_begins_with_answer, answers)):
            raise ConversationError(": its two conversations differ before the answer", "give both the same prompt")
        given = as_messages(columns.pop("prompt", None))  # a text only repeats the question, as in UltraFeedback
        if given is not None and given != prompt[: len(given)]:
            raise ConversationError(" is ambiguous: its answers have a prompt of their own", "remove one of the two")
    elif name is not None:
        prompt = columns.pop(name)
        if name != "prompt" and as_messages(prompt) is None:  # Alpaca's and Orca's columns are turns of a chat
            context = [columns.pop(one) for one in ("input", "context") if columns.get(one)]
            prompt = [{"role": "user", "content": "\n\n".join(map(str, [prompt, *context]))}]
    elif all(isinstance(answer, str) for answer in answers) and chosen is None:
        shared = min(_common_start(*answers), *(max(len(one) - 1, 0) for one in answers))
        shared -= answers[0][:shared].endswith(" ") and answers[0][shared] != answers[1][shared : shared + 1]
        prompt = answers[0][:shared]
        answers = [answer[shared:] for answer in answers]
    else:
        raise ConversationError(" has no prompt", _FORM)
    # beside a prompt, a column of messages repeats the chosen conversation
    return {key: one for key, one in columns.items() if key not in MESSAGE_COLUMNS} | {"prompt": prompt}, answers


def _begins_with_answer(messages: list[Mapping[str, Any]]) -> bool:
    return role_of(messages[0]) in ("assistant", "gpt", "model", "function_call")


def _common_start(one: Any, other: Any) -> int:
    return sum(1 for _ in takewhile(lambda pair: pair[0] == pair[1], zip(one, other, strict=False)))


DPO = Objective(
    title="direct preference optimization (DPO)",
    noun="preference pairs",
    columns=frozenset(name for names in _ANSWER_COLUMNS for name in names),
    examples=_pairs,
    loss=lambda settings: PreferenceLoss(beta=settings.beta or BETA),
    learning_rate=DPO_LEARNING_RATE,
    sequences=("chosen", "rejected"),
    settings=("beta",),
    uses_reference=True,
)
