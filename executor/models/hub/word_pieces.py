"""The vocabulary of a BERT, from its `tokenizer.json`: each word is cut into the longest pieces that there are. One of
many languages is another kind (`unigram.py`).
"""

from __future__ import annotations

from pathlib import Path
from typing import Literal

import msgspec
from gguf import GGUFWriter, TokenType

from ....protocol.errors import LocalError
from .folder import read_text
from .unigram import describe_unigram

BEGINS, GOES_ON = "\u2581", "##"
"""llama.cpp marks pieces that begin a word, the file those that do not."""
SPECIAL = ("[CLS]", "[SEP]", "[UNK]", "[PAD]", "[MASK]")


class _WordPieceModel(msgspec.Struct, frozen=True):
    type: str


class _WordPieceKind(msgspec.Struct, frozen=True):
    model: _WordPieceModel


class _Pieces(msgspec.Struct, frozen=True):
    vocab: dict[str, int]
    continuing_subword_prefix: Literal["##"] = "##"


class _WordPieceNormalizer(msgspec.Struct, frozen=True):
    type: Literal["BertNormalizer"]
    lowercase: Literal[True] = True
    strip_accents: bool | None = None


class _WordPieceTokenizer(msgspec.Struct, frozen=True):
    model: _Pieces
    normalizer: _WordPieceNormalizer


def describe_pieces(folder: Path, size: int, writer: GGUFWriter) -> None:
    """Write down a vocabulary of `size` pieces. Raises LocalError, field 'from'."""
    kind = read_text(folder, "tokenizer.json", _WordPieceKind).model.type
    if kind == "Unigram":
        return describe_unigram(folder, size, writer)
    if kind != "WordPiece":
        raise LocalError(f"its tokenizer has the unsupported type {kind[:40]!r}", field="from", fix="use a GGUF file")
    vocabulary = read_text(folder, "tokenizer.json", _WordPieceTokenizer).model.vocab
    names = {place: text for text, place in vocabulary.items()}
    if sorted(names) != list(range(size)) or not vocabulary.keys() >= set(SPECIAL):
        fix = "save the tokenizer that the model was trained with"
        raise LocalError(f"its tokenizer does not have {size} pieces, with {', '.join(SPECIAL)}", field="from", fix=fix)
    writer.add_tokenizer_model("bert")
    writer.add_tokenizer_pre("default")
    writer.add_token_list([_marked(names[place]) for place in range(size)])
    writer.add_token_types([int(_type(names[place])) for place in range(size)])
    begin, end, unknown, padding, mask = (vocabulary[name] for name in SPECIAL)
    writer.add_bos_token_id(begin)
    writer.add_sep_token_id(end)
    writer.add_unk_token_id(unknown)
    writer.add_pad_token_id(padding)
    writer.add_mask_token_id(mask)


def _marked(piece: str) -> str:
    if piece in SPECIAL:
        return piece
    return piece.removeprefix(GOES_ON) if piece.startswith(GOES_ON) else BEGINS + piece


def _type(piece: str) -> TokenType:
    return TokenType.UNKNOWN if piece == "[UNK]" else TokenType.CONTROL if piece in SPECIAL else TokenType.NORMAL
