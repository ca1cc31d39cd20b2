"""A tiny GGUF model that responds to every prompt with the same tokens, for testing the parsers of real servers."""

from collections.abc import Sequence
from pathlib import Path

import gguf
import numpy as np

WIDTH = 64


def write_reciting_model(path: Path, pieces: Sequence[str], template: str) -> Path:
    """Write a model whose next token depends only on the last one: it recites the distinct `pieces`, and then ends."""
    tokens = ["<unk>", "<s>", "</s>", *(f"<0x{byte:02X}>" for byte in range(256))]
    types = [gguf.TokenType.UNKNOWN, *[gguf.TokenType.CONTROL] * 2, *[gguf.TokenType.BYTE] * 256]
    piece_ids = list(range(len(tokens), len(tokens) + len(pieces)))
    tokens += [piece.replace(" ", "▁") for piece in pieces]
    types += [gguf.TokenType.NORMAL] * len(pieces)
    states = np.zeros(len(tokens), int)
    states[piece_ids] = range(1, len(pieces) + 1)
    output = np.zeros((len(tokens), WIDTH), np.float32)
    output[[*piece_ids, tokens.index("</s>")], range(len(pieces) + 1)] = 10

    writer = gguf.GGUFWriter(path, "llama")
    writer.add_context_length(4_096)
    writer.add_embedding_length(WIDTH)
    writer.add_feed_forward_length(WIDTH)
    writer.add_block_count(1)
    writer.add_head_count(1)
    writer.add_layer_norm_rms_eps(1e-5)
    writer.add_tokenizer_model("llama")
    writer.add_token_list(tokens)
    writer.add_token_types(types)
    writer.add_token_scores([0.0] * len(tokens))
    writer.add_add_space_prefix(False)
    writer.add_chat_template(template)
    writer.add_tensor("token_embd.weight", np.eye(WIDTH, dtype=np.float32)[states])
    writer.add_tensor("output.weight", output)
    for name in ("output_norm", "blk.0.attn_norm", "blk.0.ffn_norm"):
        writer.add_tensor(f"{name}.weight", np.ones(WIDTH, np.float32))
    for name in ("attn_q", "attn_k", "attn_v", "attn_output", "ffn_gate", "ffn_up", "ffn_down"):
        writer.add_tensor(f"blk.0.{name}.weight", np.zeros((WIDTH, WIDTH), np.float32))
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()
    return path
