"""Rewrites a saved model in the formats of published repositories, and loads it with the formats' own libraries."""

import json

import torch
import transformers
from safetensors.torch import load_file, save_file

_BITSANDBYTES = {"quant_method": "bitsandbytes", "load_in_4bit": True, "bnb_4bit_quant_type": "nf4"}
_SKIPPED = "model.layers.1.self_attn"
_PER_ROW = {"type": "float", "num_bits": 8, "strategy": "channel", "symmetric": True, "block_structure": None}
FORMATS = {
    "nf4": _BITSANDBYTES,
    "fp4": _BITSANDBYTES | {"bnb_4bit_quant_type": "fp4"},
    "dynamic": _BITSANDBYTES | {"bnb_4bit_use_double_quant": True, "llm_int8_skip_modules": ["lm_head", _SKIPPED]},
    "mxfp4": {"quant_method": "mxfp4"},
    "fp8-block": {"quant_method": "fp8", "activation_scheme": "dynamic", "fmt": "e4m3", "weight_block_size": [16, 16]},
    "fp8-tensor": {"quant_method": "fp8", "activation_scheme": "static", "weight_block_size": None},
    "fp8-row": {"quant_method": "compressed-tensors", "config_groups": {"group_0": {"weights": _PER_ROW}}},
}


def quantize_tensor(name, weight, form, **bitsandbytes_options):
    """Return the tensors that store a weight, and the values that they stand for."""
    settings = FORMATS[form]
    if "load_in_4bit" in settings:
        from bitsandbytes.functional import dequantize_4bit, quantize_4bit

        options = {"quant_type": settings["bnb_4bit_quant_type"], "compress_statistics": form == "dynamic"}
        codes, state = quantize_4bit(weight, **options | bitsandbytes_options)
        tensors = {f"{name}.{key}": tensor.clone() for key, tensor in state.as_dict(packed=True).items()}
        return tensors | {name: codes}, dequantize_4bit(codes, state)
    generator = torch.Generator().manual_seed(len(name))
    if form == "mxfp4":
        from transformers.integrations.mxfp4 import convert_moe_packed_tensors

        shape = len(weight), weight.shape[2], weight.shape[1] // 32
        blocks = torch.randint(256, (*shape, 16), dtype=torch.uint8, generator=generator)
        scales = torch.randint(120, 124, shape, dtype=torch.uint8, generator=generator)
        return {f"{name}_blocks": blocks, f"{name}_scales": scales}, convert_moe_packed_tensors(blocks, scales)
    rows, columns = weight.shape
    shape = {"fp8-block": (-(-rows // 16), -(-columns // 16)), "fp8-tensor": (), "fp8-row": (rows, 1)}[form]
    scales = (0.02 + 0.01 * torch.rand(shape, generator=generator)).bfloat16()
    factors = scales.float().kron(torch.ones(16, 16))[:rows, :columns] if form == "fp8-block" else scales.float()
    codes = (weight.float() / factors).to(torch.float8_e4m3fn)
    tensors = {name: codes, name + ("_scale" if form == "fp8-row" else "_scale_inv"): scales}
    if form == "fp8-tensor":
        tensors[name.replace(".weight", ".activation_scale")] = torch.tensor(1.0)
    return tensors, (codes.float() * factors).bfloat16()


def quantize_folder(folder, form):
    """Quantize the projections of the model in `folder`, and return all its tensors dequantized."""
    values = {name: tensor.clone() for name, tensor in load_file(folder / "model.safetensors").items()}
    stored = {}
    for name, weight in values.items():
        is_skipped = "vision" in name or (form == "dynamic" and name.startswith(_SKIPPED))
        tensors = {name: weight}
        if name.endswith("_proj" if form == "mxfp4" else "_proj.weight") and not is_skipped:
            tensors, values[name] = quantize_tensor(name, weight, form)
        stored |= tensors
    save_file(stored, folder / "model.safetensors", {"format": "pt"})
    config = json.loads((folder / "config.json").read_text())
    (folder / "config.json").write_text(json.dumps(config | {"quantization_config": FORMATS[form]}))
    return values


def load_dequantized(folder):
    """Load a model with Transformers' own dequantization, in float32."""
    config = json.loads((folder / "config.json").read_text())
    model = getattr(transformers, config["architectures"][0]).from_pretrained(folder, dtype=torch.bfloat16)
    if config["quantization_config"]["quant_method"] == "bitsandbytes":
        model.dequantize()
    return torch.nn.Module.float(model)
