"""`cyxnode job rerun`: repeats a training run from its record or a script, with changed settings."""

from __future__ import annotations

import json
import os
from contextlib import chdir, nullcontext
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from ... import __version__
from ...client.training.preflight import with_run_adapters
from ...common.extensions import part_for_kind
from ...common.options import Heading, option
from ...common.text import plain
from ...prepare.spec import SPECS, UNSET, FinetuneSpec, GraphSpec, TrainSpec
from ...prepare.spec.grid import combinations
from ...prepare.spec.terms import TERM_SETTINGS
from ...protocol.errors import LocalError
from ..options.spec import override_options
from ..submit.finetune import submit_finetuning
from ..submit.startup import importing, show_phases
from ..submit.sweep import Grid, submit_sweep
from ..submit.train import submit_training
from ..submit.train_options import TrainOptions, training_options
from .extension import KindCommands
from .script_flags import ScriptFlags, script_flags

if TYPE_CHECKING:
    from ...client.record.repeating import Rerun
    from ...prepare.jobs.job import PreparedJob
    from ...prepare.jobs.job_request import CachedJob
    from ...protocol.order import TrainOrder
    from ...scheduler.buyer.terms import JobTerms

DETAILS = """
A rerun keeps the seed, the model's revision and the working directory. A default follows the setting from which it
derives, so `--rank 16` also changes an alpha that you did not give. Packed orders cannot be repeated, and neither can
Python calls that were given a module or an optimizer object.

A change in the data or the job file stops the command. So does one in other inputs, such as the files that a job file
reads, unless a new setting or another release could explain the difference.

A script is sent with its folder as it is now. ARGS are added to its arguments, or replace them if the first is the
script or program itself. A secret's value is taken from your environment again.
"""


@click.command(epilog=DETAILS)
@click.argument("job_id")
@option(
    "--allow-changed",
    is_flag=True,
    help="Run it even if the data or the job file has changed since.",
    group=Heading.JOB,
)
@script_flags
@override_options(FinetuneSpec, TrainSpec)
@training_options
def rerun(
    job_id: str, allow_changed: bool, script_flags: ScriptFlags, changes: dict[str, Any], options: TrainOptions
) -> int:
    """Repeat the training or the script of JOB_ID as a new job. The flags of `finetune` and `submit train` change a
    training's settings, and ARGS a script's arguments. The result goes to --output or to the home's results, and never
    replaces the earlier one. Several values, as in --lr 1e-4,3e-4, start a sweep."""
    from ...client.record.repeating import Rerun
    from ...client.record.store import RunRecord
    from ...client.requester.job_index import open_job_index

    with open_job_index(options.profile.home, options.profile.name) as job_index:
        job_log = job_index.lookup(job_id, whole_run=True)
        used_names = job_index.run_names()
        rerunner = None
        if job_log is None:  # A run of a sweep has its settings before it has a job.
            earlier = job_index.find_record(job_id)
            label, earlier_name, kind = earlier.name, earlier.name, earlier.kind
            record: RunRecord | None = RunRecord.open(job_index.folder, earlier.id)
        else:
            label, earlier_name, kind = job_log.name, job_log.placed.name if job_log.placed else "", job_log.kind
            record = job_index.record(job_log)
            if (kind_commands := part_for_kind(KindCommands, kind)) is not None:
                rerunner = kind_commands.rerunner(job_index, job_log)
    # The home's config.toml replaces no setting of the run. It only adds terms to a training, such as a new cost limit.
    source_of = click.get_current_context().get_parameter_source
    configured = {
        name for name in changes if source_of(name) is ParameterSource.DEFAULT_MAP and changes[name] is not UNSET
    }
    flags = {name: value for name, value in changes.items() if name not in configured}
    if rerunner is not None:
        return rerunner(script_flags, flags, options, used_names)
    if kind not in ("train", ""):
        raise LocalError("is not a training job", field="job_id", fix="repeat the command that submitted it")
    script_flags.refuse()
    flags |= with_run_adapters(flags, options.account.folder)
    settings = None if record is None else record.settings()
    grid = combinations(SPECS.get("" if settings is None else settings.kind, TrainSpec), flags)
    plan = Rerun.of(settings, flags | grid[0])
    if len(grid) == 1:
        plan = plan.named_after(earlier_name, used_names)
    new_terms = configured.intersection(TERM_SETTINGS) - plan.earlier.spec.keys() - plan.changed
    plan = replace(plan, spec=plan.spec.updated({name: changes[name] for name in new_terms}))
    modified = plan.modified_sources()
    for name, path in modified.items():
        _check_change(f"{path} has changed since that run", name, is_allowed=allow_changed)
    click.echo(plain(f"repeating {label} with {_changes_text(plan, grid)}"), err=True)

    def check_inputs(order: TrainOrder) -> None:
        if not modified and (names := plan.differing_inputs(order)):
            message = f"these inputs have changed since that run: {', '.join(names)}"
            # Another release may have prepared the same data differently.
            _check_change(message, "job", is_allowed=allow_changed or plan.earlier.release != __version__)

    if len(grid) > 1:
        name = plan.spec.terms().name if "run_name" in plan.changed else ""
        return submit_sweep(plan.spec, grid, options, name, check_order=check_inputs, rerun=plan)

    def on_captured(prepared: PreparedJob | CachedJob) -> PreparedJob | CachedJob:
        check_inputs(prepared.order)
        assert prepared.origin is not None
        return replace(prepared, origin=replace(prepared.origin, given=plan.given))

    if isinstance(plan.spec, FinetuneSpec):
        return submit_finetuning(plan.spec, options, on_captured)
    options = options.for_spec(plan.spec)
    show_phases()
    options = options.check()
    prepared, terms = _capture_module(plan)
    return submit_training(options, terms.name, on_captured(prepared), terms)


def _check_change(message: str, field: str, *, is_allowed: bool) -> None:
    if not is_allowed:
        raise LocalError(message, field=field, fix="restore it, or add --allow-changed to use it as it is now")
    click.echo(f"note: {plain(message)}", err=True)


def capture_again(plan: Rerun) -> PreparedJob:
    """Read the model and data of an earlier run, without submitting anything."""
    if not isinstance(plan.spec, FinetuneSpec):
        return _capture_module(plan)[0]
    with importing("PyTorch and transformers"):
        from ...client.training.finetuning import Finetuning
        from ...prepare.finetuning import lora  # noqa: F401 -- a capture imports it only when it is called
    return Finetuning(plan.spec, as_flags=True).prepared


def _capture_module(plan: Rerun) -> tuple[PreparedJob, JobTerms]:
    """Capture a model graph, or run a job file with the seed and in the directory of the earlier run."""
    with importing("PyTorch"):
        from ...prepare.jobs import job_file  # noqa: F401 -- a capture imports it only when it is called
        from ...prepare.request import capture_file, capture_graph

    if isinstance(plan.spec, GraphSpec):
        return capture_graph(plan.spec)
    assert isinstance(plan.spec, TrainSpec)
    spec = plan.spec.resolved()  # New paths are relative to the current directory.
    directory = plan.earlier.directory
    with chdir(directory) if os.path.isdir(directory) else nullcontext():
        prepared, terms, _ = capture_file(spec, plan.earlier.script_seed)
    if prepared.trainer is not None:
        click.echo("note: the script stops at trainer.train(), so that it does not overwrite its output", err=True)
    return replace(prepared, trainer=None), terms


def _changes_text(plan: Rerun, grid: Grid) -> str:
    swept = {plan.spec.synonyms().get(key, key): [*dict.fromkeys(run[key] for run in grid)] for key in grid[0]}
    given = plan.spec.given() | (swept if len(grid) > 1 else {})

    def text(settings: dict[str, Any], name: str) -> str:
        return json.dumps(settings[name], ensure_ascii=False)[:200] if name in settings else "unset"

    changes = []
    for name in sorted(plan.changed - {"output"}):
        earlier = f" (was {text(plan.earlier.spec, name)})" if name in plan.earlier.spec else ""
        changes.append(f"{name} {text(given, name)}{earlier}")
    return ", ".join(changes) or "the same settings"
