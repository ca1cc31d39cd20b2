"""Derives the specification of a rerun from a run's record, and finds out whether its inputs have changed."""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any

from ...prepare.spec import SPECS, JobSpec
from ...prepare.spec.terms import TERM_SETTINGS
from ...protocol.errors import LocalError
from ...protocol.order import TrainOrder
from .describing import captured_inputs
from .entries import RunSettings
from .sources import current_hash
from .views import NOT_RECORDED

_NAME_STEM_MAX_CHARS = 56
_WITHOUT_EFFECT_ON_INPUTS = frozenset([
    "learning_rate", "schedule", "warmup", "weight_decay", "betas", "eps", "momentum", "clip", "eval_steps",
    "save_steps", "best", "output", "tensorboard", "pin", *TERM_SETTINGS.keys() - {"nodes", "required_device"},
])  # fmt: skip


@dataclass(frozen=True, slots=True)
class Rerun:
    """An earlier run with some settings replaced. `changed` has the names of those settings."""

    earlier: RunSettings
    spec: JobSpec
    changed: frozenset[str]

    @staticmethod
    def of(settings: RunSettings | None, changes: Mapping[str, Any]) -> Rerun:
        """Apply `changes` to the settings of a run. Raises LocalError if the run cannot be repeated."""
        if settings is None:
            message = f"{NOT_RECORDED}: the job is from an earlier release, or its record was deleted"
            raise LocalError(message, field="job_id", fix="submit it again as you did the first time")
        if settings.kind not in SPECS:
            message = "was submitted as a packed order, which does not say where its model and data came from"
            raise LocalError(message, field="job_id", fix="pack it again with the new settings")
        kind = SPECS[settings.kind]
        changed = frozenset(kind.synonyms().get(key, key) for key in kind.flatten({"": changes})[0])
        if "job" in settings.spec:  # The job file sets the rest again.
            values = {name: value for name, value in settings.spec.items() if name in settings.given}
        else:
            _check_no_objects(settings, changed)
            values = _without_written_default(settings)
        spec = kind.parse(values).updated(changes, given=settings.given)
        spec.check_complete()
        return Rerun(settings, spec, changed)

    def named_after(self, earlier_name: str, used_names: Collection[str]) -> Rerun:
        """Number the earlier run's name, unless the rerun has a name of its own or takes that of a new model."""
        is_named_by_model = "model" in self.changed and not self.spec.value("run_name")
        if not earlier_name or "run_name" in self.changed or is_named_by_model:
            return self
        spec = self.spec.updated({"run_name": unused_name(earlier_name, used_names)})
        return Rerun(self.earlier, spec, self.changed | {"run_name"})

    @property
    def given(self) -> JobSpec:
        """The settings that the user has chosen for either run."""
        names = self.changed.union(self.earlier.given)
        return self.spec.parse({name: value for name, value in self.spec.given().items() if name in names})

    def modified_sources(self) -> dict[str, str]:
        """Return the paths whose content has changed since the run, by setting. Raises LocalError if one is gone."""
        sources = dict(self.earlier.data)
        if "job" in self.earlier.spec and self.earlier.script is not None:
            sources["job"] = self.earlier.script
        for name, path in self.spec.given().items():
            is_inherited_path = self.spec.settings()[name].is_path and name not in self.changed
            if is_inherited_path and isinstance(path, str) and os.path.isabs(path) and not os.path.exists(path):
                raise _gone(name, f"{path} is gone")
        modified = {}
        for name, source in sources.items():
            if name in self.changed or not source.path:
                continue
            if not source.hash and os.path.isabs(source.path):
                raise _gone(name, f"{source.path} could be read only once")
            try:
                if source.hash and current_hash(source.path) != source.hash:
                    modified[name] = source.path
            except LocalError as error:
                raise _gone(name, f"{source.path} is gone or unreadable: {error.message}") from None
        return modified

    def differing_inputs(self, order: TrainOrder) -> list[str]:
        """Name the inputs of a new capture that differ from the run's, unless a changed setting may explain that.

        This finds what no hash of a file shows, such as the files that a script reads.
        """
        if not self.changed <= _WITHOUT_EFFECT_ON_INPUTS:
            return []
        return [name for name, cid in captured_inputs(order).items() if self.earlier.captured.get(name, cid) != cid]


def unused_name(name: str, used_names: Collection[str]) -> str:
    """Number a run's name, since a name that two runs share finds neither."""
    stem = re.sub(r"-v\d+\Z", "", name)[:_NAME_STEM_MAX_CHARS]
    candidates = (f"{stem}-v{number}" for number in range(2, len(used_names) + 3))
    return next(candidate for candidate in candidates if candidate not in used_names)


def _without_written_default(settings: RunSettings) -> dict[str, Any]:
    """Return a run's settings without the default that releases up to 0.6 wrote out, and that now means a choice.

    The gateway's runs name no release, and all their choices are in `given`.
    """
    name = "stop_on_dead_gradient"
    is_default = settings.spec.get(name) is True and name not in settings.given
    if is_default and re.match(r"0\.[0-6]\.|\Z", settings.release):
        return {key: value for key, value in settings.spec.items() if key != name}
    return settings.spec


def _check_no_objects(settings: RunSettings, changed: frozenset[str]) -> None:
    names = [name for name in settings.objects if name not in changed]
    if not names:
        return
    objects = ", ".join(f"{name} ({settings.objects[name]['type']})" for name in names)
    program = "your program" if settings.script is None else settings.script.path
    fix = f"change the settings in {program} and run it again"
    if settings.kind == "train":
        fix += "; a job file that cyxnode submit train has run can be repeated"
    elif set(names) <= SPECS[settings.kind].settings().keys():
        fix += f", or give {' and '.join(map(_flag, names))}"
    message = f"cannot be repeated, because it used Python objects that a record cannot hold: {objects}"
    raise LocalError(message, field="job_id", fix=fix)


def _gone(name: str, message: str) -> LocalError:
    alternative = "use cyxnode submit train" if name == "job" else f"give its new place with {_flag(name)}"
    return LocalError(message, field=name, fix=f"restore it, or {alternative}")


def _flag(name: str) -> str:
    return "--data" if name == "dataset_uri" else f"--{name.replace('_', '-')}"
