"""Direct preference optimization on pairs of a chosen and a rejected answer. The loss matches TRL's."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional

from ...datasets.class_checks import NOT_AVAILABLE
from ...jobs.class_loss import ITEMS
from ...readers.chat_examples import Changes, Examples, add_encoding_notes, encode_conversation, truncate_examples
from ...readers.chat_forms import (
    MESSAGE_COLUMNS,
    PREFERENCE_COLUMNS,
    PROMPT_COLUMNS,
    ConversationError,
    as_messages,
    begins_with_answer,
    check_messages,
    filled_columns,
    parse_conversation,
)
from ...readers.chat_records import ChatRecord
from ...readers.chat_rendering import common_prefix
from ...readers.chat_template import IGNORED, ChatEncoder, Example
from ...readers.nested_cells import decode_cell
from ...spec.finetune import BETA, DPO_LEARNING_RATE
from ..loss import ModelLoss
from ..reference import as_policy, as_reference
from .objective import Objective

_PROMPT_COLUMNS = (*PROMPT_COLUMNS, *MESSAGE_COLUMNS)
_OTHER_ANSWERS = ("completion", "output", "response", "answer")
_FORMAT_FIX = 'write {"prompt": …, "chosen": …, "rejected": …}'
_EQUAL = "left out, because both answers are the same, as far as they are within the maximum length"
_UNTEMPLATED = "joined as plain text without the chat template, as in TRL; to apply it, give a prompt"
_IMPLICIT = "there is no prompt, so the text with which both answers begin is taken as one"
_NO_ANSWER = "trained on an answer that is empty or looks like a missing value, such as NA or nan"
_SLOPE_MIN = 1e-10
"""A constant added to the loss's slope with respect to each margin: one hundredth of Adam's epsilon.

Above a margin of about 30 the true gradient is so small that nodes would treat a batch of such pairs as a dead step,
and stop.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class PreferenceLoss(ModelLoss):
    """The mean of `-logsigmoid(margin)` over the pairs of a batch.

    An answer's reward is `beta` times its log-likelihood ratio between the policy and the reference model. The margin
    is the chosen answer's reward minus the rejected answer's.
    """

    beta: float

    def __call__(self, module: Any, batch: Mapping[str, Tensor]) -> dict[str, Tensor]:
        model = module.get_base_model()
        with as_reference(module):
            reference, _ = self.log_probabilities(model, batch)
        with as_policy(module):
            policy, other_terms = self.log_probabilities(model, batch)
        # Subtract per token, because the difference of two long sums would lose precision.
        rewards = self.beta * self.sums_by_sequence(policy - reference, batch).view(-1, 2)
        margins = rewards[:, 0] - rewards[:, 1]
        is_pair = self.sums_by_sequence(torch.ones_like(reference), batch)[::2] > 0
        pairs = is_pair.sum()

        def mean(values: Tensor) -> Tensor:
            return torch.where(is_pair, values, 0.0).sum() / pairs.clamp(min=1)

        losses = _SLOPE_MIN * (margins.detach() - margins) - functional.logsigmoid(margins)
        return {
            "loss": mean(losses) + other_terms,
            "reward_accuracy": mean((margins > 0).float()),
            "reward_margin": mean(margins.detach()),
            ITEMS: pairs,
        }


def _encode_pair(record: ChatRecord, encoder: ChatEncoder, changes: Changes) -> Examples:
    columns = filled_columns(record.value)
    has_prompt = any(columns.get(name) for name in _PROMPT_COLUMNS)
    shared, answers = _split(columns)
    conversations = [parse_conversation(shared | {"completion": answer}) for answer in answers]
    changes.count(record, "preference pair", conversations)
    examples = list[Example]()
    for conversation in conversations:
        # A prompt that is only the answers' common beginning may end in the middle of a turn.
        uses_template = has_prompt and encoder.has_template and not encoder.special.is_formatted(conversation)
        if conversation.is_completion and not conversation.tools and not uses_template:
            prompt, answer = (message["content"] for message in conversation.messages)
            changes.add(_UNTEMPLATED, record, encoder.has_template and not encoder.special.has_header(prompt))
            changes.add(_IMPLICIT, record, not has_prompt)
            changes.add(_NO_ANSWER, record, answer.strip() in NOT_AVAILABLE)
            examples.append(encoder.plain(prompt, answer))
            add_encoding_notes(examples[-1:], record, changes)
        else:
            examples += encode_conversation(conversation, record, encoder, changes, conversations)
    if len(examples) != 2:
        raise ConversationError(": the chat template rewrites earlier turns of an answer", "give answers of one turn")
    examples = truncate_examples(_align_label_starts(examples), record, changes, is_pair=True)
    equal = len(examples) == 2 and examples[0].tokens == examples[1].tokens
    changes.add(_EQUAL, record, equal)
    return [tuple(examples)] if len(examples) == 2 and not equal else []


def _align_label_starts(examples: list[Example]) -> list[Example]:
    """Make the labels of both answers start at the same token.

    If the prompt's last token merges with the start of one answer, that position is labelled in both.
    """
    starts = [
        next((index for index, label in enumerate(example.labels) if label != IGNORED), len(example.labels))
        for example in examples
    ]
    first = min(starts)
    return [
        Example(example.tokens, [*example.labels[:first], *example.tokens[first:start], *example.labels[start:]])
        for example, start in zip(examples, starts, strict=True)
    ]


def _split(columns: dict[str, Any]) -> tuple[dict[str, Any], list[Any]]:
    """Split a record into the columns that both answers share, including the prompt, and the two answers."""
    answer_columns = [names for names in PREFERENCE_COLUMNS if columns.keys() & names]
    if missing := [name for name in answer_columns[0] if name not in columns]:
        raise ConversationError(f" has no {missing[0]}", _FORMAT_FIX)
    for column in (*_PROMPT_COLUMNS, *answer_columns[0]):
        if as_messages(columns.get(column)) is None:
            check_messages(columns.get(column), column)
    answers = [columns.pop(name) for name in answer_columns[0]]
    if others := [name for name in (*_OTHER_ANSWERS, *answer_columns[-1]) if columns.get(name)]:
        raise ConversationError(f" is ambiguous: it has {answer_columns[0][0]} and {others[0]}", "remove one of them")
    if isinstance(nested := decode_cell(columns.get("input")), Mapping) and "messages" in nested:  # OpenAI's
        del columns["input"]
        columns |= {key: value for key, value in nested.items() if value is not None and key != "parallel_tool_calls"}
    chosen, rejected = map(as_messages, answers)
    if (chosen is None) != (rejected is None):
        raise ConversationError(" has one answer as messages and the other as text", "write both alike")
    name = next((name for name in _PROMPT_COLUMNS if columns.get(name) not in (None, "", [])), None)
    if chosen is not None and rejected is not None and not all(map(begins_with_answer, (chosen, rejected))):
        prefix_length = min(common_prefix(chosen, rejected), len(chosen) - 1, len(rejected) - 1)
        prompt = chosen[:prefix_length]
        answers = [chosen[prefix_length:], rejected[prefix_length:]]
        if not prefix_length or not all(map(begins_with_answer, answers)):
            raise ConversationError(": its two conversations differ before the answer", "give both the same prompt")
        # A plain-text prompt only repeats the question, as in UltraFeedback.
        explicit_prompt = as_messages(columns.pop("prompt", None))
        if explicit_prompt is not None and explicit_prompt != prompt[: len(explicit_prompt)]:
            raise ConversationError(" is ambiguous: its answers have a prompt of their own", "remove one of the two")
    elif name is not None:
        prompt = columns.pop(name)
        if name != "prompt" and as_messages(prompt) is None:  # Alpaca's and Orca's columns are turns of a chat
            context = [columns.pop(value) for value in ("input", "context") if columns.get(value)]
            prompt = [{"role": "user", "content": "\n\n".join(map(str, [prompt, *context]))}]
    elif all(isinstance(answer, str) for answer in answers) and chosen is None:
        prefix_length = min(common_prefix(*answers), *(max(len(value) - 1, 0) for value in answers))
        prefix_length -= (
            answers[0][:prefix_length].endswith(" ")
            and answers[0][prefix_length] != answers[1][prefix_length : prefix_length + 1]
        )
        prompt = answers[0][:prefix_length]
        answers = [answer[prefix_length:] for answer in answers]
    else:
        raise ConversationError(" has no prompt", _FORMAT_FIX)
    # If there is a prompt, a messages column usually repeats the chosen conversation. The audit reports any other.
    return {key: value for key, value in columns.items() if key not in MESSAGE_COLUMNS} | {"prompt": prompt}, answers


DPO = Objective(
    title="direct preference optimization (DPO)",
    noun="preference pairs",
    columns=frozenset(name for names in PREFERENCE_COLUMNS for name in names),
    examples=_encode_pair,
    loss=lambda settings: PreferenceLoss(beta=settings.beta or BETA),
    learning_rate=DPO_LEARNING_RATE,
    sequences=("chosen", "rejected"),
    settings=("beta",),
    uses_reference=True,
)
