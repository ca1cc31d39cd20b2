"""Reads a job from a Python file whose top-level variables, such as `model` and `data`, are the settings.

The file runs only on this machine, like any other script. Nodes receive the captured graph, never the code.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any

from torch import nn
from torch.optim.optimizer import Optimizer, register_optimizer_step_post_hook

from ...common.hints import example_fix
from ...common.screen import print_notes
from ...common.text import plain
from ...protocol.errors import LocalError
from ...scheduler.buyer.terms import TERMS, JobTerms, terms_of
from ..spec.graph_request import SUFFIXES, read_request
from ..trainers.deferred_weights import load_deferred
from ..trainers.discovery import run_file
from .file_configs import check_configs
from .file_limits import limits_in
from .file_names import own_variables, settings_in
from .file_objects import unnamed_objects
from .file_source import FileSource
from .frozen_record import check_frozen, recorded_seed, seeded
from .graph_job import graph_job
from .job import Job
from .module import load_weights, read_weights
from .own_loops import PERMISSION, OwnLoops
from .script_loading import check_has_adapter, load_for_nodes
from .settings import RECIPE_NAMES, job_and_rest, overridden

OTHER_NAMES = (*TERMS, "pin")  # The settings of `train` that are not fields of a Job.


def read_job(
    path: Path, overrides: Mapping[str, Any] | None = None, *, is_for_training: bool = True
) -> tuple[Job, JobTerms]:
    """Run a job file and return its job and terms.

    The settings in `overrides` replace the file's values, unless they are None. A JSON or TOML file describes a model
    graph, and is parsed instead of run. Unless the job `is_for_training`, the file may train its model itself. Raises
    LocalError with the failing line or setting.
    """
    return JobFile(path, overrides or {}, is_for_training=is_for_training).job(overrides or {})


def read_trained_job(path: Path, weights: Path, overrides: Mapping[str, Any] | None = None) -> tuple[Job, JobTerms]:
    """Read a job file like `read_job`, and load the trained `weights` into its model."""
    _check_exists(path)
    tensors = read_weights(weights)
    seed = recorded_seed(tensors)
    with nullcontext() if seed is None else seeded(seed):
        job, terms = read_job(path, overrides, is_for_training=False)
    if not isinstance(job.model, nn.Module):
        raise LocalError(f"is {type(job.model).__name__}", field="model", fix="give a torch.nn.Module")
    load_deferred(job.model.parameters())
    load_weights(job.model, weights)
    check_frozen(job.model, tensors)
    return job, terms


class JobFile:
    """A job file that has run once, and gives a job for any overrides. See `read_job` for the arguments."""

    def __init__(self, path: Path, overrides: Mapping[str, Any], *, is_for_training: bool = True) -> None:
        self._path = path
        self._is_for_training = is_for_training
        self._is_graph = path.suffix.lower() in SUFFIXES
        if self._is_graph:
            return
        _check_exists(path)
        changes = _changes(overrides)
        self._own_loops = OwnLoops(path, changes, only_warns=not is_for_training)
        self._stepped = set[Optimizer]()
        with register_optimizer_step_post_hook(lambda optimizer, *_: self._stepped.add(optimizer)):
            self._script = run_file(path, changes.get("script_args", ()), load_for_nodes, self._own_loops.check_step)

    def job(self, overrides: Mapping[str, Any]) -> tuple[Job, JobTerms]:
        changes = _changes(overrides)
        if self._is_graph:
            job, terms = graph_job(read_request(self._path).updated(changes))
        else:
            changes.pop("script_args", None)
            given_terms = {name: overrides[name] for name in TERMS if overrides.get(name) is not None}
            job, terms = self._python_job(changes, given_terms)
        return job, terms_of({**terms, "run_name": terms.get("run_name") or self._path.stem}).updated(overrides)

    def _python_job(self, overrides: dict[str, Any], given_terms: Mapping[str, Any]) -> tuple[Job, dict[str, Any]]:
        path = self._path
        script = self._script
        is_for_training = self._is_for_training
        source = FileSource(path)
        limits = limits_in(script.variables, source, given_terms)
        for name in sorted(name for name in source.read_names & script.variables.keys() if name.lower() in limits):
            if script.variables[name] is limits[name.lower()]:  # The file uses it, so it may not be meant as a limit.
                limit = f"{name} = {script.variables[name]!r:.60}"
                print_notes([plain(f"{path}: {limit} limits the job; rename it to _{name} if it is the file's own")])
        if "patience" in given_terms:  # It decides whether a Trainer or a DataLoader needs a validation set.
            overrides["patience"] = given_terms["patience"]
        if script.trainer is not None:
            check_has_adapter(script.trainer.model)
            job, terms = job_and_rest({"model": script.trainer, **limits, **overrides}, TERMS)
            return replace(job, data=replace(job.data, script=script)), terms
        variables = {
            name: value for name, value in own_variables(script.variables, source).items() if name != PERMISSION
        }
        self._own_loops.explain_missing(variables)
        for value in variables.values():
            if isinstance(value, nn.Module):  # The file looked like a Trainer's script, but is a job file.
                load_deferred(value.parameters())
        if callable(variables.get("precision")):  # a function of that name is a metric
            del variables["precision"]
        if "auto_preprocess" not in {*variables, *overrides}:  # Then a variable of this name is the file's own.
            variables = {name: value for name, value in variables.items() if name.lower() != "skip_invalid"}
        needless_names = () if is_for_training else (*RECIPE_NAMES, "validation")
        settings = settings_in(variables, [*limits, *given_terms, *overrides, *needless_names], source)
        if is_for_training:
            settings |= unnamed_objects(variables, settings, self._stepped, path)
        given = {**settings, **overrides, **limits, **given_terms}
        check_configs(variables, given, source, is_for_training=is_for_training)
        return job_and_rest(limits | overridden(settings, overrides), TERMS, f"the top level of {path}")


def _changes(overrides: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in overrides.items() if value is not None and name not in TERMS}


def _check_exists(path: Path) -> None:
    if not path.is_file():
        raise LocalError(
            f"{path} does not exist", field="job", fix=example_fix(path) or "give the path of a Python file"
        )
