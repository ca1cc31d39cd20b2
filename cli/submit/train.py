"""The `cyxnode submit` group, its command `train`, and the submission of any captured training."""

from __future__ import annotations

import json
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from ...client.requester.stored_limits import under_stored_limits
from ...client.training.preflight import check_data, check_path
from ...common.library_imports import import_tracer
from ...common.options import was_given
from ...common.phases import begin_phase
from ...prepare.spec import TrainSpec
from ..options.spec import spec_options, split_stored_limits
from .placing import conclude, estimate_job, show_run
from .predict import submit_predict
from .startup import importing, show_phases
from .sweep import Grid, submit_sweep
from .train_options import TrainOptions, training_options

if TYPE_CHECKING:
    from ...prepare.jobs.job import PreparedJob
    from ...prepare.jobs.job_request import CachedJob
    from ...scheduler.buyer.terms import JobTerms
    from .placing import Advise

DETAILS = """
A Trainer script continues after `trainer.train()` only with trained weights, so that it never saves or pushes untrained
ones. After --dry-run, --estimate, --detach, a failure or Ctrl-C, not even a `finally` block runs. Load a detached job's
result with `trainer.model.load_state_dict(..., strict=False)`. Flags replace the Trainer's values, except its data,
loss, seed and an optimizer or scheduler object.
"""


@click.group()
def submit() -> None:
    """Submit a training, prediction, inference or script job."""


class _ScriptCommand(click.Command):
    """A command that takes the words after `--` as the setting `script_args`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if "--" in args:
            own_words = args[: args.index("--")]
            script_words = args[len(own_words) + 1 :]
            values = self.make_parser(ctx).parse_args(list(own_words))[0]
            job_words = []
            if not was_given(values.get("job")) and (len(script_words) == 1 or not was_given(values.get("config"))):
                job_words = script_words[:1]  # `-- JOB` names a file that may begin with a dash.
            if arguments := script_words[len(job_words) :]:
                args = [*own_words, "--script-args", json.dumps(arguments), "--", *job_words]
        return super().parse_args(ctx, args)


@submit.command("train", cls=_ScriptCommand, epilog=DETAILS)
@spec_options(TrainSpec)
@training_options
def submit_train(spec: TrainSpec, grid: Grid, options: TrainOptions) -> int:
    """Train a PyTorch module on the network.

    JOB is a Python file that defines `model`, `data` and the training settings; it is executed only on this machine. A
    script that calls a Hugging Face `trainer.train()` also works, as does a JSON or TOML file with a model graph. Flags
    override the job file. The worker and its jurors can read the captured model and the data, and so can their
    replacements after a failover. The words after `--` are passed to the Python file.

    Several values for a training setting, as in --lr 1e-4,3e-4, start a sweep with a run for each combination.
    """
    if len(grid) > 1:
        _, limits = split_stored_limits(spec.given())
        own_spec = spec.updated(dict.fromkeys(limits))
        adjust_terms = partial(under_stored_limits, limits=limits)
        return submit_sweep(own_spec, grid, options, spec.terms().name, adjust_terms=adjust_terms)
    return submit_job_file(spec, options)


def submit_job_file(spec: TrainSpec, options: TrainOptions) -> int:
    """Capture the job file that `spec` names, pass it to `submit_training`, and return the exit code."""
    options = options.for_spec(spec)
    job = Path(spec.value("job"))
    check_data(spec.data)
    check_data(spec.validation)
    check_path(job, "job", "give the path of a Python file")
    show_phases()
    options = options.check()
    with importing("PyTorch"):
        from ...prepare.jobs import job_file  # noqa: F401 -- `read_training` imports it only when it is called
        from ...prepare.request import read_training

        import_tracer()
    begin_phase(f"reading {job}")
    _, stored_limits = split_stored_limits(spec.given())
    script_continues = not (options.detach or options.pack)
    prepared, terms = read_training(job, spec.updated(dict.fromkeys(stored_limits)), script_continues=script_continues)
    if terms.wait_s and "wait" in stored_limits:
        options = replace(options, start_by_ms=0)  # That deadline followed from the stored wait.
    terms = under_stored_limits(terms, stored_limits)
    if options.detach and prepared.trainer is not None:
        click.echo("with --detach, the lines after trainer.train() do not run, and output_dir gets no model", err=True)
    return submit_training(options, job.name, prepared, terms)


def submit_training(
    options: TrainOptions,
    title: str,
    prepared: PreparedJob | CachedJob,
    terms: JobTerms,
    adapter: str = "",
    advise: Advise | None = None,
) -> int:
    """Show, dry-run, estimate or submit a captured training job, and return the exit code."""
    from ...client.training.following import ProgressTracker
    from ...client.training.reporters import open_reporters
    from ...client.training.trainers import continue_script
    from ...client.training.training import Training
    from .render import JobView
    from .showing import show
    from .team import check_team, estimate_team, train_team

    terms = replace(terms, **options.waiting_terms)
    show_only = options.show or options.picture is not None
    training = Training(prepared, replace(terms, nodes=None, rounds=None) if show_only else terms, adapter)
    request = training.request
    team = training.team
    if show_only:
        return show(prepared, title, options.picture, as_json=options.as_json)
    if team is not None:
        check_team(options)
        request = team.first_round[0]
    if options.dry_run or options.pack:
        if team is not None:
            click.echo(f"the training takes {team.jobs} jobs in {team.rounds} rounds; this is the first one", err=True)
        from .capturing import dry_run_job

        return dry_run_job(request, as_json=options.as_json, pack=options.pack, preview=prepared.preview)
    if options.estimate:
        return estimate_job(options, request, advise) if team is None else estimate_team(options, training)
    options.check_detach(terms.report_to)
    with open_reporters(terms.report_to or (), options.tensorboard, name=terms.name, output=options.output) as record:
        if team is not None:
            return train_team(options, training, record)
        tracker = ProgressTracker(lambda share, text: None, record, notes_unverified=False)
        view = JobView()
        result = show_run(options, training.plan, view, tracker.on_event)
        tracker.conclude(result, prepared.order.steps)
        exit_code = conclude(result, view, as_json=options.as_json)
    continue_script(prepared, result, tracker.rows)
    return exit_code


submit.add_command(submit_predict)
