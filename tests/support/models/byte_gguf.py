"""A one-layer random GGUF model with one token per byte, which loads in a moment and can be made to say anything."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
from gguf import GGUFWriter, TokenType

from cyxnode.extensions.serving.backends.llama import LlamaInference, LlamaModel
from cyxnode.extensions.serving.backends.llama_cpp.options import BASE_VARIANT, LoadOptions, Variant, files_digest
from cyxnode.protocol.inference import Generated, InferTask, TokensGenerated
from cyxnode.protocol.language_model import ModelFiles, ModelManifest

BOS = "<s>"
EOS = "</s>"
CONTROL_TOKENS = [BOS, EOS, "<|im_start|>", "<|im_end|>", "[THINK]", "[/THINK]", "[TOOL_CALLS]", "[ARGS]"]
CONTROL_TOKENS += ["<|start|>", "<|channel|>", "<|message|>", "<|end|>", "<|call|>", "<|return|>"]
CONTROL_TOKENS += ["<|channel>", "<channel|>", "<|turn>"]
ADDED_TOKENS = [*CONTROL_TOKENS, "<think>", "</think>", "<tool_call>", "</tool_call>"]
WIDTH = 32
CONTEXT_MAX = 65_536


def tokens_of(text: str) -> tuple[int, ...]:
    tokens = list[int]()
    for part in re.split(f"({'|'.join(map(re.escape, ADDED_TOKENS))})", text):
        tokens += [256 + ADDED_TOKENS.index(part)] if part in ADDED_TOKENS else part.encode()
    return tuple(tokens)


def byte_model(folder: Path, template: Any = "", *, context: int = 4_096, space_prefix: bool = False) -> ModelFiles:
    """Write the model. `template` is a text or a list of named templates, as in tokenizer_config.json."""
    path = folder / "bytes.gguf"
    writer = GGUFWriter(path, "llama")
    writer.add_context_length(CONTEXT_MAX)
    writer.add_embedding_length(WIDTH)
    writer.add_feed_forward_length(WIDTH)
    writer.add_block_count(1)
    writer.add_head_count(1)
    writer.add_layer_norm_rms_eps(1e-5)
    types = {f"<0x{byte:02X}>": TokenType.BYTE for byte in range(256)}
    types |= {text: TokenType.CONTROL if text in CONTROL_TOKENS else TokenType.USER_DEFINED for text in ADDED_TOKENS}
    types |= dict.fromkeys(("▁", "▁a", "▁1") if space_prefix else ("▁",), TokenType.NORMAL)
    writer.add_tokenizer_model("llama")
    writer.add_token_list(list(types))
    writer.add_token_types(list(map(int, types.values())))
    writer.add_bos_token_id(*tokens_of(BOS))
    writer.add_eos_token_id(*tokens_of(EOS))
    writer.add_eot_token_id(*tokens_of(EOS))
    writer.add_add_bos_token(False)
    writer.add_add_space_prefix(space_prefix)
    if template:
        writer.add_chat_template(template)
    random = np.random.default_rng(0)
    writer.add_tensor("token_embd.weight", random.normal(0, 0.1, (len(types), WIDTH)).astype("f4"))
    output = random.normal(0, 0.1, (len(types), WIDTH)).astype("f4")
    output[:32] = output[127 : 256 + len(ADDED_TOKENS)] = 0  # by itself, it writes ASCII and never ends
    writer.add_tensor("output.weight", output)
    for name in ("output_norm", "blk.0.attn_norm", "blk.0.ffn_norm"):
        writer.add_tensor(f"{name}.weight", np.ones(WIDTH, "f4"))
    for name in ("attn_q", "attn_k", "attn_v", "attn_output", "ffn_gate", "ffn_up", "ffn_down"):
        writer.add_tensor(f"blk.0.{name}.weight", random.normal(0, 0.2, (WIDTH, WIDTH)).astype("f4"))
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()
    digest = files_digest([path])
    manifest = ModelManifest(
        name="bytes", kind="gguf", digest=digest, tokenizer="model", quantisation="F32", context_length=context
    )
    return ModelFiles(manifest, path=str(path))


@asynccontextmanager
async def serving(files: ModelFiles, **options: Any) -> AsyncIterator[LlamaModel]:
    """Keep a model loaded in its sandboxed process."""
    model = await LlamaInference().load(files, options=LoadOptions(**options))
    try:
        yield model
    finally:
        await model.free()


async def respond(
    model: LlamaModel,
    task: InferTask,
    script: str = "",
    chunks: list[TokensGenerated] | None = None,
    variant: Variant = BASE_VARIANT,
) -> Generated:
    """Return the response to a task. It begins with `script`, as far as the grammar allows, as if it were resumed."""

    async def emit(chunk: TokensGenerated) -> None:
        if chunks is not None:
            chunks.append(chunk)

    async with model.session(task, variant) as session:
        session._request = replace(session._request, sent_tokens=tokens_of(script))
        (response,) = await session.generate(emit)
    return response
