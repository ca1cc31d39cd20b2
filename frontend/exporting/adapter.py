"""Loads a LoRA adapter folder, as written by `finetune` or PEFT, and finds its base model."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import msgspec

from ...executor.limits import MODEL_TEXTS_MAX_BYTES
from ...protocol.causes import cause_of
from ...protocol.errors import LocalError
from ..finetuning.base_model import BaseModel
from ..finetuning.settings import QUANTIZATION_FILE, BaseQuantization

_CONFIG = "adapter_config.json"
_WEIGHTS = ("adapter_model.safetensors", "adapter_model.bin")
_WHOLE_EMBEDDING = re.compile(r"\.(embed_tokens|wte|embed_in|lm_head)(\.token_adapter)?(\.base_layer)?\.weight$")
_DAMAGED_FIX = "copy or save the adapter again"


class _Config(msgspec.Struct, frozen=True):
    """The fields of `adapter_config.json` that determine whether and how an adapter can be merged."""

    peft_type: str
    task_type: str | None = None
    base_model_name_or_path: str | None = None
    revision: str | None = None
    alora_invocation_tokens: list[int] | None = None
    layer_replication: list[Any] | None = None


class Adapter:
    """A loaded LoRA adapter and the configuration of its base model.

    `base` overrides the base model that the adapter names. The constructor raises LocalError for an unusable adapter.
    """

    def __init__(self, folder: Path, base: str | None = None) -> None:
        self.folder = folder
        if not (folder / _CONFIG).is_file():
            fix = "give the folder that `cyxnode finetune` or PEFT's save_pretrained wrote"
            raise LocalError(f"{folder} has no {_CONFIG}", field="adapter", fix=fix)
        config = self._read_json(_CONFIG, _Config)
        _check_mergeable(config)
        self.config = self._peft_config()
        self.tensors = self._load_tensors()
        self.quantization: BaseQuantization | None = None
        if (folder / QUANTIZATION_FILE).exists():
            self.quantization = self._read_json(QUANTIZATION_FILE, BaseQuantization)
        self.base = _base_model(config, base)

    @property
    def vocabulary_size(self) -> int | None:
        """The number of rows in the adapter's own embedding, if any. This may exceed the base model's."""
        return next((len(tensor) for name, tensor in self.tensors.items() if _WHOLE_EMBEDDING.search(name)), None)

    def tokenizer(self) -> Any:
        """Load the adapter's tokenizer, or else the base model's, with the adapter's chat template if any."""
        from transformers import AutoTokenizer

        if not any((self.folder / name).exists() for name in ("tokenizer.json", "tokenizer.model", "vocab.json")):
            tokenizer = self.base.tokenizer()
        else:
            try:
                tokenizer = AutoTokenizer.from_pretrained(self.folder, config=self.base.config, trust_remote_code=False)
            except Exception as error:  # Each file format raises its own exception type.
                raise adapter_error("its tokenizer cannot be loaded", error) from None
        if (self.folder / "chat_template.jinja").exists():
            tokenizer.chat_template = self._read_text("chat_template.jinja")
            if not tokenizer.chat_template.strip():
                raise LocalError("chat_template.jinja is empty", field="adapter", fix=f"remove it, or {_DAMAGED_FIX}")
        return tokenizer

    def _read_text(self, name: str) -> str:
        path = self.folder / name
        try:
            if not path.is_file() or path.stat().st_size > MODEL_TEXTS_MAX_BYTES:
                raise ValueError(f"it is not a file of at most {MODEL_TEXTS_MAX_BYTES} bytes")
            return path.read_text(encoding="utf-8-sig")
        except (OSError, ValueError) as error:
            raise adapter_error(f"{name} cannot be read as UTF-8 text", error) from None

    def _read_json(self, name: str, kind: Any) -> Any:
        try:
            return msgspec.json.decode(self._read_text(name), type=kind)
        except (msgspec.DecodeError, RecursionError) as error:
            raise adapter_error(f"{name} is invalid", error) from None

    def _peft_config(self) -> Any:
        from peft import LoraConfig

        try:
            return LoraConfig.from_peft_type(**json.loads(self._read_text(_CONFIG)) | {"inference_mode": True})
        except (TypeError, ValueError, AttributeError) as error:
            raise adapter_error(f"{_CONFIG} is invalid", error) from None

    def _load_tensors(self) -> dict[str, Any]:
        from peft import load_peft_weights

        # Without this check, PEFT would look for the weights on the Hub.
        if not any((self.folder / name).is_file() for name in _WEIGHTS):
            raise LocalError(f"{self.folder} has no {_WEIGHTS[0]}", field="adapter", fix=_DAMAGED_FIX)
        try:
            tensors = dict(load_peft_weights(str(self.folder), device="cpu"))
            nonfinite_names = [name for name, tensor in tensors.items() if not tensor.isfinite().all()]
        except Exception as error:  # Each file format raises its own exception type.
            raise adapter_error("its weights cannot be read", error) from None
        if nonfinite_names:
            raise LocalError(f"{nonfinite_names[0][:120]} has NaN or infinity", field="adapter", fix="train it again")
        return tensors


def _check_mergeable(config: _Config) -> None:
    fix = "export takes LoRA adapters of causal language models; load this one with PEFT"
    if config.peft_type != "LORA":
        raise LocalError(f"its peft_type is {config.peft_type[:40]!r}", field="adapter", fix=fix)
    if config.task_type not in (None, "CAUSAL_LM"):
        raise LocalError(f"its task_type is {str(config.task_type)[:40]!r}", field="adapter", fix=fix)
    for name in ("alora_invocation_tokens", "layer_replication"):
        if getattr(config, name):
            raise LocalError(f"it has {name}, so it cannot be merged", field="adapter", fix="load it with PEFT")


def _base_model(config: _Config, override: str | None) -> BaseModel:
    fix = "name the unquantized base model with `cyxnode export --base`"
    name = override or config.base_model_name_or_path
    if not name:
        raise LocalError("the adapter does not name its base model", field="base", fix=fix)
    try:
        return BaseModel(name, config.revision if name == config.base_model_name_or_path else None)
    except LocalError as error:
        if override is not None or "auth" in error.fix:
            fix = error.fix
        raise LocalError(f"{name[:200]}: {error.message}", field="base", fix=fix) from None


def adapter_error(problem: str, cause: Exception, fix: str = _DAMAGED_FIX) -> LocalError:
    """Return a LocalError about the adapter that includes a one-line summary of `cause`."""
    return LocalError(f"{problem}: {cause_of(cause)}", field="adapter", fix=fix)
