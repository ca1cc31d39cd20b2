"""Evaluates a training's adapter in the background, and keeps its score and its responses in the run's record."""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

import trio

from ....client.limits import JOBS_LISTED_MAX
from ....client.record.lineage import start_of
from ....client.record.scores import VALIDATION_SET, add_score
from ....client.record.store import CASES_DOCUMENT, RunRecord
from ....client.requester.offline import Offline
from ....extensions.serving.buyer.evaluation.buying import RESUMING, Observer, Responses
from ....extensions.serving.buyer.evaluation.evaluator import EvalSettings, Evaluator, Subject
from ....extensions.serving.buyer.evaluation.results import Evaluation
from ....extensions.serving.buyer.evaluation.scoring import is_free_text, metric_for
from ....extensions.serving.buyer.evaluation.trained import trained_prompts
from ....prepare.datasets.answer_classes import classes_of
from ....prepare.datasets.eval_cases import CASES_DEFAULT, CLASSES_DOCUMENT, CaseDraw, EvalCase, TrainedPrompts
from ....protocol.bounded_dict import BoundedDict
from ....protocol.errors import CyxError, LocalError
from ....protocol.inference import InferTask
from ....protocol.units import JobId
from ....scheduler.wire.supervision import supervised
from ...auth.keys import Key
from ...capture.process import CaptureProcess
from ...refusals import Refused
from ...runs.key_models import START_SUFFIX
from ...runs.sources import with_local_paths
from ...runs.stored import KeyRuns
from ...runs.training import Training
from .objects import EvaluationState
from .outputs import find_output

_RESULT_DOCUMENT = "evaluation"
_STARTED_DOCUMENT = "evaluation_started"  # true from its start until it has a result, fails or is stopped
_INTERRUPTED = "The evaluation was interrupted before it had a result, for example by a restart. Start it again."
_FREE_TEXT_CASES = 10  # Long responses take long, and are there to be read.
Buy = Callable[[Key, Sequence[tuple[str, Sequence[InferTask]]], str, Observer], Awaitable[Responses]]


class EvaluationFields(EvalSettings, frozen=True, kw_only=True):
    """`data` is a source as in a run's settings. Without it, the run's held-out prompts are asked."""

    data: str = ""


@dataclass(slots=True)
class _ActiveEvaluation:
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    ended: trio.Event = field(default_factory=trio.Event)
    progress: float = 0.0
    waiting: str = ""


class Evaluations:
    """The evaluations of all keys, at most one per training. `buy` charges the responses to a key."""

    def __init__(self, buy: Buy) -> None:
        self._buy = buy
        self._active = dict[str, _ActiveEvaluation]()
        self._errors = BoundedDict[str, str](JOBS_LISTED_MAX)
        self._reading = trio.Lock()

    def state(self, training: Training) -> EvaluationState:
        record = training.record
        active = self._active.get(training.id)
        is_interrupted = active is None and record is not None and record.document(_STARTED_DOCUMENT, bool)
        return EvaluationState(
            prompts=0 if record is None else len(_held_out_draw(record).cases),
            is_free=_has_test_funds(training),
            is_active=active is not None,
            progress=active.progress if active else 0.0,
            waiting=active.waiting if active else "",
            error=self._errors.get(training.id, _INTERRUPTED if is_interrupted else ""),
            result=None if record is None else record.document(_RESULT_DOCUMENT, Evaluation),
        )

    def start(self, training: Training, fields: EvaluationFields) -> None:
        """Start an evaluation. Raises LocalError."""
        model = find_output(training, None, is_adapter=True).chat_model
        fields.data_spec()
        if training.id in self._active:
            raise Refused(409, "is being evaluated", field="run_id", fix="wait, or stop the evaluation")
        if training.record is None:
            raise LocalError("has no record for the result", field="run_id", fix="use cyxnode eval")
        if not (fields.data or _held_out_draw(training.record).cases):
            raise LocalError("is needed, since the run has no held-out prompts", field="data", fix="give a file's id")
        self._errors.pop(training.id, None)
        self._active[training.id] = _ActiveEvaluation()
        training.session.nursery.start_soon(supervised, JobId(b""), self._run, training, model, fields)

    async def stop(self, training: Training) -> None:
        if (active := self._active.get(training.id)) is not None:
            active.scope.cancel()
            await active.ended.wait()

    async def _run(self, training: Training, model: str, fields: EvaluationFields) -> None:
        active = self._active[training.id]
        record = training.record
        runs = training.runs
        assert record is not None
        try:
            record.set_documents({_STARTED_DOCUMENT: True})
            with active.scope:
                trained = trained_prompts(record)
                if fields.data:
                    source, draw = await self._read(runs, trained, fields)
                else:
                    source, draw = VALIDATION_SET, _held_out_draw(record, fields.limit)
                evaluator = Evaluator(draw, fields, source)
                subject = Subject(model, trained.system, "starting adapter" if start_of(record) else "base model")
                result = await self._evaluate(training, subject, evaluator)
                add_score(record, evaluator.score(subject, result))
                record.set_documents({_RESULT_DOCUMENT: result})
            if active.scope.cancelled_caught:
                self._errors[training.id] = "The evaluation was stopped."
            record.set_documents({_STARTED_DOCUMENT: False})
        except CyxError as error:
            cause = runs.public_error(error, {"data": fields.data}) if isinstance(error, LocalError) else error
            self._errors[training.id] = str(cause)
            with suppress(CyxError):  # The record itself may be the cause, which has just been reported.
                record.set_documents({_STARTED_DOCUMENT: False})
        finally:
            del self._active[training.id]
            active.ended.set()
            record.close()

    async def _evaluate(self, training: Training, subject: Subject, evaluator: Evaluator) -> Evaluation:
        active = self._active[training.id]
        baseline = f"{subject.name}:base" if subject.baseline == "base model" else training.id + START_SUFFIX

        def on_progress(fraction: float) -> None:
            active.progress = fraction
            active.waiting = ""

        def on_stage(label: str, text: str) -> None:
            active.waiting = "" if label == RESUMING else f"{label.capitalize()}: {text}"

        requests = list(zip((subject.name, baseline), evaluator.tasks(subject), strict=True))
        what = f"{subject.name} on {evaluator.source}"
        bought = await self._buy(training.runs.key, requests, what, Observer(on_stage, on_progress=on_progress))
        tuned, base = bought.responses
        return evaluator.result(subject, tuned, base, bought.cost_micro_cyx, bought.notes)

    async def _read(self, runs: KeyRuns, trained: TrainedPrompts, fields: EvaluationFields) -> tuple[str, CaseDraw]:
        """Return a source's name and its cases. Another process reads it, since it may unpack to any size."""
        spec = await trio.to_thread.run_sync(with_local_paths, fields.data_spec().updated({"data": fields.data}), runs)
        folder = runs.work_folder(f"evaluation-{secrets.token_hex(12)}")
        async with self._reading:
            process = CaptureProcess(folder, lambda note: None)
            draw: CaseDraw = await process.call_once("read_cases", spec, fields.limit, trained)
        uploads = runs.files.records
        name = uploads.get(fields.data).filename if uploads.has(fields.data) else fields.data
        if draw.is_trained_on:
            message = f"the run was trained on the prompts of {name}, so a score would not show what it has learnt"
            raise LocalError(message, field="data", fix="give a file with other prompts")
        return name, draw._replace(notes=[f"the prompts are from {name}", *map(runs.without_paths, draw.notes)])


def _has_test_funds(training: Training) -> bool:
    """Return whether the connected network is a group's. It may differ from the one that the home has joined."""
    try:
        party = training.session.service.party
        return party.policy.is_group
    except Offline:
        return False


def _held_out_draw(record: RunRecord, limit: int = CASES_DEFAULT) -> CaseDraw:
    cases = record.document(CASES_DOCUMENT, list[EvalCase]) or []
    answers = [case.expected for case in cases]
    classes = classes_of(answers, record.document(CLASSES_DOCUMENT, tuple[str, ...]) or ())
    if cases and not classes and is_free_text(answers, metric_for(answers)):
        limit = min(limit, _FREE_TEXT_CASES)
    return CaseDraw(cases[:limit], [], classes=classes)
