"""Reads an adapter's folder, as cyxnode, PEFT or Trainer wrote it. Both `finetune` and `export` use this reader."""

from __future__ import annotations

import json
from functools import cached_property
from pathlib import Path
from typing import Any

import msgspec

from ...executor.limits import MODEL_TEXTS_MAX_BYTES
from ...protocol.causes import cause_of
from ...protocol.errors import LocalError
from ..jobs.end_token import token_ids
from ..readers.prompting import PROMPTING_FILE, Prompting
from .adapter_files import GENERATION_CONFIG, TOKENIZER_CONFIG, VOCABULARY_FILE, adapter_files
from .base_model import BaseModel
from .settings import CONFIG, QUANTIZATION_FILE, TEMPLATE, WEIGHTS, BaseQuantization

_PICKLED_WEIGHTS = "adapter_model.bin"
_DAMAGED_FIX = "copy or save the adapter again"


class _GenerationConfig(msgspec.Struct, frozen=True):
    eos_token_id: int | list[int] | None = None


class _AddedToken(msgspec.Struct, frozen=True):
    content: str


class _NamedTemplate(msgspec.Struct, frozen=True):
    name: str
    template: str


class _TokenizerConfig(msgspec.Struct, frozen=True):
    tokenizer_class: str | None = None
    model_max_length: int | float | None = None  # Transformers fails on another type only when it tokenizes.
    chat_template: str | list[_NamedTemplate] | dict[str, str] | None = None
    bos_token: str | _AddedToken | None = None
    eos_token: str | _AddedToken | None = None
    pad_token: str | _AddedToken | None = None


class SavedAdapter:
    """The contents of an adapter's folder. The constructor and all methods raise LocalError for a damaged file."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        if not (folder / CONFIG).is_file():
            fix = "give the folder that `cyxnode finetune` or PEFT's save_pretrained wrote"
            raise LocalError(f"{folder} has no {CONFIG}", field="adapter", fix=fix)
        self.peft_settings: dict[str, Any] = self._read_json(CONFIG, dict[str, Any])
        self.quantization: BaseQuantization | None = self._read_json(QUANTIZATION_FILE, BaseQuantization)
        self.prompting: Prompting | None = self._read_json(PROMPTING_FILE, Prompting)
        generation = self._read_json(GENERATION_CONFIG, _GenerationConfig) or _GenerationConfig()
        self.stop_token_ids = token_ids(generation.eos_token_id)
        self.has_tokenizer = any(map(VOCABULARY_FILE.fullmatch, adapter_files(folder)))

    @cached_property
    def tensors(self) -> dict[str, Any]:
        """The adapter's tensors under the names that PEFT saves. All their values are finite."""
        from peft import load_peft_weights

        # Without this check, PEFT would look for the weights on the Hub.
        if not any((self.folder / name).is_file() for name in (WEIGHTS, _PICKLED_WEIGHTS)):
            raise LocalError(f"{self.folder} has no {WEIGHTS}", field="adapter", fix=_DAMAGED_FIX)
        try:
            tensors = dict(load_peft_weights(str(self.folder), device="cpu"))
            nonfinite_names = [name for name, tensor in tensors.items() if not tensor.isfinite().all()]
        except Exception as error:  # Each file format raises its own exception type.
            raise adapter_error("its weights cannot be read", error) from None
        if nonfinite_names:
            fix = "use an earlier checkpoint, or train it again"
            raise LocalError(f"{nonfinite_names[0][:120]} has NaN or infinity", field="adapter", fix=fix)
        return tensors

    def load_tokenizer(self, base: BaseModel) -> Any:
        """Load the adapter's tokenizer as `AutoTokenizer` does.

        An adapter without a vocabulary gets the base model's tokenizer, with its own chat template and special tokens.
        """
        from transformers import AutoTokenizer

        settings = self._read_json(TOKENIZER_CONFIG, _TokenizerConfig) or _TokenizerConfig()
        template = self._read_text(TEMPLATE) if (self.folder / TEMPLATE).exists() else None
        if template is not None and not template.strip():
            raise LocalError(f"{TEMPLATE} is empty", field="adapter", fix=f"remove it, or {_DAMAGED_FIX}")
        if self.has_tokenizer:
            model_config = None if settings.tokenizer_class else base.config
            try:
                tokenizer = AutoTokenizer.from_pretrained(self.folder, config=model_config, trust_remote_code=False)
            except Exception as error:  # Each file format raises its own exception type.
                raise adapter_error("its tokenizer cannot be loaded", error) from None
        else:
            tokenizer = base.tokenizer()
            _apply_settings(settings, tokenizer)
        has_named_templates = self.has_tokenizer and isinstance(tokenizer.chat_template, dict)
        if template is not None and not has_named_templates:
            tokenizer.chat_template = template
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
        """Return a JSON file's content as an instance of `kind`, or None if there is no such file."""
        if not (self.folder / name).exists():
            return None
        text = self._read_text(name)
        try:
            return msgspec.convert(json.loads(text), kind)
        except (ValueError, msgspec.ValidationError, RecursionError) as error:
            raise adapter_error(f"{name} is invalid", error) from None


def _apply_settings(settings: _TokenizerConfig, tokenizer: Any) -> None:
    if isinstance(settings.chat_template, list):
        tokenizer.chat_template = {entry.name: entry.template for entry in settings.chat_template}
    elif settings.chat_template:
        tokenizer.chat_template = settings.chat_template
    for name in ("bos_token", "eos_token", "pad_token"):
        if (token := getattr(settings, name)) is None:
            continue
        text = token if isinstance(token, str) else token.content
        if text not in tokenizer.get_vocab():
            problem = f"its {name} {text[:40]!r} is not in the base model's tokenizer"
            raise LocalError(problem, field="adapter", fix="save its whole tokenizer into its folder")
        setattr(tokenizer, name, text)


def adapter_error(problem: str, cause: Exception, fix: str = _DAMAGED_FIX) -> LocalError:
    """Return a LocalError about the adapter that includes a one-line summary of `cause`."""
    return LocalError(f"{problem}: {cause_of(cause)}", field="adapter", fix=fix)
