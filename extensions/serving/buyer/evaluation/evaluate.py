"""`cyxnode.evaluate`: an adapter's score on a file, from Python."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

import msgspec

from .....client.requester.client import Client, home_of, in_session
from .....client.requester.stored_limits import with_stored_limits
from .....prepare.datasets.eval_cases import CASES_DEFAULT
from .....prepare.finetuning.eval_data import read_pool
from .....prepare.readers.sources import source_label
from .....protocol.errors import LocalError
from .....scheduler.buyer.terms import terms_of
from ..chat.naming import is_path, read_folder
from .buying import buy_evaluation
from .evaluator import EvalSettings, Evaluation, Evaluator


def evaluate(
    adapter: str | os.PathLike[str],
    data: Any,
    *,
    columns: str | Sequence[str] | Mapping[str, str] | None = None,
    skip_invalid: bool = False,
    metric: str | None = None,
    limit: int = CASES_DEFAULT,
    max_tokens: int | None = None,
    node: str | Sequence[str] | None = None,
    budget: str | float | None = None,
    client: Client | None = None,
) -> Evaluation:
    """Ask an adapter and its base model up to `limit` prompts of `data` on the network, and return the `Evaluation`.

    `adapter`, `node` and `budget` are as in `chat`, and `data`, `columns` and `skip_invalid` as in `finetune`. `metric`
    is "exact" or "number" (the final number); it and `max_tokens` follow the expected answers by default. Prompts that
    the adapter or its ancestors were trained on are left out, unless there are no others. A continued run is compared
    with its starting adapter, and the run's record keeps the score. Jurors do not verify the responses.
    Raises LocalError for invalid input, and TransientError if the nodes are busy or fail.
    """
    client = client or Client()
    terms = terms_of(with_stored_limits(home_of(client), ("eval",), {"node": node, "budget": budget}))
    evaluator = evaluator_for(
        data, columns=columns, skip_invalid=skip_invalid, metric=metric, limit=limit, max_tokens=max_tokens
    )
    name = os.path.abspath(os.path.expanduser(adapter)) if isinstance(adapter, os.PathLike) else adapter
    if not isinstance(name, str) or not name:
        raise LocalError("is not a name", field="adapter", fix="give a folder, or a fine-tuning's id or run name")
    source = read_folder(name) if is_path(name) else name
    return in_session(client, buy_evaluation, source, evaluator, terms)


def evaluator_for(data: Any, **fields: object) -> Evaluator:
    """Check the fields of `EvalSettings`, and read the data. Raises LocalError."""
    try:
        settings = msgspec.convert(fields, EvalSettings)
    except msgspec.ValidationError as error:
        problem, _, path = str(error).partition(" - at `$.")
        raise LocalError(problem, field=path.rstrip("`"), fix="see cyxnode eval --help") from None
    name = os.path.basename(source_label(data).rstrip("/"))
    return Evaluator(partial(read_pool(data, settings.data_spec()).draw, settings.limit), settings, name)
