"""Writes the further files that a GGUF model can have: shards, and a tiny random vision projector."""

from __future__ import annotations

from pathlib import Path

import numpy as np
from gguf import GGUFReader, GGUFValueType, GGUFWriter

_WIDTH = 32
_PATCH = 8
_PATCHES_PER_SIDE = 4


def split_gguf(source: str | Path, folder: Path, tensors_per_shard: int) -> list[Path]:
    """Copy a Llama model into shards, with the writer of llama.cpp's own Python package."""
    folder.mkdir(parents=True, exist_ok=True)
    reader = GGUFReader(source)
    writer = GGUFWriter(folder / "model.gguf", "llama", split_max_tensors=tensors_per_shard)
    for name, field in reader.fields.items():
        if not name.startswith("GGUF.") and name != "general.architecture":
            element_type = field.types[-1] if field.types[0] == GGUFValueType.ARRAY else None
            writer.add_key_value(name, field.contents(), field.types[0], element_type)
    for tensor in reader.tensors:
        writer.add_tensor(tensor.name, tensor.data, raw_dtype=tensor.tensor_type)
    _finish(writer)
    return sorted(folder.glob("model-*.gguf"))


def write_projector(path: Path, model_width: int) -> Path:
    """Write a one-layer projector of Gemma 3's architecture, which needs no special tokens."""
    writer = GGUFWriter(path, "clip")
    writer.add_clip_has_vision_encoder(True)
    writer.add_clip_projector_type("gemma3")
    writer.add_vision_projection_dim(model_width)
    writer.add_vision_image_size(_PATCH * _PATCHES_PER_SIDE)
    writer.add_vision_patch_size(_PATCH)
    writer.add_vision_embedding_length(_WIDTH)
    writer.add_vision_feed_forward_length(2 * _WIDTH)
    writer.add_vision_block_count(1)
    writer.add_vision_head_count(1)
    writer.add_vision_image_mean([0.5] * 3)
    writer.add_vision_image_std([0.5] * 3)
    writer.add_vision_attention_layernorm_eps(1e-6)
    writer.add_vision_projector_scale_factor(2)
    shapes = {
        "mm.input_projection": (_WIDTH, model_width),
        "v.patch_embd": (_WIDTH, 3, _PATCH, _PATCH),
        "v.position_embd": (_PATCHES_PER_SIDE**2, _WIDTH),
        "v.blk.0.ffn_up": (2 * _WIDTH, _WIDTH),
        "v.blk.0.ffn_down": (_WIDTH, 2 * _WIDTH),
    }
    shapes |= {f"v.blk.0.attn_{name}": (_WIDTH, _WIDTH) for name in ("q", "k", "v", "out")}
    shapes |= dict.fromkeys(("v.blk.0.ln1", "v.blk.0.ln2", "v.post_ln", "mm.soft_emb_norm"), (_WIDTH,))
    random = np.random.default_rng(0)
    for name, shape in shapes.items():
        writer.add_tensor(f"{name}.weight", random.normal(0, 0.2, shape).astype("f4"))
    _finish(writer)
    return path


def _finish(writer: GGUFWriter) -> None:
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()
