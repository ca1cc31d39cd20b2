"""Converts BERT's WordPiece vocabulary from its `tokenizer.json`. Multilingual models use `unigram.py` instead."""

from __future__ import annotations

from pathlib import Path
from typing import Literal

import msgspec
from gguf import GGUFWriter, TokenType

from ....protocol.errors import LocalError
from .errors import NeedsGgufFile
from .folder import read_json
from .unigram import write_unigram

WORD_START = "\u2581"  # llama.cpp marks the pieces that begin a word
CONTINUATION = "##"  # tokenizer.json marks those that continue one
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


def write_word_pieces(folder: Path, size: int, writer: GGUFWriter) -> None:
    """Write an encoder's vocabulary of `size` pieces to the GGUF metadata. Raises LocalError if it is unsupported."""
    kind = read_json(folder, "tokenizer.json", _WordPieceKind).model.type
    if kind == "Unigram":
        return write_unigram(folder, size, writer)
    if kind != "WordPiece":
        raise NeedsGgufFile(
            f"its tokenizer has the unsupported type {kind[:40]!r}", field="from", fix="use a GGUF file"
        )
    vocabulary = read_json(folder, "tokenizer.json", _WordPieceTokenizer).model.vocab
    pieces = {token_id: text for text, token_id in vocabulary.items()}
    if sorted(pieces) != list(range(size)) or not vocabulary.keys() >= set(SPECIAL):
        fix = "save the tokenizer that the model was trained with"
        raise LocalError(f"its tokenizer does not have {size} pieces, with {', '.join(SPECIAL)}", field="from", fix=fix)
    writer.add_tokenizer_model("bert")
    writer.add_tokenizer_pre("default")
    writer.add_token_list([_convert_marker(pieces[token_id]) for token_id in range(size)])
    writer.add_token_types([int(_token_type(pieces[token_id])) for token_id in range(size)])
    begin, end, unknown, padding, mask = (vocabulary[name] for name in SPECIAL)
    writer.add_bos_token_id(begin)
    writer.add_sep_token_id(end)
    writer.add_unk_token_id(unknown)
    writer.add_pad_token_id(padding)
    writer.add_mask_token_id(mask)


def _convert_marker(piece: str) -> str:
    if piece in SPECIAL:
        return piece
    return piece.removeprefix(CONTINUATION) if piece.startswith(CONTINUATION) else WORD_START + piece


def _token_type(piece: str) -> TokenType:
    if piece == "[UNK]":
        return TokenType.UNKNOWN
    return TokenType.CONTROL if piece in SPECIAL else TokenType.NORMAL
