"""Turns cases into inference tasks, and their responses into an `Evaluation`. The caller buys the responses."""

from __future__ import annotations

import hashlib
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Annotated, Any, cast

import msgspec
from msgspec import Meta

from .....client.record.scores import Baseline, RunScore
from .....prepare.datasets.eval_cases import CASES_DEFAULT, CaseDraw, EvalCase, TrainedPrompts, without_reasoning
from .....prepare.spec import FinetuneSpec
from .....protocol.errors import LocalError, PromptError
from .....protocol.inference import InferTask, Turn
from .....protocol.language_model import check_task
from .....protocol.limits.compute import PREDICT_MAX
from . import scoring
from .scoring import Metric, Score

CASES_MAX = 10_000
CONCURRENCY_MAX = 4
TRAINED_ON = "The adapter was trained on these prompts, so its score does not show how well it does on new data."
_ANSWER_TOKENS_MAX = 1_024
_REASONING_TOKENS_MAX = 8_192
_SPARE_TOKENS = {"exact": 16, "number": 256}  # A model may work a number out before it states it.
Ask = Callable[[InferTask], Awaitable[tuple[str, bool]]]
"""Returns a response's text, and whether a limit has cut it off."""


class EvalSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of an evaluation. `limit` is the most prompts to ask."""

    columns: str | list[str] | dict[str, str] | None = None
    skip_invalid: bool = False
    metric: Metric | None = None
    limit: Annotated[int, Meta(ge=1, le=CASES_MAX)] = CASES_DEFAULT
    max_tokens: Annotated[int, Meta(ge=1, le=PREDICT_MAX)] | None = None

    def data_spec(self) -> FinetuneSpec:
        """Return the settings that say how a table is read. Raises LocalError."""
        spec = FinetuneSpec.parse({"columns": self.columns} if self.columns else {})
        return spec.updated({"skip_invalid": self.skip_invalid})


@dataclass(frozen=True, slots=True)
class EvaluatedRow:
    """A prompt with its expected answer, and the responses of the baseline and the adapter."""

    place: str
    prompt: str
    expected: str
    base: str
    tuned: str
    is_base_correct: bool
    is_tuned_correct: bool


@dataclass(frozen=True, slots=True)
class Evaluation:
    """The scores of an adapter, of what it started from, and of guessing. Without a verdict, `is_good` is None.

    `base` is the score of the `baseline`, which for a continued run is its starting adapter.
    """

    metric: Metric
    tuned: Score
    base: Score
    guessing: Score
    is_good: bool | None
    verdict: str
    notes: list[str]
    cost_micro_cyx: int
    rows: list[EvaluatedRow] = field(repr=False)
    baseline: Baseline = "base model"

    def __str__(self) -> str:
        title = "exact match" if self.metric == "exact" else "final number"
        before = "base" if self.baseline == "base model" else "start"
        lines = [f"metric    {title}", f"tuned     {self.tuned}", f"{before:10}{self.base}"]
        lines += [f"guessing  {self.guessing.accuracy:.1%} (always the most common answer)"]
        lines.insert(0 if self.is_good is None else len(lines), self.verdict)
        return "\n".join([*lines, *(f"note: {note}" for note in self.notes)])


class TaskQueue:
    """The tasks of one model, which several conversations answer concurrently so that its node can batch them."""

    def __init__(self, tasks: Sequence[InferTask]) -> None:
        self.pending = deque(enumerate(tasks))
        self.responses = dict[int, str]()
        self.cut_off = 0
        self.cut_before_answer = 0
        self.too_long = 0

    async def drain(self, ask: Ask, covers: Callable[[InferTask], bool] = lambda task: True) -> None:
        """Answer tasks as long as `covers` admits the next one. A task that fails returns to the queue."""
        while self.pending and covers(self.pending[0][1]):
            index, task = self.pending.popleft()
            try:
                response, is_cut_off = await ask(task)
                self.responses[index] = without_reasoning(response)
                self.cut_off += is_cut_off
                self.cut_before_answer += is_cut_off and not self.responses[index].strip()
            except PromptError as error:
                if not error.is_too_long:
                    raise
                self.responses[index] = ""
                self.too_long += 1
            finally:
                if index not in self.responses:
                    self.pending.appendleft((index, task))


class Evaluator:
    """One evaluation. Drain `tuned` and `base`, and then take the `result`.

    `draw` returns the cases, without those that it is told were trained on. `source` names them for the user.
    The constructor raises LocalError.
    """

    def __init__(self, draw: Callable[[TrainedPrompts | None], CaseDraw], settings: EvalSettings, source: str) -> None:
        self._draw = draw
        self._settings = settings
        self._source = source
        self.baseline: Baseline = "base model"
        self.cost_micro_cyx = 0
        self.leave_out(None)

    def leave_out(self, trained: TrainedPrompts | None) -> None:
        """Draw the cases again, before any is asked. Raises LocalError."""
        cases, self._notes, self.is_trained_on = self._draw(trained)
        self._cases = cases
        self._answers = [case.expected for case in cases]
        self._metric = self._settings.metric or scoring.metric_for(self._answers)
        longest = max(len(answer.encode()) for answer in self._answers)  # A token has at least one byte.
        answer_tokens = min(longest + _SPARE_TOKENS[self._metric], _ANSWER_TOKENS_MAX)
        reasoning_tokens = min(2 * max(case.reasoning_bytes for case in cases), _REASONING_TOKENS_MAX)
        self._max_tokens = self._settings.max_tokens or reasoning_tokens + answer_tokens
        tasks = list(map(self._task, cases))
        self.tuned = TaskQueue(tasks)
        self.base = TaskQueue(tasks)

    @property
    def progress(self) -> float:
        return (len(self.tuned.responses) + len(self.base.responses)) / (2 * len(self._cases))

    def charge(self, cost_micro_cyx: int) -> None:
        self.cost_micro_cyx += cost_micro_cyx

    def result(self) -> Evaluation:
        rows = [self._row(index, case) for index, case in enumerate(self._cases)]
        tuned = scoring.score_of(sum(row.is_tuned_correct for row in rows), len(rows))
        base = scoring.score_of(sum(row.is_base_correct for row in rows), len(rows))
        guessing = scoring.guessing_score(self._answers, self._metric)
        gains = sum(row.is_tuned_correct and not row.is_base_correct for row in rows)
        losses = sum(row.is_base_correct and not row.is_tuned_correct for row in rows)
        warning = scoring.guessing_warning(tuned, guessing.accuracy) or scoring.base_warning(
            gains, losses, self.baseline
        )
        is_good: bool | None = not warning
        verdict = warning or f"The adapter is better than its {self.baseline}, and better than guessing."
        if reason := self._reason_to_withhold(beats_guessing=max(tuned.low, base.low) > guessing.accuracy):
            is_good = None
            verdict = reason
        notes = list(self._notes)
        for model, queue in ("adapter", self.tuned), (self.baseline, self.base):
            if queue.cut_off:
                notes.append(
                    f"the limit of {self._max_tokens} tokens cut off {queue.cut_off:,} of the {model}'s responses"
                )
        if self.tuned.too_long:
            notes.append(f"prompts that exceed the model's context count as wrong: {self.tuned.too_long:,}")
        return Evaluation(
            self._metric, tuned, base, guessing, is_good, verdict, notes, self.cost_micro_cyx, rows, self.baseline
        )

    def score(self, result: Evaluation, step: int | None = None) -> RunScore:
        """Return what a run's record keeps of the result. `step` is that of a checkpoint."""
        content = msgspec.json.encode([(case.key, case.answer_key.exchange) for case in self._cases])
        return RunScore(
            source=self._source,
            rows=len(self._cases),
            rows_hash=hashlib.sha256(content).hexdigest(),
            step=step,
            metric=result.metric,
            accuracy=result.tuned.accuracy,
            interval=(result.tuned.low, result.tuned.high),
            before=result.base.accuracy,
            baseline=result.baseline,
            guessing=result.guessing.accuracy,
            is_good=result.is_good,
        )

    def _reason_to_withhold(self, *, beats_guessing: bool) -> str:
        if self.is_trained_on:
            return TRAINED_ON
        if not beats_guessing and scoring.is_free_text(self._answers, self._metric):
            return "The answers are free text, so exact match says little. Read the responses to judge them."
        # A base model often goes on after its answer, which is a real fault.
        for model, count in ("adapter", self.tuned.cut_off), (self.baseline, self.base.cut_before_answer):
            if 2 * count > len(self._cases):
                return (
                    f"There is no verdict, since the limit of {self._max_tokens:,} tokens cut off most of the "
                    f"{model}'s responses. Raise max_tokens, or read the responses to see why they do not end."
                )
        return ""

    def _task(self, case: EvalCase) -> InferTask:
        if scoring.compared_value(case.expected, self._metric) is None:
            raise LocalError(f"the answer in {case.place} has no number", field="metric", fix="choose exact")
        turns = [Turn(cast(Any, role), text) for role, text in case.messages]
        task = InferTask(prompts=("",), num_predict=self._max_tokens, temperature_micro=0).with_dialogue(turns)
        try:
            check_task(task)
        except LocalError as error:
            raise LocalError(f"{case.place}: {error.message}", field="data", fix=error.fix) from None
        return task

    def _row(self, index: int, case: EvalCase) -> EvaluatedRow:
        base = self.base.responses[index]
        tuned = self.tuned.responses[index]
        expected = scoring.compared_value(case.expected, self._metric)
        is_correct = (scoring.compared_value(text, self._metric) == expected for text in (base, tuned))
        return EvaluatedRow(case.place, case.messages[-1][1], case.expected, base, tuned, *is_correct)
