"""Translates the body of `POST /v1/fine_tuning/jobs` into a `FinetuneSpec`.

Beside OpenAI's own fields, every setting may stand at the top level or among the hyperparameters.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal

import msgspec

from ...prepare.spec import FinetuneSpec
from ...prepare.spec.finetune import DPO_LEARNING_RATE, LEARNING_RATE
from ...prepare.spec.schema import json_schema
from ...protocol.errors import LocalError
from ..routes.body import Body
from ..routes.schemas import reference

FILE_FIELDS = {"data": "training_file", "validation": "validation_file"}  # OpenAI's names for these settings
OBJECTIVES = {"supervised": "sft", "dpo": "dpo"}
MULTIPLIER = "learning_rate_multiplier"
_MAY_BE_AUTO = ("n_epochs", "batch_size", "beta", MULTIPLIER)


class TuningFields(msgspec.Struct, kw_only=True):
    """A request of OpenAI's fine-tuning API."""

    model: str
    training_file: str
    validation_file: str | None = None
    hyperparameters: dict[str, Any] = {}
    method: dict[str, Any] | None = None
    seed: int | None = None
    suffix: str | None = None
    metadata: dict[str, str] | None = None


class MethodFields(msgspec.Struct, kw_only=True):
    """The fine-tuning method, and its options under its name."""

    type: Literal["supervised", "dpo"] = "supervised"
    supervised: dict[str, Any] | None = None
    dpo: dict[str, Any] | None = None


class MethodOptions(msgspec.Struct, kw_only=True):
    """The options of a fine-tuning method."""

    hyperparameters: dict[str, Any] = {}


def _setting_schemas() -> dict[str, Any]:
    settings = json_schema(FinetuneSpec, remote=True)["properties"]
    own_names = ("kind", "data", *TuningFields.__struct_fields__)
    return {name: settings[name] for name in settings if name not in own_names} | {"method": reference("MethodFields")}


METHOD_OPTIONS = Body(MethodOptions)
METHOD = Body(
    MethodFields,
    {"reinforcement": ()},
    parts=(METHOD_OPTIONS,),
    extra_fields=lambda: dict.fromkeys(OBJECTIVES, reference("MethodOptions")),
)
TUNING = Body(TuningFields, {"integrations": ([],)}, parts=(METHOD,), extra_fields=_setting_schemas)
_OPENAI_NAMES = frozenset([*TuningFields.__struct_fields__, *TUNING.neutral])


def openai_fields(body: Mapping[str, Any]) -> TuningFields:
    """Parse the fields that OpenAI defines. Raises LocalError."""
    return TUNING.parse({name: value for name, value in body.items() if name in _OPENAI_NAMES})


def spec_of_request(body: Mapping[str, Any]) -> FinetuneSpec:
    """Return the spec that a request orders. It reads no file, and raises a LocalError that names the field."""
    fields = openai_fields(body)
    top_level = {name: value for name, value in body.items() if name not in _OPENAI_NAMES}
    top_level["model"] = fields.model
    if fields.seed is not None:  # OpenAI's seed may be any integer.
        top_level["seed"] = fields.seed if 0 <= fields.seed <= 2**53 else abs(fields.seed) % 2**31
    sections = {"": top_level, "hyperparameters": fields.hyperparameters}
    method = None if fields.method is None else METHOD.parse(fields.method, "method")
    if method is not None:
        sections[f"method.{method.type}.hyperparameters"] = _hyperparameters_of(method)
    sections = {path: _given_values(section) for path, section in sections.items()}
    multipliers = {
        f"{path}.{MULTIPLIER}".lstrip("."): section.pop(MULTIPLIER)
        for path, section in sections.items()
        if MULTIPLIER in section
    }
    spec = FinetuneSpec.parse_sections(sections)
    for setting, field in FILE_FIELDS.items():
        spec = _with_setting(spec, setting, getattr(fields, field), field)
    if method is not None:
        spec = _with_setting(spec, "objective", OBJECTIVES[method.type], "method.type")
    for field, multiplier in multipliers.items():
        if type(multiplier) not in (int, float) or not 0 < multiplier < 1e9:
            raise LocalError(f"{multiplier!r:.60} is not allowed", field=field, fix="auto, or a number above 0")
        spec = _with_setting(spec, "objective", spec.objective or "sft", field)  # The rate depends on it.
        spec = _with_setting(spec, "learning_rate", rate_of(multiplier, spec.objective), field)
    return spec


def rate_of(multiplier: float, objective: object) -> float:
    """Return a multiple of the objective's default learning rate, without the rounding error of the product."""
    return float(f"{multiplier * (DPO_LEARNING_RATE if objective == 'dpo' else LEARNING_RATE):.12g}")


def _hyperparameters_of(method: MethodFields) -> dict[str, Any]:
    for name in OBJECTIVES:
        if name != method.type and getattr(method, name) is not None:
            message = f"cannot be used when the type is {method.type}"
            raise LocalError(message, field=f"method.{name}", fix="leave it out")
    return METHOD_OPTIONS.parse(getattr(method, method.type) or {}, f"method.{method.type}").hyperparameters


def _given_values(section: Mapping[str, Any]) -> dict[str, Any]:
    """Drop "auto", and the nulls that clients send for fields that this API lacks."""
    return {
        name: value
        for name, value in section.items()
        if (value is not None or name in FinetuneSpec.names()) and not (name in _MAY_BE_AUTO and value == "auto")
    }


def _with_setting(spec: FinetuneSpec, name: str, value: object, field: str) -> FinetuneSpec:
    """Add the setting that one of OpenAI's fields stands for."""
    if value is None:
        return spec
    settings = spec.given()
    if settings.setdefault(name, value) != value:
        raise LocalError(f"conflicts with {name} = {settings[name]!r:.60}", field=field, fix="give only one of the two")
    try:
        return FinetuneSpec(**settings)
    except LocalError as error:
        raise LocalError(f"as {name}, {error.message}", field=field, fix=error.fix) from None
