"""Turns cases into inference tasks, and their responses into an `Evaluation`. The caller buys the responses.

An adapter is asked as it was trained. A base model has never seen the task, so it would score 0 on any classification,
and every adapter would beat it. It is therefore told the names of the classes, and its response is constrained to one
of them, as a JSON string. The closing quote tells "card" from "card_fee".
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Any, cast

import msgspec
from msgspec import Meta

from .....client.record.scores import Baseline, RunScore
from .....prepare.datasets.eval_cases import CASES_DEFAULT, CaseDraw, EvalCase, without_reasoning
from .....prepare.spec import FinetuneSpec
from .....protocol.errors import LocalError
from .....protocol.inference import InferTask, Turn
from .....protocol.language_model import check_task
from .....protocol.limits.compute import PREDICT_MAX
from . import scoring
from .results import EvaluatedRow, Evaluation
from .scoring import Metric

if TYPE_CHECKING:
    from .stored import Response

CASES_MAX = 10_000
TRAINED_ON = "The adapter was trained on these prompts, so its score does not show how well it does on new data."
_ANSWER_TOKENS_MAX = 1_024
_REASONING_TOKENS_MAX = 8_192
_SPARE_TOKENS = {"exact": 16, "number": 256}  # A model may work a number out before it states it.
_CHOICE_REASONING_TOKENS = 1_024  # for a model that cannot be kept from reasoning; any other stops after the name
_CHOICE_PROMPT = "Answer with exactly one of these classes: {names}.\n\n{prompt}"


class EvalSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of an evaluation. `limit` is the most prompts to ask."""

    columns: str | list[str] | dict[str, str] | None = None
    system: str | None = None
    skip_invalid: bool = False
    metric: Metric | None = None
    limit: Annotated[int, Meta(ge=1, le=CASES_MAX)] = CASES_DEFAULT
    max_tokens: Annotated[int, Meta(ge=1, le=PREDICT_MAX)] | None = None

    def data_spec(self) -> FinetuneSpec:
        """Return the settings that say how a table is read. Raises LocalError."""
        spec = FinetuneSpec.parse({"columns": self.columns} if self.columns else {})
        return spec.updated({"skip_invalid": self.skip_invalid, "system": self.system})


@dataclass(frozen=True, slots=True)
class Subject:
    """A run that is evaluated. `system` is the system message of its training, and `step` that of a checkpoint."""

    name: str
    system: str = ""
    baseline: Baseline = "base model"
    step: int | None = None


class Evaluator:
    """Scores runs on the same cases, which `source` names for the user. The constructor raises LocalError."""

    def __init__(self, draw: CaseDraw, settings: EvalSettings, source: str) -> None:
        self.draw = draw
        self.source = source
        self._settings = settings
        self._answers = [case.expected for case in draw.cases]
        self._metric = settings.metric or scoring.metric_for(self._answers)
        for case in draw.cases:
            if scoring.compared_value(case.expected, self._metric) is None:
                raise LocalError(f"the answer in {case.place} has no number", field="metric", fix="choose exact")
        longest = max(len(text.encode()) for text in (*self._answers, *draw.classes))  # A token has at least one byte.
        answer_tokens = min(longest + _SPARE_TOKENS[self._metric], _ANSWER_TOKENS_MAX)
        reasoning_tokens = min(2 * max(case.reasoning_bytes for case in draw.cases), _REASONING_TOKENS_MAX)
        self._max_tokens = settings.max_tokens or reasoning_tokens + answer_tokens

    def tasks(self, subject: Subject) -> tuple[list[InferTask], list[InferTask]]:
        """Return the tasks for a run's adapter, and those for its baseline. Raises LocalError."""
        tuned_cases = [case.with_system(self._settings.system or subject.system) for case in self.draw.cases]
        base_cases = [case.with_system(self._base_system(subject)) for case in self.draw.cases]
        return (
            [_task(case, self._max_tokens, ()) for case in tuned_cases],
            [_task(case, self._base_max_tokens(subject), self._choices(subject)) for case in base_cases],
        )

    def result(
        self,
        subject: Subject,
        tuned_responses: Sequence[Response],
        base_responses: Sequence[Response],
        cost_micro_cyx: int = 0,
        notes: Sequence[str] = (),
    ) -> Evaluation:
        """Score the responses to a run's `tasks`."""
        choices = self._choices(subject)
        rows = [
            self._row(case, _answer_of(base, is_choice=bool(choices)), _answer_of(tuned, is_choice=False))
            for case, base, tuned in zip(self.draw.cases, base_responses, tuned_responses, strict=True)
        ]
        tuned_marks = [row.is_tuned_correct for row in rows]
        base_marks = [row.is_base_correct for row in rows]
        tuned = scoring.score_of(sum(tuned_marks), len(rows))
        base = scoring.score_of(sum(base_marks), len(rows))
        guessing = scoring.guessing_score(self._answers, self._metric)
        warning = scoring.guessing_warning(tuned, guessing.accuracy) or scoring.base_warning(
            scoring.clear_difference(tuned_marks, base_marks), subject.baseline
        )
        is_good: bool | None = not warning
        verdict = warning or f"The adapter is better than its {subject.baseline}, and better than guessing."
        beats_guessing = max(tuned.low, base.low) > guessing.accuracy
        reason = self._reason_to_withhold(subject, tuned_responses, base_responses, beats_guessing=beats_guessing)
        if reason := reason or ("" if warning else self._unfairness(subject, base_responses)):
            is_good = None
            verdict = reason
        all_notes = [
            *self.draw.notes,
            *self._system_notes(),
            *_response_notes("adapter", tuned_responses, self._max_tokens),
            *_response_notes(subject.baseline, base_responses, self._base_max_tokens(subject)),
            *notes,
        ]
        return Evaluation(
            metric=self._metric,
            tuned=tuned,
            base=base,
            guessing=guessing,
            is_good=is_good,
            verdict=verdict,
            notes=all_notes,
            cost_micro_cyx=cost_micro_cyx,
            rows=rows,
            baseline=subject.baseline,
            base_prompting=self._how_asked(subject),
            classes=list(choices),
            name=subject.name,
        )

    def score(self, subject: Subject, result: Evaluation) -> RunScore:
        """Return what a run's record keeps of its result. A score under another system message replaces no other."""
        content = msgspec.json.encode([(case.key, case.answer_key.exchange) for case in self.draw.cases])
        system = "" if self._settings.system == subject.system else self._settings.system or ""
        return RunScore(
            source=f"{self.source} with another system message" if system else self.source,
            rows=len(result.rows),
            rows_hash=hashlib.sha256(content + system.encode()).hexdigest(),
            step=subject.step,
            metric=result.metric,
            accuracy=result.tuned.accuracy,
            interval=(result.tuned.low, result.tuned.high),
            before=result.base.accuracy,
            baseline=result.baseline,
            guessing=result.guessing.accuracy,
            is_good=result.is_good,
        )

    def _choices(self, subject: Subject) -> tuple[str, ...]:
        return self.draw.classes if subject.baseline == "base model" else ()

    def _base_system(self, subject: Subject) -> str:
        """Return the baseline's system message. A starting adapter has that of its own training as its default."""
        return self._settings.system or (subject.system if subject.baseline == "base model" else "")

    def _base_max_tokens(self, subject: Subject) -> int:
        return self._settings.max_tokens or self._max_tokens + _CHOICE_REASONING_TOKENS * bool(self._choices(subject))

    def _how_asked(self, subject: Subject) -> str:
        origin = "given" if self._settings.system else "run's"
        has_system = self._base_system(subject) and not all(case.has_system for case in self.draw.cases)
        system = f" with the {origin} system message" if has_system else ""
        if choices := self._choices(subject):
            return (
                f"The base model got the prompts{system}, was told the {len(choices)} classes, and had to choose one."
            )
        if subject.baseline == "starting adapter" and not system:
            return "The starting adapter got the prompts as in its own training."
        return f"The {subject.baseline} got the same prompts as the adapter{system and ',' + system}."

    def _system_notes(self) -> list[str]:
        count = sum(case.has_system for case in self.draw.cases) if self._settings.system else 0
        return [f"{count:,} prompts have a system message of their own, and keep it"] if count else []

    def _reason_to_withhold(
        self, subject: Subject, tuned: Sequence[Response], base: Sequence[Response], *, beats_guessing: bool
    ) -> str:
        if self.draw.is_trained_on:
            return TRAINED_ON
        if not (beats_guessing or self.draw.classes) and scoring.is_free_text(self._answers, self._metric):
            return "The answers are free text, so exact match says little. Read the responses to judge them."
        if _are_most([response.is_too_long for response in base]):
            return f"There is no verdict, since most prompts exceed the {subject.baseline}'s context."
        # A base model often goes on after its answer, which is a real fault.
        is_unanswered = [response.is_cut_off and not without_reasoning(response.text).strip() for response in base]
        for model, is_cut_off, limit in (
            ("adapter", [response.is_cut_off for response in tuned], self._max_tokens),
            (subject.baseline, is_unanswered, self._base_max_tokens(subject)),
        ):
            if _are_most(is_cut_off):
                return (
                    f"There is no verdict, since the limit of {limit:,} tokens cut off most of the "
                    f"{model}'s responses. Read the responses to see why, before you raise --max-tokens."
                )
        return ""

    def _unfairness(self, subject: Subject, base: Sequence[Response]) -> str:
        """Return a sentence if the base model was not told the task, and mostly talks on instead of answering."""
        is_told = self._choices(subject) or self._base_system(subject) or any(c.has_system for c in self.draw.cases)
        if is_told or subject.baseline != "base model" or not _are_most([response.is_cut_off for response in base]):
            return ""
        return (
            "The adapter is better than guessing. The comparison with its base model is unfair: that was not told the "
            "task, and most of its responses were cut off. Describe the task in a system message (--system)."
        )

    def _row(self, case: EvalCase, base: str, tuned: str) -> EvaluatedRow:
        expected = scoring.compared_value(case.expected, self._metric)
        is_correct = (scoring.compared_value(text, self._metric) == expected for text in (base, tuned))
        return EvaluatedRow(case.place, case.messages[-1][1], case.expected, base, tuned, *is_correct)


def _task(case: EvalCase, max_tokens: int, choices: Sequence[str]) -> InferTask:
    """Return a case's task. The choices are in the user's message, since not every template has a system role."""
    turns = [Turn(cast(Any, role), text) for role, text in case.messages]
    form = ""
    if choices:
        names = json.dumps(choices, ensure_ascii=False)
        form = f'{{"enum": {names}}}'
        turns[-1] = Turn("user", _CHOICE_PROMPT.format(names=names[1:-1], prompt=turns[-1].text))
    task = InferTask(prompts=("",), num_predict=max_tokens, form=form).with_dialogue(turns)
    try:
        check_task(task)
    except LocalError as error:
        raise LocalError(f"{case.place}: {error.message}", field="data", fix=error.fix) from None
    return task


def _answer_of(response: Response, *, is_choice: bool) -> str:
    text = without_reasoning(response.text)
    with suppress(msgspec.DecodeError, UnicodeEncodeError):  # A choice that was cut off stays as it is.
        return msgspec.json.decode(text, type=str) if is_choice else text
    return text


def _response_notes(model: str, responses: Sequence[Response], max_tokens: int) -> list[str]:
    notes = []
    if count := sum(response.is_cut_off for response in responses):
        notes.append(f"the limit of {max_tokens:,} tokens cut off {count:,} of the {model}'s responses")
    if count := sum(response.is_too_long for response in responses):
        notes.append(f"prompts that exceed the {model}'s context count as wrong: {count:,}")
    return notes


def _are_most(flags: Sequence[bool]) -> bool:
    return 2 * sum(flags) > len(flags)
