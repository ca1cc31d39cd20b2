"""The responses of the routes under `/v1/studio/runs`."""

from __future__ import annotations

from typing import Any, Literal

from msgspec import UNSET, Struct, UnsetType

from ....client.record.activity import JobActivity
from ....client.record.states import JobState
from ....extensions.serving.buyer.evaluation.results import Evaluation
from ....node.status.status import JobRow
from ....protocol.evidence.verification import Basis, Verification
from ....scheduler.buyer.log.account import Money
from ....scheduler.buyer.log.phases import Outcome
from ...runs.objects import CurvePoints

RunAction = Literal["cancel", "remove", "delete", "follow", "duplicate", "continue", "export"]
DecisionChoice = Literal["accept", "retry"]
ClaimOutcome = Literal[Basis, "open", "failed"]


class NamedNode(Struct, kw_only=True):
    """A node with its owner on the member list, and the name that it gives itself."""

    id: str
    member: str
    name: str


class RunClaim(Struct, kw_only=True):
    """A claim, with steps counted over the whole run."""

    id: str
    node: int
    first_step: int
    last_step: int
    drawn_steps: list[int]
    outcome: ClaimOutcome
    jury: list[NamedNode]
    approvers: list[NamedNode]
    is_confirmed: bool


class Decision(Struct, kw_only=True):
    """A job that waits for its buyer."""

    job_id: str
    cause: str
    choices: list[DecisionChoice]
    can_change_terms: bool


class RunOutput(Struct, kw_only=True):
    """A checkpoint, or the run's result if `step` is null."""

    step: int | None
    chat_model: str | None
    filename: str


class RunJob(JobRow, frozen=True, kw_only=True):
    """One of the jobs of a run."""

    money: Money
    has_receipt: bool


class QualityFigure(Struct, kw_only=True):
    """A metric before and after training. `interval` is the 95 % confidence interval of `after`."""

    label: str
    is_share: bool
    before: float | None
    after: float
    guessing: float | None
    interval: tuple[float, float] | None = None
    step: int | None = None
    origin: str = ""  # the rows that an evaluation has asked, as in "21 rows of test.csv"


class RunQuality(Struct, kw_only=True):
    """A training's figures, the most telling one first, and what is wrong with them in words."""

    figures: list[QualityFigure]
    warnings: list[str]
    summary: str = ""  # one sentence that says whether the model is good
    is_good: bool | None = None  # null if that is not known


class EvaluationState(Struct, kw_only=True):
    """A training's running evaluation, and the result of its last one."""

    prompts: int  # how many held-out prompts an evaluation would ask
    is_free: bool  # whether the network's funds are test money
    is_active: bool
    progress: float
    waiting: str  # what keeps it from advancing, such as its place in a queue
    error: str
    result: Evaluation | None


class ParentRun(Struct, kw_only=True):
    """The run whose adapter another one continues. It has no id once it is deleted."""

    id: str | None
    name: str


class RunRow(Struct, kw_only=True):
    """What the list shows of a training."""

    id: str
    job_id: str | None  # the id that commands accept, once the run has a job
    name: str
    sweep: str
    kind: str
    what: str
    model: str
    data: str
    job_state: JobState
    outcome: Outcome | None
    is_active: bool
    activity: JobActivity | None
    created_at_ms: int
    ended_at_ms: int | None
    cost_micro_cyx: int | None
    locked_micro_cyx: int
    verification: Verification | None
    workers: list[NamedNode]
    validation_loss: float | None
    trend: list[tuple[int, float]]
    quality: RunQuality
    chat_model: str | None


class RunDetail(RunRow, kw_only=True):
    """All that a training's page shows, except for its curves and exports."""

    settings: dict[str, Any] | None
    given: list[str]
    data_hashes: dict[str, str]
    parent: ParentRun | None
    steps: int | None
    best_step: float | None
    nodes: int
    error: str
    warnings: list[str]
    fixes: dict[str, str] | UnsetType = UNSET  # by the text of each error or warning that names one
    notes: list[str]
    actions: list[RunAction]
    decisions: list[Decision]
    result: RunOutput | None
    checkpoints: list[RunOutput]
    claims: list[RunClaim]
    approvers: list[NamedNode]
    jobs: list[RunJob]
    events: list[tuple[int, str]]


class CurvePage(Struct, kw_only=True):
    """The points of each metric from `first_step` on."""

    curves: dict[str, CurvePoints]
    first_step: int
    cursor: str
    is_active: bool
    is_thinned: bool


class RunDraft(Struct, kw_only=True):
    """The settings of a new run, with the name of the run that they come from."""

    kind: str
    name: str
    settings: dict[str, Any]
    notes: list[str]


class RunId(Struct, kw_only=True):
    id: str
