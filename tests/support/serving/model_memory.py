"""Four kinds of models, with the memory that a node reserves for them and the memory that they take on lavapipe."""

import json
import os
import subprocess
import sys
from pathlib import Path
from unittest.mock import patch

import trio

from cyxnode.extensions.serving.models.kinds.llama import LlamaSource, draft_gguf
from cyxnode.extensions.serving.models.record import RegisteredModel
from support.harness.patience import HANG_S
from support.models.gguf_families import saved_family
from support.programs.vulkan import vulkan_environment

CONTEXT = 32_768
LAYERS = 5  # with the output layer
_SHAPE = {"hidden_size": 256, "intermediate_size": 1_024, "num_hidden_layers": LAYERS - 1, "head_dim": 128}
_SHAPE |= {"num_attention_heads": 8, "num_key_value_heads": 4, "max_position_embeddings": CONTEXT}
_SLIDING = {"layer_types": ["sliding_attention"] * 3 + ["full_attention"], "sliding_window": 1_024}
_RECURRENT = {"layer_types": ["linear_attention"] * 3 + ["full_attention"], "linear_num_value_heads": 8}
KINDS = {
    "dense": ("llama3", {}),
    "sliding window": ("gemma4-text", _SLIDING | {"global_head_dim": 256, "num_global_key_value_heads": 2}),
    "recurrent": ("qwen3.5", _RECURRENT | {"linear_key_head_dim": 128, "linear_value_head_dim": 128}),
    "experts": ("qwen3-moe", {"moe_intermediate_size": 256}),
}


def announced_case(kind, folder):
    """Write a model, and return a case for `allocations` whose VRAM limit is what a node reserves for it."""
    from cyxnode.extensions.serving.gguf.writing import write_gguf

    family, changes = KINDS[kind]
    saved_family(family, folder / family, **_SHAPE | changes)
    path = folder / f"{family}.gguf"
    write_gguf(folder / family, path, "F32")
    with patch.dict(os.environ, vulkan_environment()):
        model = trio.run(LlamaSource().probe, RegisteredModel(draft_gguf("m", path, context=CONTEXT).record, folder))
    return {"path": str(path), "context": CONTEXT, "layers": LAYERS, "limit_bytes": model.size}


def allocations(cases):
    """Return the result of `vulkan_allocation.allocate` for each case."""
    command = [sys.executable, Path(__file__).with_name("vulkan_allocation.py")]
    environment = os.environ | vulkan_environment()
    return json.loads(
        subprocess.check_output(command, input=json.dumps(cases), env=environment, text=True, timeout=HANG_S)
    )
