"""`Sweep`, the ranked runs of a sweep, as commands print them and Python returns them."""

from __future__ import annotations

import math
import shlex
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from ...common.text import aligned, plain
from ...protocol.errors import CyxError, LocalError
from ...protocol.loss_curve import metric_text
from ...protocol.units import format_cyx
from ...scheduler.buyer.log.phases import Outcome
from ...scheduler.buyer.terms import JobTerms
from ..record.differences import differing_settings, setting_text
from ..record.run_view import NEVER_ANNOUNCED
from ..record.states import JobState
from ..record.store import RunRecord
from ..requester.standings import ranked_loss
from ..requester.summary import JobSummary

_SHARES_DOCUMENT = "sweep_shares"


@dataclass(frozen=True, slots=True)
class SweepRun:
    """One run of a sweep. Commands and `Client` take its `name` for its id."""

    name: str
    settings: dict[str, Any]
    """Its values of the settings in which the runs differ."""
    validation_loss: float | None
    """As its worker reports it: that of the result, or the latest one while it runs. A failed run has none."""
    job_state: JobState
    outcome: Outcome | None
    reason: str
    """Why the run has ended early, what it waits for, why its files could not be saved, or that it got worse."""
    fix: str
    cost_micro_cyx: int | None
    job_id: str
    files: dict[str, str]
    """The paths of its files by kind, such as adapter, weights and receipt."""

    @property
    def is_ranked(self) -> bool:
        """Whether the run has delivered all that was ordered, with a finite validation loss."""
        return self.job_state is JobState.ENDED and ranked_loss(self.outcome, self.validation_loss) is not None


@dataclass(frozen=True, slots=True)
class Sweep:
    """The runs of a sweep: the finished ones by their validation loss, then the others. Print it to see the table."""

    name: str
    runs: tuple[SweepRun, ...]
    errors: tuple[CyxError, ...] = field(default=(), repr=False)
    """What kept this process from following a run to its end, or from saving its files."""

    @property
    def best(self) -> SweepRun | None:
        """The finished run with the lowest validation loss, or None if no run has finished."""
        return self.runs[0] if self.runs[0].is_ranked else None

    def __str__(self) -> str:
        return "\n".join(table_lines(self, shows_prices=False))


def sweep_of(identity: Path, summaries: Sequence[JobSummary], errors: Mapping[str, CyxError]) -> Sweep:
    """Rank the runs of a sweep. `errors` are keyed by the id of a record."""
    specs, files = zip(*(_stored(identity, summary.record_id) for summary in summaries), strict=True)
    runs = []
    for summary, settings, run_files in zip(summaries, differing_settings(specs), files, strict=True):
        error = errors.get(summary.record_id)
        if summary.activity.detail == NEVER_ANNOUNCED:
            fix = shlex.join(["cyxnode", "job", "rerun", summary.name, *_share_flags(identity, summary.record_id)])
            error = CyxError("the sweep's command ended before it had submitted this run", fix=fix)
        reason = summary.reason if summary.outcome else summary.waiting or summary.activity.detail
        if not reason and summary.start_comparison is not None:
            reason = summary.start_comparison.warning
        run = SweepRun(
            summary.name,
            settings,
            None if summary.outcome is Outcome.FAILED else summary.validation_loss,
            summary.job_state,
            summary.outcome,
            reason if error is None else str(error),
            summary.fix if error is None else error.fix,
            summary.cost_micro_cyx,
            summary.job_id,
            run_files,
        )
        runs.append(run)
    runs.sort(key=lambda run: ((run.validation_loss or 0.0) if run.is_ranked else math.inf, len(run.name), run.name))
    return Sweep(summaries[0].sweep, tuple(runs), tuple(errors.values()))


def store_shares(record: RunRecord, terms: JobTerms) -> None:
    """Store a run's share of its sweep's limits. Its settings have the whole limits, as its user gave them."""
    record.set_documents({_SHARES_DOCUMENT: {"max_cost": terms.max_cost, "budget": terms.budget}})


def _share_flags(identity: Path, record_id: str) -> list[str]:
    """Return the flags that keep a run within its share, when it is started after its sweep."""
    shares = None
    with suppress(LocalError), closing(RunRecord.open(identity, record_id)) as record:
        shares = record.document(_SHARES_DOCUMENT, dict[str, int])
    return [f"--{name.replace('_', '-')}={format_cyx(share)}" for name, share in (shares or {}).items() if share]


def _stored(identity: Path, record_id: str) -> tuple[dict[str, Any], dict[str, str]]:
    """Return a run's settings and files. A damaged record does not hide the other runs."""
    with suppress(LocalError), closing(RunRecord.open(identity, record_id)) as record:
        settings = record.settings()
        return {} if settings is None else settings.spec, record.files()
    return {}, {}


def table_lines(sweep: Sweep, *, shows_prices: bool) -> list[str]:
    """Return the table, followed by the reason of each run that has one."""
    names = list(dict.fromkeys(name for run in sweep.runs for name in run.settings))
    rows = [("run", *names, "validation loss", "status", *["cost (CYX)"] * shows_prices)]
    reasons = []
    for run in sweep.runs:
        status = run.outcome or run.job_state.label
        values = (setting_text(run.settings[name]) if name in run.settings else "-" for name in names)
        loss = "-" if run.validation_loss is None else metric_text(run.validation_loss)
        cost = "unknown" if run.cost_micro_cyx is None else format_cyx(run.cost_micro_cyx)
        rows.append((plain(run.name), *values, loss, status, *[cost] * shows_prices))
        if run.reason:
            reasons.append(plain(f"{run.name} {status}: {run.reason}"))
    return [*aligned(rows), *[""] * bool(reasons), *reasons]


def sweep_json(sweep: Sweep) -> dict[str, Any]:
    costs = [run.cost_micro_cyx for run in sweep.runs]
    return {
        "sweep": sweep.name,
        "best": None if sweep.best is None else sweep.best.name,
        "cost_micro_cyx": None if None in costs else sum(filter(None, costs)),
        "runs": [asdict(run) for run in sweep.runs],
    }
