"""Checks that a saved adapter can be merged, and finds its base model."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import msgspec

from ....common.hub_errors import NoAccess
from ....prepare.finetuning.base_model import BaseModel
from ....prepare.finetuning.saved_adapter import SavedAdapter
from ....prepare.finetuning.saved_adapter import adapter_error as adapter_error
from ....prepare.finetuning.settings import CONFIG
from ....protocol.errors import LocalError

_WHOLE_EMBEDDING = re.compile(r"\.(embed_tokens|wte|embed_in|lm_head)(\.token_adapter)?(\.base_layer)?\.weight$")


class _Config(msgspec.Struct, frozen=True):
    """The fields of `adapter_config.json` that determine whether and how an adapter can be merged."""

    peft_type: str
    task_type: str | None = None
    base_model_name_or_path: str | None = None
    revision: str | None = None
    alora_invocation_tokens: list[int] | None = None
    layer_replication: list[Any] | None = None


class Adapter(SavedAdapter):
    """A loaded LoRA adapter and the configuration of its base model.

    `base` overrides the base model that the adapter names. The constructor raises LocalError for an unusable adapter.
    """

    def __init__(self, folder: Path, base: str | None = None) -> None:
        super().__init__(folder)
        config = self._read_json(CONFIG, _Config)
        _check_mergeable(config)
        self.config = self._peft_config()
        if not self.tensors:
            raise LocalError(f"{folder} has no tensors", field="adapter", fix="save the adapter again")
        self.base = _base_model(config, base, list(self.tensors))

    @property
    def vocabulary_size(self) -> int | None:
        """The number of rows in the adapter's own embedding, if any. This may exceed the base model's."""
        return next((len(tensor) for name, tensor in self.tensors.items() if _WHOLE_EMBEDDING.search(name)), None)

    def tokenizer(self) -> Any:
        """Load the adapter's tokenizer, or else the base model's, with the adapter's chat template if any."""
        return self.load_tokenizer(self.base)

    def _peft_config(self) -> Any:
        from peft import LoraConfig

        try:
            return LoraConfig.from_peft_type(**self.peft_settings | {"inference_mode": True})
        except (TypeError, ValueError, AttributeError) as error:
            raise adapter_error(f"{CONFIG} is invalid", error) from None


def _check_mergeable(config: _Config) -> None:
    fix = "export takes LoRA adapters of causal language models; load this one with PEFT"
    if config.peft_type != "LORA":
        raise LocalError(f"its peft_type is {config.peft_type[:40]!r}", field="adapter", fix=fix)
    if config.task_type not in (None, "CAUSAL_LM"):
        raise LocalError(f"its task_type is {str(config.task_type)[:40]!r}", field="adapter", fix=fix)
    for name in ("alora_invocation_tokens", "layer_replication"):
        if getattr(config, name):
            raise LocalError(f"it has {name}, so it cannot be merged", field="adapter", fix="load it with PEFT")


def _base_model(config: _Config, override: str | None, tensor_names: list[str]) -> BaseModel:
    fix = "name the base model with `cyxnode export --base`"
    name = override or config.base_model_name_or_path
    if not name:
        raise LocalError("the adapter does not name its base model", field="base", fix=fix)
    try:
        return BaseModel(name, config.revision if name == config.base_model_name_or_path else None, tensor_names)
    except LocalError as error:
        if override is not None or isinstance(error, NoAccess):
            fix = error.fix
        raise LocalError(f"{name[:200]}: {error.message}", field="base", fix=fix) from None
