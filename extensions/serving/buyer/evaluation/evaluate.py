"""`cyxnode.evaluate`: the scores of adapters on a file, from Python."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import Any

from .....client.requester.client import Client, home_of, in_session
from .....client.requester.job_index import open_job_index
from .....client.requester.stored_limits import with_stored_limits
from .....prepare.datasets.eval_cases import CASES_DEFAULT
from .....protocol.errors import LocalError
from .....scheduler.buyer.terms import terms_of
from ..asking import checked_arguments
from .comparing import plan_evaluation, run_evaluation
from .evaluator import EvalSettings
from .results import Comparison, Evaluation, comparison_of


def evaluate(
    adapter: str | os.PathLike[str] | Sequence[str | os.PathLike[str]],
    data: Any,
    *,
    columns: str | Sequence[str] | Mapping[str, str] | None = None,
    system: str | None = None,
    skip_invalid: bool = False,
    metric: str | None = None,
    limit: int = CASES_DEFAULT,
    max_tokens: int | None = None,
    node: str | Sequence[str] | None = None,
    budget: str | float | None = None,
    wait: str | timedelta | None = None,
    client: Client | None = None,
) -> Evaluation | Comparison:
    """Ask an adapter and its base model up to `limit` prompts of `data` on the network, and return the `Evaluation`.

    A list of adapters or a sweep's name gives a `Comparison`, whose `runs` are scored on the same rows. `adapter`,
    `node` and `budget` are as in `chat`, and `data`, `columns`, `system` and `skip_invalid` as in `finetune`. `columns`
    and `system` default to the run's. `metric` is "exact" or "number" (the final number); it and `max_tokens` follow
    the expected answers by default. If those are a few classes, the base model is told their names and chooses one.
    Prompts that an adapter or its ancestors were trained on are left out, unless there are no others. A continued run
    is compared with its starting adapter, and each run's record keeps its score. Jurors do not verify the responses.
    The evaluation waits for its turn, for at most `wait`, and buys no response that an earlier one has stored.
    Raises LocalError for invalid input, and TransientError if no node is online or all of them fail.
    """
    client = client or Client()
    terms = terms_of(with_stored_limits(home_of(client), ("eval",), {"node": node, "budget": budget, "wait": wait}))
    settings = eval_settings(
        columns=columns, system=system, skip_invalid=skip_invalid, metric=metric, limit=limit, max_tokens=max_tokens
    )
    is_list = isinstance(adapter, list | tuple)
    names = [_name_of(each) for each in (adapter if isinstance(adapter, list | tuple) else [adapter])]
    with open_job_index(client.account.profile.home, client.account.profile.name) as job_index:
        plan = plan_evaluation(job_index, names, data, settings)
    evaluations = in_session(client, run_evaluation, plan, terms)
    return evaluations[0] if plan.is_one_run and not is_list else comparison_of(evaluations)


def eval_settings(**fields: object) -> EvalSettings:
    """Check the fields of `EvalSettings`. Raises LocalError."""
    return checked_arguments(fields, EvalSettings, "see cyxnode eval --help")


def _name_of(adapter: object) -> str:
    name = os.path.abspath(os.path.expanduser(adapter)) if isinstance(adapter, os.PathLike) else adapter
    if not isinstance(name, str) or not name:
        raise LocalError("is not a name", field="adapter", fix="give a folder, or a fine-tuning's id or run name")
    return name
