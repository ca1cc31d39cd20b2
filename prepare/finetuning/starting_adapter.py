"""Loads the PEFT adapter that a fine-tuning job continues from, which may come from cyxnode or another tool."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import torch
from peft.tuners.lora import LoraLayer

from ...protocol.errors import LocalError
from ..datasets.notes import summarize_names, warn
from ..spec import UNSET, FinetuneSpec
from .base_model import BaseModel, bitsandbytes_type
from .saved_adapter import LORA_SETTINGS, SavedAdapter
from .settings import CONFIG
from .targets import targeted_layers, text_modules

_MERGE_FIX = "merge it into its base model with PEFT's merge_and_unload, and give that as the model"
_COMMIT = re.compile(r"[0-9a-f]{40}")


@dataclass(frozen=True, slots=True)
class StartingAdapter:
    """A plain LoRA adapter in a folder. All its methods raise LocalError."""

    saved: SavedAdapter
    config: dict[str, Any]  # without the settings that are null

    @classmethod
    def read(cls, folder: Path) -> StartingAdapter:
        """Load an adapter, rejecting any PEFT feature that training would not preserve."""
        saved = SavedAdapter(folder)
        config = saved.plain_lora_settings(_MERGE_FIX)
        try:
            FinetuneSpec(rank=config["r"], alpha=config["lora_alpha"], dropout=config.get("lora_dropout", 0))
        except LocalError as error:
            raise _adapter_error(f"{folder / CONFIG}: its {error.field} {error.message}", error.fix) from None
        if others := [name for name in saved.tensors if ".lora_" not in name]:
            problem = f"{folder} replaces {summarize_names(others)} of the base model, which is not supported"
            raise _adapter_error(problem, _MERGE_FIX)
        return cls(saved, config)

    @property
    def folder(self) -> Path:
        return self.saved.folder

    @property
    def weights(self) -> dict[str, torch.Tensor]:
        return self.saved.tensors

    @property
    def base(self) -> str:
        """The name or folder of the adapter's base model, or "" if it names none."""
        return str(self.config.get("base_model_name_or_path", ""))

    @property
    def dropout(self) -> float:
        """The LoRA dropout that the adapter was trained with."""
        return float(self.config.get("lora_dropout", 0))

    def check_size(self, settings: FinetuneSpec) -> None:
        """Check that a rank or an alpha in `settings` is the adapter's."""
        for field, key in (("rank", "r"), ("alpha", "lora_alpha")):
            if (user_value := getattr(settings, field)) not in (UNSET, self.config[key]):
                raise _conflict(field, user_value, self.config[key])

    def complete_settings(self, settings: FinetuneSpec) -> FinetuneSpec:
        """Fill in the revision and quantization from the adapter where `settings` leaves them unset."""
        self.check_size(settings)
        revision = None if Path(self.base).expanduser().exists() and self.base else self.config.get("revision")
        quantize = self.saved.quantization.quantize if self.saved.quantization else None
        return settings.updated(
            {"revision": settings.revision or revision or None, "quantize": settings.quantize or quantize}
        )

    def check_revision(self, base: BaseModel) -> None:
        """Check that the base model is at the adapter's commit. Branch names are not compared, since branches move."""
        adapter_revision = self.config.get("revision", "")
        if not base.is_local and _COMMIT.fullmatch(adapter_revision) and base.revision != adapter_revision:
            raise _conflict("revision", base.revision, adapter_revision)

    def lora_settings(self, model: Any, settings: FinetuneSpec) -> dict[str, Any]:
        """Return the `LoraConfig` arguments that give `model` an adapter of the same shape as this one."""
        if settings.target_modules:
            adapter_layers = {name.removeprefix("base_model.model.").partition(".lora_")[0] for name in self.weights}
            if set(targeted_layers(model, settings.target_modules)) != adapter_layers:
                layers = ",".join(sorted({name.rpartition(".")[2] for name in adapter_layers}))
                raise _conflict(
                    "target_modules", ",".join(settings.target_modules), f"{len(adapter_layers)} layers of {layers}"
                )
        return {key: value for key, value in self.config.items() if key in LORA_SETTINGS}

    def load_into(self, peft_model: Any) -> None:
        """Copy the weights into a PEFT model. They must match its trainable parameters exactly."""
        model = peft_model.get_base_model()
        text = text_modules(model)
        if others := [name for name, item in model.named_modules() if isinstance(item, LoraLayer) and name not in text]:
            raise _adapter_error(f"{self.folder} adapts {others[0]}, which is not part of the text model", _MERGE_FIX)
        if peft_model.peft_config["default"].target_parameters:
            raise _adapter_error(f"{self.folder} adapts experts, which is not supported", _MERGE_FIX)
        parameters = {
            name.replace(".default", ""): item for name, item in peft_model.named_parameters() if item.requires_grad
        }
        if unknown := sorted(self.weights.keys() - parameters.keys()):
            raise self.mismatch_error(f"the model has no place for {unknown[0]}")
        for name, parameter in parameters.items():
            if (weight := self.weights.get(name)) is None:
                raise self.mismatch_error(f"it has no {name}")
            if weight.shape != parameter.shape:
                raise self.mismatch_error(f"{name} has the shape {list(weight.shape)}, not {list(parameter.shape)}")
            parameter.detach().copy_(weight)

    def mismatch_error(self, reason: str) -> LocalError:
        """Return the error for a model that does not match the adapter."""
        return _adapter_error(
            f"{self.folder} does not fit the model: {reason}", "give the model that it was trained on"
        )


def is_adapter_folder(model: str) -> bool:
    """Return whether the name of a model is the folder of a PEFT adapter."""
    try:
        return (Path(model).expanduser() / CONFIG).is_file()
    except OSError:  # too long for a path
        return False


def starting_point(model: str, settings: FinetuneSpec) -> tuple[str, FinetuneSpec, StartingAdapter | None]:
    """Return the base model's name, the completed settings and the starting adapter, if any.

    The adapter may be given as `settings.adapter` or as `model` itself.
    """
    is_adapter = is_adapter_folder(model)
    if is_adapter and settings.adapter:
        raise _adapter_error(
            f"is given, and the model {model} is an adapter too", "give its base model, or leave this out"
        )
    if (folder := model if is_adapter else settings.adapter) is UNSET:
        return model, settings, None
    adapter = StartingAdapter.read(Path(folder).expanduser())
    if is_adapter and not adapter.base:
        raise _adapter_error(
            f"{folder} does not name its base model", "give that as the model, and this folder as adapter"
        )
    if is_adapter and bitsandbytes_type(adapter.base) == "int8":
        fix = "give the unquantized model as the model, and this folder as adapter"
        raise _adapter_error(f"{folder} was trained on {adapter.base}, which is stored in int8", fix)
    if not is_adapter and adapter.base and _identity(adapter.base) != _identity(model):
        adapter, settings = _on_unquantized_base(adapter, model, settings)
    return adapter.base if is_adapter else model, adapter.complete_settings(settings), adapter


def _on_unquantized_base(
    adapter: StartingAdapter, model: str, settings: FinetuneSpec
) -> tuple[StartingAdapter, FinetuneSpec]:
    """Move an adapter from a bitsandbytes copy of `model` to `model` itself. Raises LocalError for any other base."""
    stored_type = bitsandbytes_type(adapter.base)
    if stored_type is None:
        fix = f"give that model; if this is the same one, correct base_model_name_or_path in {adapter.folder / CONFIG}"
        raise _adapter_error(f"{adapter.folder} was trained on {adapter.base}, not on {model}", fix)
    if stored_type == "nf4":
        settings = settings.updated({"quantize": "nf4"})
    note = (
        f"its base model {adapter.base} is taken to be a copy of {model} in {stored_type}; training continues on "
        f"{model}, {'quantized to nf4' if settings.quantize else 'without quantization'}"
    )
    warn("adapter", [note])
    config = {key: value for key, value in adapter.config.items() if key != "revision"}
    return replace(adapter, config=config | {"base_model_name_or_path": model}), settings


def _identity(model: str) -> object:
    """Return a key for comparing models: a resolved path, or a Hub name, which is case-insensitive."""
    path = Path(model).expanduser()
    return path.resolve() if path.exists() else model.lower()


def _conflict(field: str, user_value: object, adapter_value: object) -> LocalError:
    return LocalError(f"is {user_value}, and the adapter has {adapter_value}", field=field, fix="leave it out")


def _adapter_error(message: str, fix: str) -> LocalError:
    return LocalError(message, field="adapter", fix=fix)
