"""Lists the models that a key can chat with: its fine-tunes with their checkpoints and bases, and the served models."""

from __future__ import annotations

from contextlib import suppress
from typing import Literal

import msgspec
import trio

from ....client.limits import JOBS_LISTED_MAX
from ....client.requester.adapter import AdapterPlan
from ....client.requester.offline import Offline
from ....protocol.errors import LocalError
from ...routing.market import Market
from ...runs.adapters import model_name
from ...runs.catalogue import Catalogue
from ...runs.training import Training
from ..runs.outputs import outputs_of

SURVEY_WAIT_S = 3.0  # Stored models must be listed even if no node answers.


class Choice(msgspec.Struct, frozen=True):
    """A model under the name that a request gives. `base` names the model to compare a fine-tune with."""

    name: str
    label: str
    kind: Literal["adapter", "checkpoint", "base", "served"]
    base: str | None = None


class ChoiceGroup(msgspec.Struct, frozen=True):
    """The models of one run, or the served ones."""

    label: str
    models: list[Choice]
    created_at_ms: int | None = None


async def choice_groups(catalogue: Catalogue, market: Market) -> list[ChoiceGroup]:
    """Return the key's fine-tunes, newest first, and then the served chat models."""
    groups = []
    selection = catalogue.visible(kind="train", is_deleted=False)
    for training in map(catalogue.training, catalogue.session.job_index.newest(selection, JOBS_LISTED_MAX)):
        await trio.lowlevel.checkpoint()
        if training.stored is not None or catalogue.runs.key.sees_all:
            with suppress(LocalError):  # The training's own page shows why its record is unreadable.
                groups.append(ChoiceGroup(training.name, _choices(training), training.entry.created_at_ms))
    own_names = {choice.name for group in groups for choice in group.models}
    served = [Choice(name, name, "served") for name in await _served_names(market) if name not in own_names]
    return [group for group in (*groups, ChoiceGroup("Served on the network", served)) if group.models]


async def _served_names(market: Market) -> list[str]:
    with trio.move_on_after(SURVEY_WAIT_S), suppress(Offline):
        return list(dict.fromkeys(model.name for model in await market.models() if not model.dimensions))
    return []


def _choices(training: Training) -> list[Choice]:
    outputs = outputs_of(training)
    result = outputs.get(None)
    names = {step: output.chat_model for step, output in outputs.items() if output.chat_model}
    checkpoints = {step for step in names if step and not (result and outputs[step].path == result.path)}
    label = training.name
    if (run := training.stored) is not None:
        name = model_name(run) if names else ""
        base_label = label if run.starting_file and not run.spec.get("adapter") else run.spec.get("model", label)
    else:
        submission = training.job_logs[-1].placed if training.facts.jobs else None
        name = training.summary.job_id
        base_label = label
        if submission is not None and submission.adapter and not training.has_rounds:
            config = msgspec.json.decode(submission.adapter, type=AdapterPlan).config
            base_label = config.get("base_model_name_or_path") or label
            if training.summary.detached:  # It may have finished unseen. The first prompt then downloads its adapter.
                names[None] = name
    base = f"{name}:base"
    choices = [Choice(names[None], label, "adapter", base)] if None in names else []
    for step in sorted(checkpoints, reverse=True):
        choices.append(Choice(names[step], f"{label}, step {step:,}", "checkpoint", base))
    return [*choices, Choice(base, base_label, "base")] if choices else []
