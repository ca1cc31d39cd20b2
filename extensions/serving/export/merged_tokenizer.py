"""Applies an adapter's changes to a copy of the base model's tokenizer files, in the form that those files have."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Any

from .base_files import TEMPLATES_FOLDER, read_settings, update_settings

_CONFIG = "tokenizer_config.json"
_TEMPLATE = "chat_template.jinja"
_SPECIAL_TOKENS = "special_tokens_map.json"
_ADDED_TOKENS = "added_tokens.json"
_VOCABULARY_FILES = ("tokenizer.json", "tokenizer.model", "vocab.json", "merges.txt", "tekken.json")
_TOKEN_ROLES = ("bos_token", "eos_token", "unk_token", "sep_token", "pad_token", "cls_token", "mask_token")
_SETTINGS = (
    *_TOKEN_ROLES,
    "padding_side",
    "truncation_side",
    "model_max_length",
    "clean_up_tokenization_spaces",
    "split_special_tokens",
)


def update_tokenizer(folder: Path, tokenizer: Any, config: Any) -> None:
    """Edit the tokenizer files in `folder` so that they load as `tokenizer`, or replace them if it is unrelated."""
    expected = _describe(tokenizer)
    original = _describe_folder(folder, config)
    if original == expected:
        return
    if original is not None and original["pipeline"] == expected["pipeline"]:
        _apply_changes(folder, original, expected)
        if _describe_folder(folder, config) == expected:
            return
    _replace(folder, tokenizer)


def _describe(tokenizer: Any) -> dict[str, Any]:
    """Return what determines a tokenizer's behaviour, whichever version of transformers has saved it."""
    if hasattr(tokenizer, "backend_tokenizer"):
        pipeline = json.loads(tokenizer.backend_tokenizer.to_str())
    else:
        pipeline = {"model": tokenizer.get_vocab()}
    settings = {name: getattr(tokenizer, name, None) for name in _SETTINGS}
    extra_tokens = sorted(set(tokenizer.all_special_tokens) - set(settings.values()))
    return {
        "pipeline": [
            *(pipeline.get(stage) for stage in ("normalizer", "pre_tokenizer", "model", "decoder")),
            tokenizer("a")["input_ids"],  # Equivalent post-processors are written in several ways.
        ],
        "added_tokens": pipeline.get("added_tokens", []),
        "settings": settings | {"additional_special_tokens": extra_tokens},
        "template": tokenizer.chat_template,
    }


def _describe_folder(folder: Path, config: Any) -> dict[str, Any] | None:
    from transformers import AutoTokenizer

    try:
        return _describe(AutoTokenizer.from_pretrained(folder, config=config, trust_remote_code=False))
    except Exception:  # The base has no usable tokenizer files. Each format raises its own exception type.
        return None


def _apply_changes(folder: Path, original: dict[str, Any], expected: dict[str, Any]) -> None:
    config = read_settings(folder / _CONFIG)
    changes = {key: value for key, value in expected["settings"].items() if value != original["settings"][key]}
    _update_if_present(
        folder / _SPECIAL_TOKENS,
        {key: changes[key] for key in changes if key in (*_TOKEN_ROLES, "additional_special_tokens")},
    )
    if "additional_special_tokens" in changes and isinstance(config.get("extra_special_tokens"), list):
        changes["extra_special_tokens"] = changes.pop("additional_special_tokens")
    if (tokens := expected["added_tokens"]) != original["added_tokens"]:
        _update_if_present(folder / "tokenizer.json", {"added_tokens": tokens})
        # Ollama reads the tokens that extend a SentencePiece model only from added_tokens.json.
        if (folder / _ADDED_TOKENS).exists() or (folder / "tokenizer.model").exists():
            new_tokens = [token for token in tokens if token not in original["added_tokens"]]
            update_settings(folder / _ADDED_TOKENS, {token["content"]: token["id"] for token in new_tokens})
        if "added_tokens_decoder" in config:
            changes["added_tokens_decoder"] = {
                str(token["id"]): {key: value for key, value in token.items() if key != "id"} for token in tokens
            }
    update_settings(folder / _CONFIG, changes)
    if expected["template"] != original["template"]:
        _write_template(folder, expected["template"])


def _write_template(folder: Path, template: object) -> None:
    """Put a single chat template wherever the base model has one, or else where Ollama looks for it."""
    if not isinstance(template, str):
        return
    shutil.rmtree(folder / TEMPLATES_FOLDER, ignore_errors=True)
    _update_if_present(folder / "chat_template.json", {"chat_template": template})
    has_file = (folder / _TEMPLATE).exists()
    if has_file:
        (folder / _TEMPLATE).write_text(template, encoding="utf-8")
    if not has_file or "chat_template" in read_settings(folder / _CONFIG):
        update_settings(folder / _CONFIG, {"chat_template": template})


def _replace(folder: Path, tokenizer: Any) -> None:
    """Save `tokenizer` in place of the base model's, with the names that transformers 4 knows too."""
    for name in (_CONFIG, _TEMPLATE, _SPECIAL_TOKENS, _ADDED_TOKENS, *_VOCABULARY_FILES):
        (folder / name).unlink(missing_ok=True)
    shutil.rmtree(folder / TEMPLATES_FOLDER, ignore_errors=True)
    tokenizer.save_pretrained(folder, save_jinja_files=False)
    config = read_settings(folder / _CONFIG)
    if isinstance(config.get("extra_special_tokens"), list):
        config["additional_special_tokens"] = config.pop("extra_special_tokens")
    if config.get("tokenizer_class") == "TokenizersBackend":
        config["tokenizer_class"] = "PreTrainedTokenizerFast"
    (folder / _CONFIG).unlink()
    update_settings(folder / _CONFIG, config)
    _write_template(folder, tokenizer.chat_template)


def _update_if_present(path: Path, changes: dict[str, Any]) -> None:
    if path.exists():
        update_settings(path, changes)
