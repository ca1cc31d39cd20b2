"""A LoRA adapter in a folder, as `finetune` or PEFT writes it, and the base model that it names."""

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
_AGAIN = "copy or save the adapter again"


class _Config(msgspec.Struct, frozen=True):
    """What decides whether an adapter can be merged; PEFT reads the rest."""

    peft_type: str
    task_type: str | None = None
    base_model_name_or_path: str | None = None
    revision: str | None = None
    alora_invocation_tokens: list[int] | None = None
    layer_replication: list[Any] | None = None


class Adapter:
    """Reads the adapter, and of its base only the configuration. `base` replaces the model that the adapter names.
    Raises LocalError."""

    def __init__(self, folder: Path, base: str | None = None) -> None:
        self.folder = folder
        if not (folder / _CONFIG).is_file():
            fix = "give the folder that `cyxnode finetune` or PEFT's save_pretrained wrote"
            raise LocalError(f"{folder} has no {_CONFIG}", field="adapter", fix=fix)
        named = self._json(_CONFIG, _Config)
        _check_mergeable(named)
        self.config = self._peft_config()
        self.tensors = self._tensors()
        self.quantization: BaseQuantization | None = None
        if (folder / QUANTIZATION_FILE).exists():
            self.quantization = self._json(QUANTIZATION_FILE, BaseQuantization)
        self.base = _base_model(named, base)

    @property
    def vocabulary_size(self) -> int | None:
        """Rows of its own embeddings, if it has any. They may be more than the base model's."""
        return next((len(one) for name, one in self.tensors.items() if _WHOLE_EMBEDDING.search(name)), None)

    def tokenizer(self) -> Any:
        """Its own if it has one, else the base model's; with its chat template if it has one."""
        from transformers import AutoTokenizer

        if not any((self.folder / name).exists() for name in ("tokenizer.json", "tokenizer.model", "vocab.json")):
            tokenizer = self.base.tokenizer()
        else:
            try:
                tokenizer = AutoTokenizer.from_pretrained(self.folder, config=self.base.config, trust_remote_code=False)
            except Exception as error:  # each reader of a damaged file has an error class of its own
                raise refusal("its tokenizer cannot be loaded", error) from None
        if (self.folder / "chat_template.jinja").exists():
            tokenizer.chat_template = self._text("chat_template.jinja")
            if not tokenizer.chat_template.strip():
                raise LocalError("chat_template.jinja is empty", field="adapter", fix=f"remove it, or {_AGAIN}")
        return tokenizer

    def _text(self, name: str) -> str:
        path = self.folder / name
        try:
            if not path.is_file() or path.stat().st_size > MODEL_TEXTS_MAX_BYTES:
                raise ValueError(f"it is not a file of at most {MODEL_TEXTS_MAX_BYTES} bytes")
            return path.read_text(encoding="utf-8-sig")
        except (OSError, ValueError) as error:
            raise refusal(f"{name} cannot be read as UTF-8 text", error) from None

    def _json(self, name: str, kind: Any) -> Any:
        try:
            return msgspec.json.decode(self._text(name), type=kind)
        except (msgspec.DecodeError, RecursionError) as error:
            raise refusal(f"{name} is invalid", error) from None

    def _peft_config(self) -> Any:
        from peft import LoraConfig

        try:
            return LoraConfig.from_peft_type(**json.loads(self._text(_CONFIG)) | {"inference_mode": True})
        except (TypeError, ValueError, AttributeError) as error:
            raise refusal(f"{_CONFIG} is invalid", error) from None

    def _tensors(self) -> dict[str, Any]:
        from peft import load_peft_weights

        if not any((self.folder / name).is_file() for name in _WEIGHTS):  # or PEFT would look for it on the hub
            raise LocalError(f"{self.folder} has no {_WEIGHTS[0]}", field="adapter", fix=_AGAIN)
        try:
            tensors = dict(load_peft_weights(str(self.folder), device="cpu"))
            broken = [name for name, one in tensors.items() if not one.isfinite().all()]
        except Exception as error:  # as above
            raise refusal("its weights cannot be read", error) from None
        if broken:
            raise LocalError(f"{broken[0][:120]} has NaN or infinity", field="adapter", fix="train it again")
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


def _base_model(config: _Config, given: str | None) -> BaseModel:
    fix = "name the unquantized base model with `cyxnode export --base`"
    name = given or config.base_model_name_or_path
    if not name:
        raise LocalError("the adapter does not name its base model", field="base", fix=fix)
    try:
        return BaseModel(name, config.revision if name == config.base_model_name_or_path else None)
    except LocalError as error:
        if given is not None or "auth" in error.fix:
            fix = error.fix
        raise LocalError(f"{name[:200]}: {error.message}", field="base", fix=fix) from None


def refusal(problem: str, cause: Exception, fix: str = _AGAIN) -> LocalError:
    """Of an adapter, with a library's reason on one line."""
    return LocalError(f"{problem}: {cause_of(cause)}", field="adapter", fix=fix)
