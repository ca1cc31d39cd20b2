"""Collects what a new adapter needs to be used as it was trained: its tokenizer, chat template and stop tokens."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import msgspec

from ...protocol.errors import LocalError
from ..jobs.end_token import token_ids
from ..readers.prompting import PROMPTING_FILE, Prompting, with_defaults
from .adapter_files import DOCUMENTS_KEY, GENERATION_CONFIG, SOURCE_KEY, read_source, store_tokenizer
from .base_files import describe_base
from .base_model import BaseModel
from .saved_adapter import SavedAdapter
from .settings import BASE_FILES, TEMPLATE, TEMPLATE_KEY


def inference_files(
    base: BaseModel, tokenizer: Any, prompting: Prompting | None, start: SavedAdapter | None
) -> dict[str, Any]:
    """Return the entries of an adapter's configuration from which `write_adapter_config` writes those files.

    `prompting` is None for data that was already tokenized. `start` is the adapter that training continues from.
    """
    files = _tokenizer_files(tokenizer, prompting.template_arguments if prompting else {})
    entries: dict[str, Any] = {}
    if TEMPLATE in files:  # It stays out of the store, so that jobs with different templates share one tokenizer.
        entries[TEMPLATE_KEY] = files.pop(TEMPLATE).decode()
    if start is not None and start.prompting is not None:
        prompting = _continued(start.prompting, prompting, str(tokenizer.chat_template))
    generation = base.generation_settings()
    stop_ids = [
        *token_ids(generation.get("eos_token_id")),
        *token_ids(tokenizer.eos_token_id),
        *(start.stop_token_ids if start else ()),
        *token_ids(tokenizer.convert_tokens_to_ids(list(prompting.stop_tokens if prompting else ()))),
    ]
    documents = {GENERATION_CONFIG: generation | {"eos_token_id": list(dict.fromkeys(stop_ids)) or None}}
    if prompting is not None:
        documents[PROMPTING_FILE] = msgspec.to_builtins(prompting, enc_hook=str)
    if base.is_local:
        with suppress(LocalError):  # Other formats can be trained, and the adapter's limitations then name the cause.
            documents[BASE_FILES] = msgspec.to_builtins(describe_base(Path(base.name)))
    return entries | {DOCUMENTS_KEY: documents, SOURCE_KEY: str(store_tokenizer(files))}


def inference_notes(base: BaseModel, tokenizer: Any, prompting: Prompting | None, is_custom: bool) -> list[str]:
    """Return notes on what transformers needs to use the adapter as it was trained.

    `pipeline` takes tokenizer and stop tokens from the base model, whatever an adapter's folder holds. `is_custom`
    means that `tokenizer` may differ from the base model's.
    """
    arguments = []
    if (prompting and prompting.template_arguments) or (is_custom and _traits(tokenizer) != _traits(base.tokenizer())):
        arguments.append("tokenizer=ADAPTER")
    base_stops = token_ids(base.generation_settings().get("eos_token_id"))
    if prompting and not set(tokenizer.convert_tokens_to_ids(list(prompting.stop_tokens))) <= set(base_stops):
        arguments.append("generation_config=GenerationConfig.from_pretrained(ADAPTER)")
    notes = []
    if base.needs_multimodal_class:
        notes.append("for PEFT, load the base model with AutoModelForImageTextToText, not AutoModelForCausalLM")
    if base.has_text_class:
        notes.append("the adapter names each tensor for two model classes, so PEFT warns of unexpected keys")
    if arguments:
        notes.append(
            f"pipeline() would use the base model's prompts and stop tokens, so give it {' and '.join(arguments)}"
        )
    return notes


def _traits(tokenizer: Any) -> tuple[object, ...]:
    return tokenizer.chat_template, tokenizer.bos_token, tokenizer.eos_token, tokenizer.get_added_vocab()


def _tokenizer_files(tokenizer: Any, template_arguments: dict[str, Any]) -> dict[str, bytes]:
    with TemporaryDirectory() as folder:
        tokenizer.save_pretrained(folder)
        files = read_source(Path(folder))
    for name, content in files.items():
        if name.endswith(".jinja"):
            files[name] = with_defaults(content.decode(), template_arguments).encode()
    return files


def _continued(earlier: Prompting, later: Prompting | None, template: str) -> Prompting:
    """Summarize two consecutive trainings. The earlier one's arguments apply while `template` has them as defaults."""
    arguments = {name: value for name, value in earlier.template_arguments.items() if f"set {name} =" in template}
    if later is None:
        return msgspec.structs.replace(earlier, template_arguments=arguments)
    arguments |= later.template_arguments
    return msgspec.structs.replace(earlier.combined_with(later), template_arguments=arguments)
