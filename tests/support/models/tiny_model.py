"""A language model that is small enough for tests, as a folder of transformers: it knows bytes, and nothing else."""

from __future__ import annotations

import json
import math
import os
import struct
from pathlib import Path
from typing import Any

TEMPLATE = (
    "{% for message in messages %}<|{{ message['role'] }}|>{{ message['content'] }}<|end|>{% endfor %}"
    "{% if add_generation_prompt %}<|assistant|>{% endif %}"
)
MARKS = ["<|end|>", "<|system|>", "<|user|>", "<|assistant|>"]


def save_tiny_model(folder: Path, layers: int = 2) -> Path:
    """Save the model and its tokenizer. Each layer adds to the time of a capture. This needs the `finetune` extra."""
    import torch
    from tokenizers import Tokenizer, decoders, models, pre_tokenizers
    from transformers import LlamaConfig, LlamaForCausalLM, PreTrainedTokenizerFast

    letters = sorted(pre_tokenizers.ByteLevel.alphabet())
    words = {word: number for number, word in enumerate([*letters, "an"])}  # llama.cpp requires at least one merge.
    bytes_alone = Tokenizer(models.BPE(words, [("a", "n")]))
    bytes_alone.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False)
    bytes_alone.decoder = decoders.ByteLevel()
    tokenizer = PreTrainedTokenizerFast(tokenizer_object=bytes_alone, eos_token=MARKS[0], pad_token=MARKS[0])
    tokenizer.add_special_tokens({"additional_special_tokens": MARKS[1:]})
    tokenizer.chat_template = TEMPLATE
    tokenizer.save_pretrained(folder)
    torch.manual_seed(3)
    sizes = {"hidden_size": 32, "intermediate_size": 64, "num_hidden_layers": layers, "num_attention_heads": 2}
    LlamaForCausalLM(LlamaConfig(vocab_size=len(tokenizer), **sizes)).save_pretrained(folder)
    return folder


def write_shapes(folder: Path, config: Any) -> None:
    """Write the configuration of a model of any size, and a sparse file of its weights in bf16 or MXFP4."""
    import torch
    from transformers import AutoModelForCausalLM

    config.save_pretrained(folder)
    with torch.device("meta"):
        model = AutoModelForCausalLM.from_config(config)
    header = {}
    size = 0
    for name, weight in model.named_parameters():
        tensors = {name: ("BF16", list(weight.shape))}
        if weight.dim() == 3 and getattr(config, "quantization_config", None) == {"quant_method": "mxfp4"}:
            blocks = [len(weight), weight.shape[2], weight.shape[1] // 32]
            tensors = {f"{name}_blocks": ("U8", [*blocks, 16]), f"{name}_scales": ("U8", blocks)}
        for key, (dtype, shape) in tensors.items():
            offsets = [size, size := size + (2 if dtype == "BF16" else 1) * math.prod(shape)]
            header[key] = {"dtype": dtype, "shape": shape, "data_offsets": offsets}
    text = json.dumps(header).encode()
    text = text.ljust(len(text) + -len(text) % 8)
    (folder / "model.safetensors").write_bytes(struct.pack("<Q", len(text)) + text)
    os.truncate(folder / "model.safetensors", 8 + len(text) + size)


def conversations(count: int) -> bytes:
    """Return `count` chats as JSON lines."""
    chats = [
        {"messages": [{"role": "user", "content": f"Say {number}"}, {"role": "assistant", "content": str(number)}]}
        for number in range(count)
    ]
    return "\n".join(map(json.dumps, chats)).encode()
