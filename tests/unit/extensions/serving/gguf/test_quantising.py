"""K-quants have the tensor types that `llama-quantize` (build 9222) gives the same models."""

import numpy as np
import pytest

from cyxnode.protocol.errors import LocalError

gguf = pytest.importorskip("gguf", reason="needs the extra llama")
quantising = pytest.importorskip("cyxnode.extensions.serving.gguf.quantising")
SENSITIVE_LAYERS = (0, 1, 4, 7, 10, 13, 14, 15)


@pytest.mark.parametrize(
    ("quantisation", "width", "usual", "wider"),
    [
        ("Q4_K_M", 256, "Q4_K", "Q6_K"),
        ("Q5_K_M", 256, "Q5_K", "Q6_K"),
        ("Q4_K_M", 96, "Q5_0", "Q8_0"),
        ("Q5_K_M", 96, "Q5_1", "Q8_0"),
        ("Q6_K", 8, "F16", "F16"),
        ("Q4_0", 256, "Q4_0", "Q4_0"),
    ],
)
@pytest.mark.parametrize("output", ["output.weight", "token_embd.weight"])
def test_sensitive_tensors_get_more_bits(quantisation, width, usual, wider, output):
    expected = {f"blk.{layer}.{kind}.weight": usual for layer in range(16) for kind in ("attn_q", "attn_v", "ffn_down")}
    expected |= {f"blk.{layer}.{kind}.weight": wider for layer in SENSITIVE_LAYERS for kind in ("attn_v", "ffn_down")}
    expected |= {"token_embd.weight": usual} | {output: wider}
    types = quantising.tensor_types(dict.fromkeys(sorted(expected), (4, width)), quantisation)
    assert {name: tensor_type.name for name, tensor_type in types.items()} == expected


@pytest.mark.parametrize(("name", "error"), [("Q4_K", 0.08), ("Q5_K", 0.04), ("Q6_K", 0.02)])
def test_a_stack_of_transposed_experts_is_encoded(name, error):
    tensor_type = gguf.GGMLQuantizationType[name]
    rows = np.random.default_rng(0).standard_normal((512, 3, 2), np.float32).T
    assert (gguf.dequantize(quantising.encode(rows, tensor_type), tensor_type) - rows).std() < error
    with pytest.raises(LocalError, match="NaN"):
        quantising.encode(rows * np.nan, tensor_type)
