"""Reads the configuration of a sentence-transformers embedding model: a BERT-like encoder and its pooling."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, ClassVar, Literal

import msgspec
from msgspec import Meta

from ....executor.limits import UNIT_VECTORS_KEY
from ....protocol.causes import shortened
from ....protocol.errors import LocalError
from .errors import NeedsGgufFile
from .folder import POOLING_FOLDER, Count, Shape, read_json

if TYPE_CHECKING:
    from gguf import GGUFWriter

POOLING = {"pooling_mode_cls_token": 2, "pooling_mode_mean_tokens": 1}
"""The supported pooling modes of sentence-transformers, and their numbers in llama.cpp."""
POSITIONS = "position_embd.weight"
TYPES = "token_types.weight"


class EncoderShape(Shape, frozen=True):
    """The `config.json` of a BERT or XLM-RoBERTa encoder."""

    NAME: ClassVar[str] = "bert"  # in llama.cpp

    max_position_embeddings: Count
    type_vocab_size: Count = 2
    layer_norm_eps: float = 1e-12
    hidden_act: Literal["gelu"] = "gelu"
    position_embedding_type: Literal["absolute"] = "absolute"
    pad_token_id: Annotated[int, Meta(ge=0, le=100)] = 0

    @property
    def unused_positions(self) -> int:
        """The number of leading position embeddings that RoBERTa-style models never assign to a token."""
        return self.pad_token_id + 1 if self.model_type == "xlm-roberta" else 0

    @property
    def context(self) -> int:
        """The maximum number of tokens in a text."""
        return self.max_position_embeddings - self.unused_positions

    def required_shapes(self) -> dict[str, tuple[int, ...]]:
        """Return the shapes, by GGUF name, of the tensors that confirm the sizes in `config.json`."""
        width = self.hidden_size
        square_names = [f"blk.{block}.attn_{kind}.weight" for block in range(self.num_hidden_layers) for kind in "qk"]
        embeddings: dict[str, tuple[int, ...]] = {POSITIONS: (self.context, width)}
        return embeddings | {TYPES: (self.type_vocab_size, width)} | dict.fromkeys(square_names, (width, width))

    def write_metadata(self, writer: GGUFWriter) -> None:
        """Write the model's settings to the GGUF metadata."""
        writer.add_vocab_size(self.vocab_size)
        writer.add_context_length(self.context)
        writer.add_embedding_length(self.hidden_size)
        writer.add_block_count(self.num_hidden_layers)
        writer.add_feed_forward_length(self.intermediate_size)
        writer.add_head_count(self.num_attention_heads)
        writer.add_layer_norm_eps(self.layer_norm_eps)
        writer.add_causal_attention(False)
        writer.add_token_type_count(self.type_vocab_size)


class SentenceConfig(msgspec.Struct, frozen=True):
    """The `sentence_bert_config.json` file, which limits the length of a text."""

    max_seq_length: Count | None = None


class Module(msgspec.Struct, frozen=True):
    """An entry of `modules.json`: one stage of the embedding pipeline."""

    type: str


def read_encoder(folder: Path) -> EncoderShape:
    """Read an encoder's configuration, capping its context at `max_seq_length`. Raises LocalError if unsupported."""
    shape = read_json(folder, "config.json", EncoderShape)
    if not (folder / "modules.json").exists():
        fix = "use a sentence-transformers model, as written by its save()"
        raise LocalError("it has no pooling configuration for embeddings", field="from", fix=fix)
    if (folder / "sentence_bert_config.json").exists():
        max_length = read_json(folder, "sentence_bert_config.json", SentenceConfig).max_seq_length
        if max_length is not None and max_length < shape.context:
            return msgspec.structs.replace(shape, max_position_embeddings=max_length + shape.unused_positions)
    return shape


def write_pooling(folder: Path, writer: GGUFWriter) -> None:
    """Write the pooling and normalization settings to the GGUF metadata. Raises LocalError if unsupported."""
    modules = read_json(folder, "modules.json", list[Module])
    names = [module.type.rpartition(".")[2] for module in modules]
    if names not in (["Transformer", "Pooling"], ["Transformer", "Pooling", "Normalize"]):
        raise NeedsGgufFile(
            f"its embeddings pass through unsupported modules: {shortened(', '.join(names), 80)}",
            field="from",
            fix="use a GGUF file",
        )
    pooling_config = read_json(folder, f"{POOLING_FOLDER}/config.json", dict[str, Any])
    modes = [name for name, value in pooling_config.items() if name.startswith("pooling_mode_") and value is True]
    if len(modes) != 1 or modes[0] not in POOLING:
        raise NeedsGgufFile(
            f"its pooling is {shortened(', '.join(modes), 80) or 'unknown'}", field="from", fix="use a GGUF file"
        )
    writer.add_uint32(f"{writer.arch}.pooling_type", POOLING[modes[0]])
    writer.add_bool(UNIT_VECTORS_KEY, len(modules) == 3)
