"""Combines the chat template and stop tokens of a hub model with those of an adapter."""

from __future__ import annotations

import json
from pathlib import Path

import msgspec
from gguf import SpecialVocab

from ....protocol.errors import LocalError
from ....protocol.limits.hosting import STOP_TOKENS_MAX
from ....protocol.messages.hosting import LoraAdapter, Token
from .conversion_job import ChatSettings
from .errors import no_template_error
from .folder import GENERATION_CONFIG, read_json
from .lora import MERGE_FIX
from .vocabulary import read_token_texts


class _GenerationConfig(msgspec.Struct, frozen=True):
    eos_token_id: int | list[int] | None = None


def chat_settings(folder: Path, vocabulary_size: int, adapter: LoraAdapter | None) -> ChatSettings:
    """Return the settings for the model in `folder`. Raises LocalError if an adapter lacks a token or a template."""
    texts = read_token_texts(folder, vocabulary_size)
    special = SpecialVocab(folder, n_vocab=vocabulary_size)
    template = (adapter.chat_template if adapter else "") or _default_template(special)
    if adapter is not None and not template:
        raise no_template_error()
    stop_tokens = [token_id for token_id in _configured_stops(folder) if token_id in texts][:STOP_TOKENS_MAX]
    bos_text = texts.get(special.special_token_ids.get("bos", -1), "")
    writes_bos = bos_text in template or "bos_token" in template
    if adapter is not None and adapter.bos_token is not None:
        writes_bos &= texts[_token_id(adapter.bos_token, texts)] == bos_text
    omits_bos = bool(special.add_special_token.get("bos")) and not writes_bos
    if adapter is None:
        return ChatSettings("", tuple(stop_tokens), omits_bos, lacks_template=not template)
    for role, token in ("bos", adapter.bos_token), ("eos", adapter.eos_token):
        if token is not None and (token_id := _token_id(token, texts)) != special.special_token_ids.get(role):
            template = f"{{% set {role}_token = {json.dumps(texts[token_id], ensure_ascii=False)} %}}\n{template}"
    stop_tokens += [_token_id(token, texts) for token in (adapter.eos_token, *adapter.stop_tokens) if token is not None]
    return ChatSettings(template, tuple(dict.fromkeys(stop_tokens)), omits_bos)


def _default_template(special: SpecialVocab) -> str:
    templates = special.chat_template or ""
    if isinstance(templates, str):
        return templates
    return next((str(entry["template"]) for entry in templates if entry["name"] == "default"), "")


def _configured_stops(folder: Path) -> list[int]:
    if not (folder / GENERATION_CONFIG).exists():
        return []
    token_ids = read_json(folder, GENERATION_CONFIG, _GenerationConfig).eos_token_id
    return [token_ids] if isinstance(token_ids, int) else token_ids or []


def _token_id(token: Token, texts: dict[int, str]) -> int:
    for token_id, text in texts.items():
        if token in (token_id, text):
            return token_id
    raise LocalError(f"its token {token!a} is not in the base model's vocabulary", field="adapter", fix=MERGE_FIX)
