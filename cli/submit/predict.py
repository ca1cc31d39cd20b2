"""`cyxnode submit predict`: runs a PyTorch module on a dataset, with outputs that jurors verify."""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from ...client.training.preflight import check_data, check_path
from ...common.library_imports import import_tracer
from ...common.options import Heading, option
from ...common.phases import begin_phase
from ...protocol.errors import LocalError
from ...protocol.precision import PRECISIONS
from ...protocol.units import Precision
from ..options.seeding import IN_HOME, seed_options
from ..options.settings import bundled, faucet_option, profile_options
from ..options.spec import split_stored_limits
from .child_process import LocalCall, start_in_child
from .options import PROGRAM_TERMS, SubmitOptions, job_control_options, term_options
from .placing import import_submission, submit_job
from .prices import parse_budget
from .startup import pausing_collector, show_phases

if TYPE_CHECKING:
    from ...prepare.jobs.row_ids import RowIds
    from ...scheduler.buyer.request import JobRequest

FORMATS = (".csv", ".npy", ".safetensors")


@dataclass(frozen=True, slots=True)
class PredictOptions(SubmitOptions):
    """The options of `cyxnode submit predict`."""

    kind = "predict"
    weights: str | None
    data: str | None
    size: int | None
    dry_run: bool
    precision: Precision | None = None


@click.command("predict")
@click.argument("job", type=click.Path(path_type=Path, dir_okay=False))
@option(
    "--weights",
    type=click.Path(),
    help="Weights file produced by training JOB, or that run's name. It is needed unless JOB loads weights itself.",
    group=Heading.DATA,
)
@option(
    "--data",
    default=None,
    show_default="from the job file",
    help="Input data: a path, or the name of a stored dataset.",
    group=Heading.DATA,
)
@option(
    "--size",
    type=click.IntRange(1, 4096),
    default=None,
    help="Resize all images to this height and width, in pixels.",
    group=Heading.DATA,
)
@profile_options("requester")
@seed_options(IN_HOME)
@term_options(*PROGRAM_TERMS)
@job_control_options
@option(
    "--precision",
    type=click.Choice(PRECISIONS),
    default=None,
    help=("Numeric precision. bf16 is faster on GPUs but has a weaker verification guarantee, which --dry-run prints."),
    group=Heading.JOB,
)
@click.option(
    "--output",
    type=click.Path(path_type=Path),
    default=None,
    help="File for the outputs (.csv, .npy, .safetensors), or folder for them and the receipt.",
)
@option(
    "--estimate", is_flag=True, help="Print the live price range and the expected time, and stop.", group=Heading.PRICE
)
@option(
    "--dry-run",
    is_flag=True,
    help="Validate the job and run its first batch locally, without a network.",
    group=Heading.JOB,
)
@faucet_option
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object at the end.")
@bundled("options", PredictOptions)
def submit_predict(job: Path, options: PredictOptions) -> int:
    """Run batch prediction with a PyTorch module on the network.

    JOB is a Python file that defines `model` and `data`, as for `submit train`; it is executed only on this machine.
    Flags override the job file. The worker and its jurors can read the model, inputs and outputs, and so can their
    replacements after a failover.
    """
    file = _output_file(options.output, detach=options.detach)
    parse_budget(options.terms.get("budget"))
    check_path(job, "job", "give the path of a Python file")
    show_phases()
    read_job = partial(_read_job, job, options, with_ids=file is not None and file.suffix == ".csv")
    capture = (LocalCall if options.dry_run else start_in_child)(_import_capture, read_job)
    from ...client.requester.results import check_free_space, ensure_writable

    weights = _find_weights(job, options)
    check_data(options.data)
    if not options.dry_run:
        if file is not None:
            ensure_writable(file.parent)
            options = replace(options, output=None)
        options = options.check_network()
    begin_phase("loading PyTorch")
    request, ids = capture(weights, meanwhile=import_submission)
    if options.dry_run:
        from .capturing import dry_run_job

        return dry_run_job(request, as_json=options.as_json)

    if file is not None:
        check_free_space(file.parent, request.size.state_bytes)
    return submit_job(options, request.with_terms(**options.waiting_terms), file=file, ids=ids)


def _output_file(output: Path | None, *, detach: bool) -> Path | None:
    """Return the file that --output names, or None for a folder. Raises LocalError if the job cannot write it."""
    from ...prepare.readers.data_file import data_suffix

    if output is None or not (output.suffix in FORMATS or (data_suffix(output.name) and not output.is_dir())):
        return None
    if detach:
        fix = "name a folder: `job result` puts the outputs there, as safetensors"
        raise LocalError("a detached job cannot write this file", field="output", fix=fix)
    if output.suffix not in FORMATS:
        fix = "end its name with .csv, .npy or .safetensors, or first create a folder of that name"
        raise LocalError(f"the outputs cannot be saved as {output.name}", field="output", fix=fix)
    return output


@dataclass(frozen=True, slots=True)
class _Weights:
    """The file that --weights names, or else the job file's latest result, which an error may suggest."""

    given: Path | None = None
    last_result: str | None = None


def _find_weights(job: Path, options: PredictOptions) -> _Weights:
    from ...client.requester.job_index import open_job_index
    from ...client.requester.run_files import path_or_run
    from ...client.training.last_result import last_result

    if options.weights is None:
        with open_job_index(options.profile.home, options.profile.name) as job_index:
            return _Weights(last_result=last_result(job_index, job))
    path = path_or_run(options.weights, "weights", options.account.folder, field="weights")
    if path.is_dir():
        raise LocalError(f"{path} is a folder", field="weights", fix="give a weights file, or a run's name")
    check_path(path, "weights", "correct the path, or give a run name of `cyxnode job list`")
    return _Weights(path)


def _import_capture() -> None:
    with pausing_collector():
        from ...prepare.jobs import predictions  # noqa: F401

        import_tracer()


def _read_job(
    job: Path, options: PredictOptions, weights: _Weights, *, with_ids: bool
) -> tuple[JobRequest, RowIds | None]:
    """Run the job file and capture its model. Raises LocalError."""
    from ...client.requester.stored_limits import under_stored_limits
    from ...prepare.jobs.predictions import read_predictions

    begin_phase(f"reading {job} and its data, and capturing the model")
    given, stored = split_stored_limits(options.terms)
    ids: list[RowIds] = []
    on_ids = ids.append if with_ids else None
    request = read_predictions(
        job, weights.given, options.data, options.size, given, options.precision, weights.last_result, on_ids
    )
    return replace(request, terms=under_stored_limits(request.terms, stored)), next(iter(ids), None)
