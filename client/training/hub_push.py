"""Uploads a LoRA adapter to Hugging Face, with a model card and its receipts. This needs no torch."""

from __future__ import annotations

import json
import os
import re
import warnings
from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import Any

import msgspec

from ...common.files import default_home, read_or_map
from ...prepare.finetuning.adapter_files import GENERATION_CONFIG, TOKENIZER_CONFIG, adapter_files
from ...prepare.finetuning.settings import BASE_FILES, CONFIG, LIMITATIONS_FILE, ORIGIN_FILE, TRAINED_FILE, WEIGHTS
from ...prepare.hub_account import hub_api
from ...prepare.readers.prompting import PROMPTING_FILE
from ...protocol.errors import LocalError
from ...protocol.hub import REPOSITORY_PATTERN
from ..requester.adapter import peft_weights
from ..requester.locations import RESULTS_FOLDER
from ..requester.run_files import path_or_run

_RECEIPT_SUFFIX = ".receipt.json"
_BASE_KEY = "base_model_name_or_path"
# They quote errors, or identify prompts, runs and local files.
_PRIVATE_FILES = (LIMITATIONS_FILE, TRAINED_FILE, ORIGIN_FILE, BASE_FILES)
_ADAPTER_FIX = "give a run name of `cyxnode job list`, or the folder that `cyxnode finetune` wrote"


def push_to_hub(
    adapter: str | os.PathLike[str], repository: str, *, public: bool = False, base: str | None = None
) -> str:
    """Upload an adapter to Hugging Face with a model card and its receipt, and return the repository's URL.

    `adapter` is a folder, or a fine-tuning's run name or id. A new repository is private, and an existing public one is
    refused, unless `public` is set. `base` names the base model on the hub, for an adapter that was trained from a
    local folder. Raises LocalError.
    """
    folder = path_or_run(adapter, "adapter", None, field="adapter").expanduser().absolute()
    try:
        files = {name: (folder / name).read_bytes() for name in {CONFIG, WEIGHTS, *adapter_files(folder)}}
    except OSError as error:
        raise LocalError(f"{error.filename}: {error.strerror}", field="adapter", fix=_ADAPTER_FIX) from None
    receipts = _find_receipts(folder, files[WEIGHTS], _document(files, CONFIG))
    url = push_adapter(files, receipts, repository, public=public, base=base)
    if not receipts:
        text = f"pushed without a receipt: no job's result beside the adapter or in {default_home()} has its weights"
        warnings.warn_explicit(text, UserWarning, "cyxnode", 0)
    return url


def push_adapter(
    files: Mapping[str, bytes], receipts: Sequence[Path], repository: str, *, public: bool, base: str | None = None
) -> str:
    """Upload an adapter's files and receipts in one commit, and return the repository's URL. Raises LocalError."""
    if not re.match(REPOSITORY_PATTERN, repository):
        raise LocalError("is not a repository's name", field="repository", fix="give NAME or OWNER/NAME")
    if base and not _is_hub_name(base):
        raise LocalError("is not a model on Hugging Face", field="base", fix="give OWNER/NAME")
    uploads = _without_private_details(files, base)
    with hub_api("repository") as api:
        from huggingface_hub import CommitOperationAdd

        uploads |= {path.name: path.read_bytes() for path in receipts}
        url = api.create_repo(repository, private=not public, exist_ok=True)
        if not (public or api.model_info(url.repo_id).private):
            fix = "choose another name, or ask for a public push (--public)"
            raise LocalError(f"{url.repo_id} exists and is public", field="repository", fix=fix)
        uploads["README.md"] = _model_card(url.repo_id, uploads, receipts).encode()
        operations = [CommitOperationAdd(name, content) for name, content in sorted(uploads.items())]
        api.create_commit(url.repo_id, operations, commit_message="Upload a LoRA adapter")
    return str(url)


def _find_receipts(folder: Path, weights: bytes, config: dict[str, Any]) -> list[Path]:
    """Return the receipt of the job whose result has these weights, since a folder may hold those of other jobs."""
    default_folders = (default_home().glob(f"*/{RESULTS_FOLDER}{subfolders}") for subfolders in ("/*", ""))
    for results in chain((folder, folder.parent), *default_folders):
        for receipt in results.glob(f"*{_RECEIPT_SUFFIX}"):
            result = receipt.with_name(receipt.name.removesuffix(_RECEIPT_SUFFIX) + ".safetensors")
            # Other jobs may have no weights, or those of a whole model.
            with suppress(OSError, LocalError), warnings.catch_warnings(action="ignore"):
                if peft_weights(read_or_map(result), config) == weights:
                    return [receipt]
    return []


def _document(files: Mapping[str, bytes], name: str) -> dict[str, Any]:
    try:
        return msgspec.json.decode(files[name], type=dict[str, Any])
    except ValueError as error:
        raise LocalError(f"{name} is invalid: {error}", field="adapter", fix=_ADAPTER_FIX) from None


def _without_private_details(files: Mapping[str, bytes], base: str | None) -> dict[str, bytes]:
    """Remove local paths, and what the prompting file has taken from the training data.

    The chat template keeps the arguments that all conversations shared, because the adapter needs them in its prompt.
    """
    uploads = {name: content for name, content in files.items() if name not in _PRIVATE_FILES}
    for name in files.keys() & {CONFIG, TOKENIZER_CONFIG, GENERATION_CONFIG, PROMPTING_FILE}:
        original = _document(files, name)
        document = {key: value for key, value in original.items() if not key.endswith(("_path", "_file", "_dir"))}
        if name == CONFIG:
            own_base = original.get(_BASE_KEY)
            document[_BASE_KEY] = base or (own_base if _is_hub_name(own_base) else None)
            if document[_BASE_KEY] != own_base:
                document["revision"] = None
        if name == PROMPTING_FILE:
            arguments = document.get("template_arguments", {})
            switches = {key: value for key, value in arguments.items() if isinstance(value, bool)}
            document |= {"tools": [], "template_arguments": switches}
        uploads[name] = json.dumps(document, indent=2).encode()
    return uploads


def _is_hub_name(name: object) -> bool:
    return isinstance(name, str) and bool(re.match(REPOSITORY_PATTERN, name)) and not os.path.lexists(name)


def _model_card(repository: str, files: Mapping[str, bytes], receipts: Sequence[Path]) -> str:
    config = json.loads(files[CONFIG])
    base = config[_BASE_KEY]
    metadata = "library_name: peft\npipeline_tag: text-generation\ntags: [lora, cyxnode]\n"
    if base:
        metadata += f'base_model: "{base}"\n'
    sections = [
        f"---\n{metadata}---",
        f"# {repository}",
        f"A LoRA adapter of rank {config.get('r')} for {base or 'a local model'}, whose licence also applies.",
    ]
    if base and b".language_model." in files[WEIGHTS]:  # A text-only class has other names for these tensors.
        imports = "from peft import PeftModel\nfrom transformers import AutoModelForImageTextToText"
        loading = f'base = AutoModelForImageTextToText.from_pretrained("{base}")'
        sections.append(
            f'```python\n{imports}\n\n{loading}\nmodel = PeftModel.from_pretrained(base, "{repository}")\n```'
        )
    elif base:
        loading = f'model = AutoPeftModelForCausalLM.from_pretrained("{repository}")'
        sections.append(f"```python\nfrom peft import AutoPeftModelForCausalLM\n\n{loading}\n```")
    if receipts:
        commands = "\n".join(f"cyxnode receipt verify {path.name}" for path in receipts)
        text = "It was trained on a cyxnode network. A receipt says who computed it, and whether jurors verified that:"
        sections += ["## Receipt", text, f"```sh\n{commands}\n```"]
    return "\n\n".join(sections) + "\n"
