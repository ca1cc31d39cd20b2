"""Reads an adapter's folder, as cyxnode, PEFT or Trainer wrote it. Only tensors and tokenizer need torch."""

from __future__ import annotations

import json
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from ...executor.limits import MODEL_TEXTS_MAX_BYTES
from ...protocol.causes import cause_of
from ...protocol.errors import LocalError
from ..readers.prompting import PROMPTING_FILE, Prompting
from .adapter_files import GENERATION_CONFIG, TOKENIZER_CONFIG, VOCABULARY_FILE, adapter_files
from .base_files import BaseFiles
from .settings import (
    BASE_FILES,
    CONFIG,
    LIMITATIONS_FILE,
    QUANTIZATION_FILE,
    TEMPLATE,
    WEIGHTS,
    BaseQuantization,
    Limitations,
)
from .text_aliases import without_aliases

if TYPE_CHECKING:
    from .base_model import BaseModel

LORA_SETTINGS: dict[str, Any] = {
    "r": int, "lora_alpha": int | float, "target_modules": str | list, "exclude_modules": str | list,
    "use_rslora": bool, "layers_to_transform": int | list, "layers_pattern": str | list, "rank_pattern": dict,
    "alpha_pattern": dict,
}  # fmt: skip
"""The `LoraConfig` settings that determine an adapter's layers and scale, with their types."""
_METADATA_SETTINGS = {"base_model_name_or_path": str, "revision": str, "lora_dropout": int | float}
_IGNORED_SETTINGS = (
    "auto_mapping", "eva_config", "fan_in_fan_out", "inference_mode", "megatron_core", "peft_version",
    "qalora_group_size", "runtime_config",
)  # fmt: skip
_ALLOWED: dict[str, tuple[Any, ...]] = {
    "peft_type": ("LORA",),
    "task_type": ("CAUSAL_LM",),
    "bias": ("none",),
    "init_lora_weights": (True, "gaussian", "eva", "orthogonal"),  # the others change the base model
}
"""The accepted values of restricted settings. Unlisted settings must be off, so future PEFT features are rejected."""
_PEFT_DEFAULTS = {"r": 8, "lora_alpha": 8}
PICKLED_WEIGHTS = "adapter_model.bin"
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
            fix = "give a run name of `cyxnode job list`, or the folder that PEFT's save_pretrained wrote"
            raise LocalError(f"{folder} has no {CONFIG}", field="adapter", fix=fix)
        self.peft_settings: dict[str, Any] = self._read_json(CONFIG, dict[str, Any])
        self.quantization: BaseQuantization | None = self._read_json(QUANTIZATION_FILE, BaseQuantization)
        self.prompting: Prompting | None = self._read_json(PROMPTING_FILE, Prompting)
        self.limitations: Limitations = self._read_json(LIMITATIONS_FILE, Limitations) or Limitations()
        generation = self._read_json(GENERATION_CONFIG, _GenerationConfig) or _GenerationConfig()
        stop_ids = generation.eos_token_id
        self.stop_token_ids = (stop_ids,) if isinstance(stop_ids, int) else tuple(stop_ids or ())
        self.has_tokenizer = any(map(VOCABULARY_FILE.fullmatch, adapter_files(folder)))

    @cached_property
    def tensors(self) -> dict[str, Any]:
        """The adapter's tensors under the names that PEFT saves. All their values are finite."""
        from peft import load_peft_weights

        # Without this check, PEFT would look for the weights on the Hub.
        if not any((self.folder / name).is_file() for name in (WEIGHTS, PICKLED_WEIGHTS)):
            raise LocalError(f"{self.folder} has no {WEIGHTS}", field="adapter", fix=_DAMAGED_FIX)
        try:
            tensors = without_aliases(load_peft_weights(str(self.folder), device="cpu"))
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

        settings = self._tokenizer_settings
        template = self._template_file()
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

    def plain_lora_settings(self, fix: str) -> dict[str, Any]:
        """Return the PEFT settings that are not null. Any feature beyond plain LoRA is refused with `fix`."""
        config = _PEFT_DEFAULTS | {key: value for key, value in self.peft_settings.items() if value is not None}
        for key, value in sorted(config.items(), key=lambda item: item[0] != "peft_type"):
            setting = f"{key}={value!r:.60}"
            if kind := LORA_SETTINGS.get(key) or _METADATA_SETTINGS.get(key):
                if not isinstance(value, kind):
                    raise LocalError(f"{self.folder / CONFIG} has {setting}", field="adapter", fix="correct it")
            elif value and key not in _IGNORED_SETTINGS and value not in _ALLOWED.get(key, ()):
                raise LocalError(f"{self.folder} has {setting}, which is not supported", field="adapter", fix=fix)
        return config

    def base_files(self) -> BaseFiles | None:
        """Return what `finetune` has recorded of a base model in a local folder, or None."""
        files: BaseFiles | None = self._read_json(BASE_FILES, BaseFiles)
        return files

    def default_template(self) -> str:
        """Return the adapter's own chat template, or "" if it uses that of its base model."""
        templates = self._template_file() or self._tokenizer_settings.chat_template or ""
        if isinstance(templates, list):
            templates = {entry.name: entry.template for entry in templates}
        return templates if isinstance(templates, str) else templates.get("default", "")

    def special_token(self, name: str) -> str | None:
        """Return the text of a token such as "eos_token", if the adapter's tokenizer names it."""
        token: str | _AddedToken | None = getattr(self._tokenizer_settings, name)
        return token.content if isinstance(token, _AddedToken) else token

    @cached_property
    def _tokenizer_settings(self) -> _TokenizerConfig:
        return self._read_json(TOKENIZER_CONFIG, _TokenizerConfig) or _TokenizerConfig()

    def _template_file(self) -> str | None:
        template = self._read_text(TEMPLATE) if (self.folder / TEMPLATE).exists() else None
        if template is not None and not template.strip():
            raise LocalError(f"{TEMPLATE} is empty", field="adapter", fix=f"remove it, or {_DAMAGED_FIX}")
        return template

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
