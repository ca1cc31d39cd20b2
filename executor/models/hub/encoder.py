"""What a folder of sentence-transformers says of a model that makes vectors of texts: a BERT or one of its kin, and
what becomes of its outputs.
"""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any, ClassVar, Literal

import msgspec
from gguf import GGUFWriter, PoolingType
from msgspec import Meta

from ....protocol.causes import shortened
from ....protocol.errors import LocalError
from ...limits import UNIT_VECTORS_KEY
from .folder import Count, Shape, read_text

POOLING = {"pooling_mode_cls_token": PoolingType.CLS, "pooling_mode_mean_tokens": PoolingType.MEAN}
"""How one vector is made of those of all tokens, and llama.cpp's name of that."""
PLACE = "1_Pooling"  # where a folder says that
POSITIONS = "position_embd.weight"
TYPES = "token_types.weight"


class EncoderShape(Shape, frozen=True):
    """A model's shape."""

    NAME: ClassVar[str] = "bert"  # in llama.cpp

    max_position_embeddings: Count
    type_vocab_size: Count = 2
    layer_norm_eps: float = 1e-12
    hidden_act: Literal["gelu"] = "gelu"
    position_embedding_type: Literal["absolute"] = "absolute"
    pad_token_id: Annotated[int, Meta(ge=0, le=100)] = 0

    @property
    def unused_positions(self) -> int:
        """The first ones, which RoBERTa's kin never give to a token of a text."""
        return self.pad_token_id + 1 if self.model_type == "xlm-roberta" else 0

    @property
    def context(self) -> int:
        """Tokens of the longest text."""
        return self.max_position_embeddings - self.unused_positions

    def required_shapes(self) -> dict[str, tuple[int, ...]]:
        """Tensors that prove the sizes in config.json, by llama.cpp's names."""
        width = self.hidden_size
        square = [f"blk.{block}.attn_{kind}.weight" for block in range(self.num_hidden_layers) for kind in "qk"]
        embeddings: dict[str, tuple[int, ...]] = {POSITIONS: (self.context, width)}
        return embeddings | {TYPES: (self.type_vocab_size, width)} | dict.fromkeys(square, (width, width))

    def describe(self, writer: GGUFWriter) -> None:
        """Write it down as llama.cpp reads it."""
        writer.add_vocab_size(self.vocab_size)
        writer.add_context_length(self.context)
        writer.add_embedding_length(self.hidden_size)
        writer.add_block_count(self.num_hidden_layers)
        writer.add_feed_forward_length(self.intermediate_size)
        writer.add_head_count(self.num_attention_heads)
        writer.add_layer_norm_eps(self.layer_norm_eps)
        writer.add_causal_attention(False)
        writer.add_token_type_count(self.type_vocab_size)


class Sentences(msgspec.Struct, frozen=True):
    """How long a text may be."""

    max_seq_length: Count | None = None


class Module(msgspec.Struct, frozen=True):
    """One of those that a text goes through."""

    type: str


def read_encoder(folder: Path) -> EncoderShape:
    """Of the model in a folder, with no more positions than it was made for. Raises LocalError, field 'from'."""
    found = read_text(folder, "config.json", EncoderShape)
    if not (folder / "modules.json").exists():
        fix = "use a sentence-transformers model, as written by its save()"
        raise LocalError("it has no pooling configuration for embeddings", field="from", fix=fix)
    if (folder / "sentence_bert_config.json").exists():
        most = read_text(folder, "sentence_bert_config.json", Sentences).max_seq_length
        if most is not None and most < found.context:
            return msgspec.structs.replace(found, max_position_embeddings=most + found.unused_positions)
    return found


def describe_vectors(folder: Path, writer: GGUFWriter) -> None:
    """Write down how a vector is made of a model's outputs. Raises LocalError, field 'from'."""
    modules = read_text(folder, "modules.json", list[Module])
    names = [module.type.rpartition(".")[2] for module in modules]
    if names not in (["Transformer", "Pooling"], ["Transformer", "Pooling", "Normalize"]):
        raise LocalError(
            f"its embeddings pass through unsupported modules: {shortened(', '.join(names), 80)}",
            field="from",
            fix="use a GGUF file",
        )
    said = read_text(folder, f"{PLACE}/config.json", dict[str, Any])
    chosen = [name for name, value in said.items() if name.startswith("pooling_mode_") and value is True]
    if len(chosen) != 1 or chosen[0] not in POOLING:
        raise LocalError(
            f"its pooling is {shortened(', '.join(chosen), 80) or 'unknown'}", field="from", fix="use a GGUF file"
        )
    writer.add_pooling_type(POOLING[chosen[0]])
    writer.add_bool(UNIT_VECTORS_KEY, len(modules) == 3)
