"""The PEFT adapter that a fine-tuning continues from, whether cyxnode or another program has made it."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import msgspec
import torch
from peft.tuners.lora import LoraLayer
from safetensors.torch import load_file

from ...protocol.causes import cause_of
from ...protocol.errors import LocalError
from .base_model import BaseModel
from .settings import CONFIG, QUANTIZATION_FILE, TEMPLATE, WEIGHTS, BaseQuantization, FinetuneSettings
from .targets import targeted_layers, text_modules

_PICKLED_WEIGHTS = "adapter_model.bin"
_KEPT: dict[str, Any] = {
    "r": int, "lora_alpha": int | float, "target_modules": str | list, "exclude_modules": str | list,
    "use_rslora": bool, "layers_to_transform": int | list, "layers_pattern": str | list, "rank_pattern": dict,
    "alpha_pattern": dict,
}  # fmt: skip
"""The settings of `LoraConfig` that the new adapter takes over, with their types."""
_READ = {"base_model_name_or_path": str, "revision": str, "lora_dropout": int | float}
_WITHOUT_EFFECT = (
    "auto_mapping", "eva_config", "fan_in_fan_out", "inference_mode", "megatron_core", "peft_version",
    "qalora_group_size", "runtime_config",
)  # fmt: skip
_ALLOWED: dict[str, tuple[Any, ...]] = {
    "peft_type": ("LORA",),
    "task_type": ("CAUSAL_LM",),
    "bias": ("none",),
    "init_lora_weights": (True, "gaussian", "eva", "orthogonal"),  # the others change the base model
}
"""Any other setting must be off, so a feature that PEFT gains later is refused too."""
_PEFT_DEFAULTS = {"r": 8, "lora_alpha": 8}
_MERGE = "merge it into its base model with PEFT's merge_and_unload, and give that as the model"
_COMMIT = re.compile(r"[0-9a-f]{40}")


@dataclass(frozen=True, slots=True)
class StartingAdapter:
    """A plain LoRA adapter in a folder. All its methods raise LocalError."""

    folder: Path
    config: dict[str, Any]  # without the settings that are null
    weights: dict[str, torch.Tensor]

    @classmethod
    def read(cls, folder: Path) -> StartingAdapter:
        """Refuses every feature of PEFT that training would not keep."""
        if not (folder / CONFIG).is_file():
            raise _refused(f"{folder} has no {CONFIG}", "give the folder of a PEFT adapter")
        config = _PEFT_DEFAULTS | {key: one for key, one in _json(folder / CONFIG).items() if one is not None}
        for key, value in sorted(config.items(), key=lambda item: item[0] != "peft_type"):
            if kind := _KEPT.get(key) or _READ.get(key):
                if not isinstance(value, kind):
                    raise _refused(f"{folder / CONFIG} has {key}={value!r:.60}", "correct it")
            elif value and key not in _WITHOUT_EFFECT and value not in _ALLOWED.get(key, ()):
                raise _refused(f"{folder} has {key}={value!r:.60}, which is not supported", _MERGE)
        try:
            FinetuneSettings(rank=config["r"], alpha=config["lora_alpha"], dropout=config.get("lora_dropout"))
        except LocalError as error:
            raise _refused(f"{folder / CONFIG}: its {error.field} {error.message}", error.fix) from None
        return cls(folder, config, _weights(folder))

    @property
    def base(self) -> str:
        """The name or the folder of its base model; empty if it does not say."""
        return str(self.config.get("base_model_name_or_path", ""))

    @property
    def dropout(self) -> float:
        """With which it was trained."""
        return float(self.config.get("lora_dropout", 0))

    def completed(self, settings: FinetuneSettings) -> FinetuneSettings:
        """With the commit, chat template and quantization that it was trained with, where `settings` has none."""
        for field, key in (("rank", "r"), ("alpha", "lora_alpha")):
            if (given := getattr(settings, field)) not in (None, self.config[key]):
                raise _conflict(field, given, self.config[key])
        revision = None if Path(self.base).expanduser().exists() and self.base else self.config.get("revision")
        return replace(
            settings,
            revision=settings.revision or revision,
            chat_template=self._template() if settings.chat_template is None else settings.chat_template,
            quantize=settings.quantize or self._quantization(),
        )

    def check_revision(self, base: BaseModel) -> None:
        """A branch may have moved since, so only a commit can be compared."""
        own = self.config.get("revision", "")
        if not base.is_local and _COMMIT.fullmatch(own) and base.revision != own:
            raise _conflict("revision", base.revision, own)

    def lora_settings(self, model: Any, settings: FinetuneSettings) -> dict[str, Any]:
        """For the `LoraConfig` that gives the base `model` an adapter of this shape."""
        if settings.target_modules is not None:
            own = {name.removeprefix("base_model.model.").partition(".lora_")[0] for name in self.weights}
            if set(targeted_layers(model, settings.target_modules)) != own:
                layers = ",".join(sorted({name.rpartition(".")[2] for name in own}))
                raise _conflict("target_modules", ",".join(settings.target_modules), f"{len(own)} layers of {layers}")
        return {key: value for key, value in self.config.items() if key in _KEPT}

    def load_into(self, adapted: Any) -> None:
        """Into PEFT's model. Every tensor must have its place, and every place its tensor."""
        model = adapted.get_base_model()
        text = text_modules(model)
        if others := [name for name, one in model.named_modules() if isinstance(one, LoraLayer) and name not in text]:
            raise _refused(f"{self.folder} adapts {others[0]}, which is not part of the text model", _MERGE)
        if adapted.peft_config["default"].target_parameters:
            raise _refused(f"{self.folder} adapts experts, which is not supported", _MERGE)
        trained = {name.replace(".default", ""): one for name, one in adapted.named_parameters() if one.requires_grad}
        if unknown := sorted(self.weights.keys() - trained.keys()):
            raise self.misfit(f"the model has no place for {unknown[0]}")
        for name, parameter in trained.items():
            if (weight := self.weights.get(name)) is None:
                raise self.misfit(f"it has no {name}")
            if weight.shape != parameter.shape:
                raise self.misfit(f"{name} has the shape {list(weight.shape)}, not {list(parameter.shape)}")
            parameter.detach().copy_(weight)

    def misfit(self, reason: str) -> LocalError:
        """The error for a model that it was not made for."""
        return _refused(f"{self.folder} does not fit the model: {reason}", "give the model that it was trained on")

    def _template(self) -> str | None:
        if (self.folder / TEMPLATE).is_file():
            return _text(self.folder / TEMPLATE)
        older = self.folder / "tokenizer_config.json"
        template = _json(older).get("chat_template") if older.is_file() else None
        return template if isinstance(template, str) else None

    def _quantization(self) -> str | None:
        if not (path := self.folder / QUANTIZATION_FILE).is_file():
            return None
        try:
            return msgspec.convert(_json(path), BaseQuantization).quantize
        except msgspec.ValidationError as error:
            raise _refused(f"{path} is not valid: {error}", "remove it to train without quantization") from None


def starting_point(model: str, settings: FinetuneSettings) -> tuple[str, FinetuneSettings, StartingAdapter | None]:
    """The base model, the completed settings, and the adapter that `settings` names or `model` is, if any."""
    try:
        is_adapter = (Path(model).expanduser() / CONFIG).is_file()
    except OSError:  # too long for a path
        is_adapter = False
    if is_adapter and settings.adapter is not None:
        raise _refused(f"is given, and the model {model} is an adapter too", "give its base model, or leave this out")
    if (folder := model if is_adapter else settings.adapter) is None:
        return model, settings, None
    start = StartingAdapter.read(Path(folder).expanduser())
    if is_adapter and not start.base:
        raise _refused(f"{folder} does not name its base model", "give that as the model, and this folder as adapter")
    if not is_adapter and start.base and _identity(start.base) != _identity(model):
        fix = f"give that model; if this is the same one, correct base_model_name_or_path in {start.folder / CONFIG}"
        raise _refused(f"{folder} was trained on {start.base}, not on {model}", fix)
    return start.base if is_adapter else model, start.completed(settings), start


def _identity(model: str) -> object:
    """Names on the hub are the same in any case."""
    path = Path(model).expanduser()
    return path.resolve() if path.exists() else model.lower()


def _weights(folder: Path) -> dict[str, torch.Tensor]:
    path = next((folder / name for name in (WEIGHTS, _PICKLED_WEIGHTS) if (folder / name).is_file()), None)
    if path is None:
        raise _refused(f"{folder} has no {WEIGHTS}", "give the folder of a PEFT adapter")
    try:
        weights = load_file(path) if path.name == WEIGHTS else dict(torch.load(path, "cpu", weights_only=True))
        broken = [name for name, one in weights.items() if not one.isfinite().all()]
    except Exception as error:  # each reader of a damaged file has an error class of its own
        raise _refused(f"{path} cannot be read: {cause_of(error)}", "copy it again") from None
    if broken:
        raise _refused(f"{path}: {broken[0]} is not finite", "continue from an earlier adapter")
    if others := [name for name in weights if ".lora_" not in name]:
        raise _refused(f"{path} replaces {others[0]} of the base model, which is not supported", _MERGE)
    return weights


def _text(path: Path) -> str:
    try:
        return path.read_text(encoding="utf-8-sig")
    except (OSError, UnicodeDecodeError) as error:
        raise _refused(f"{path} cannot be read: {error}", "save it as UTF-8") from None


def _json(path: Path) -> dict[str, Any]:
    try:
        value = json.loads(_text(path))
    except (ValueError, RecursionError) as error:
        raise _refused(f"{path} is not valid JSON: {error}", "correct it") from None
    if not isinstance(value, dict):
        raise _refused(f"{path} is not a JSON object", "correct it")
    return value


def _conflict(field: str, given: object, own: object) -> LocalError:
    return LocalError(f"is {given}, and the adapter has {own}", field=field, fix="leave it out")


def _refused(message: str, fix: str) -> LocalError:
    return LocalError(message, field="adapter", fix=fix)
