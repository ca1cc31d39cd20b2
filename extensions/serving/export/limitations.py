"""Finds out before a fine-tuning which later steps will not work with its adapter, by the converter's own checks."""

from __future__ import annotations

from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from ....common.text import size_text
from ....prepare.finetuning.base_model import BaseModel
from ....prepare.finetuning.extension import AdapterChecks
from ....prepare.finetuning.settings import Limitations
from ....protocol.errors import LocalError
from ....protocol.limits.hosting import ADAPTER_MAX_BYTES, ADAPTER_RANK_MAX
from ..gguf.configuration import read_architecture
from ..gguf.vocabulary import ChatTokens, check_vocabulary

# With this, the check accepts special tokens beyond the embeddings, which an export leaves out.
_ANY_TEMPLATE = ChatTokens(adds_bos=False, space_prefix=False, end_of_turn=None, used=frozenset())


class ServingLimits(AdapterChecks):
    def limitations(self, base: BaseModel, tokenizer: Any, tokenizer_folder: Path, peft_model: Any) -> Limitations:
        with TemporaryDirectory() as config_folder:
            base.config.to_json_file(Path(config_folder, "config.json"))
            if problem := _conversion_problem(Path(config_folder), tokenizer_folder, _ANY_TEMPLATE):
                return Limitations(gguf=problem)
        if base.is_local and not any(Path(base.name).glob("model.safetensors*")):
            return Limitations(chat="nodes accept a local base model only as a folder with safetensors weights")
        if not tokenizer.chat_template:
            return Limitations(chat="the model has no chat template")
        repository_folder = Path(str(base.file("config.json"))).parent
        return Limitations(
            chat=_adapter_problem(peft_model) or _conversion_problem(repository_folder, repository_folder)
        )

    def notes(self, limitations: Limitations) -> list[str]:
        if limitations.gguf:
            return [
                "`cyxnode chat`, `models add` and the export to GGUF and Ollama will not work with this model, because "
                f"{limitations.gguf}; you can use the adapter with PEFT, or export it as a merged folder"
            ]
        problem = limitations.chat
        return (
            [f"`cyxnode chat --model ADAPTER` will not work, because {problem}; you can export it"] if problem else []
        )


def _conversion_problem(config_folder: Path, tokenizer_folder: Path, chat: ChatTokens | None = None) -> str:
    try:
        architecture = read_architecture(config_folder)
        if not (tokenizer_folder / "tokenizer.json").exists():
            return "the model has no tokenizer.json"
        check_vocabulary(tokenizer_folder, architecture.vocab_size, chat)
    except LocalError as error:
        return error.message
    return ""


def _adapter_problem(peft_model: Any) -> str:
    weights = {name: weight for name, weight in peft_model.named_parameters() if weight.requires_grad}
    if any(".lm_head." in name or ".lora_embedding_" in name or weight.dim() != 2 for name, weight in weights.items()):
        return "nodes do not accept an adapter for embeddings, convolutions or the output layer"
    if any(".lora_A." in name and len(weight) > ADAPTER_RANK_MAX for name, weight in weights.items()):
        return f"nodes accept a rank of at most {ADAPTER_RANK_MAX}"
    if sum(weight.nbytes for weight in weights.values()) > ADAPTER_MAX_BYTES:
        return f"nodes accept an adapter of at most {size_text(ADAPTER_MAX_BYTES)}"
    return ""
