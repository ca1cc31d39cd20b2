"""A random GGUF model with a vocabulary as large as Qwen's, which a CPU decodes about as fast as a GPU a real one."""

from __future__ import annotations

from itertools import islice, product
from pathlib import Path
from string import ascii_lowercase

import numpy as np
from gguf import GGMLQuantizationType, GGUFWriter, TokenType
from gguf.quants import quantize

VOCABULARY = 150_000
WIDTH = 512
LAYERS = 4
TEMPLATE = "{% for message in messages %}{{ message.role }}: {{ message.content }}\n{% endfor %}assistant:"


def write_fast_model(path: Path) -> Path:
    """Write the model. Each token that it generates is a word, and it never ends a response."""
    tokens = ["<unk>", "<s>", "</s>", *(f"<0x{byte:02X}>" for byte in range(256))]
    types = [TokenType.UNKNOWN, *[TokenType.CONTROL] * 2, *[TokenType.BYTE] * 256]
    first_word = len(tokens)
    tokens += ["▁" + "".join(word) for word in islice(product(ascii_lowercase, repeat=4), VOCABULARY - first_word)]
    types += [TokenType.NORMAL] * (VOCABULARY - first_word)

    writer = GGUFWriter(path, "llama")
    writer.add_context_length(4_096)
    writer.add_embedding_length(WIDTH)
    writer.add_feed_forward_length(WIDTH)
    writer.add_block_count(LAYERS)
    writer.add_head_count(WIDTH // 64)
    writer.add_layer_norm_rms_eps(1e-5)
    writer.add_tokenizer_model("llama")
    writer.add_token_list(tokens)
    writer.add_token_types(types)
    writer.add_token_scores([0.0] * VOCABULARY)
    writer.add_chat_template(TEMPLATE)
    random = np.random.default_rng(0)

    def add_matrix(name: str, rows: int, zero_rows: int = 0) -> None:
        weights = random.standard_normal((rows, WIDTH), np.float32)
        weights *= 0.05
        weights[:zero_rows] = 0
        kind = GGMLQuantizationType.Q8_0
        writer.add_tensor(f"{name}.weight", quantize(weights, kind), raw_dtype=kind)

    add_matrix("token_embd", VOCABULARY)
    add_matrix("output", VOCABULARY, zero_rows=first_word)
    writer.add_tensor("output_norm.weight", np.ones(WIDTH, np.float32))
    for layer in range(LAYERS):
        for name in ("attn_norm", "ffn_norm"):
            writer.add_tensor(f"blk.{layer}.{name}.weight", np.ones(WIDTH, np.float32))
        for name in ("attn_q", "attn_k", "attn_v", "attn_output", "ffn_gate", "ffn_up", "ffn_down"):
            add_matrix(f"blk.{layer}.{name}", WIDTH)
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()
    return path
