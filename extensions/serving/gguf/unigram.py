"""Converts the SentencePiece unigram vocabulary of a multilingual model from its `tokenizer.json`.

Each piece has a probability, and a text is split so that their product is largest.
"""

from __future__ import annotations

from base64 import b64decode
from binascii import Error as Base64Error
from pathlib import Path

import msgspec
from gguf import GGUFWriter, TokenType

from ....protocol.errors import LocalError
from .errors import NeedsGgufFile
from .folder import read_json

BEGIN = "<s>"
END = "</s>"
UNKNOWN = "<unk>"
PADDING = "<pad>"
MASK = "<mask>"
SPECIAL = (BEGIN, END, UNKNOWN, PADDING, MASK)
UNUSED_SCORE = -1e4  # for token ids without a piece


class _UnigramModel(msgspec.Struct, frozen=True):
    vocab: list[tuple[str, float]]


class _UnigramAdded(msgspec.Struct, frozen=True):
    id: int
    content: str


class _UnigramNormalizer(msgspec.Struct, frozen=True):
    """A normalizer with SentencePiece's character map, or a `Sequence` of normalizers that includes one."""

    precompiled_charsmap: str = ""
    normalizers: list[_UnigramNormalizer] = []


class _UnigramTokenizer(msgspec.Struct, frozen=True):
    model: _UnigramModel
    normalizer: _UnigramNormalizer | None = None
    added_tokens: list[_UnigramAdded] = []


def write_unigram(folder: Path, size: int, writer: GGUFWriter) -> None:
    """Write a vocabulary of `size` token ids, some possibly unused. Raises LocalError if the tokenizer does not fit."""
    tokenizer = read_json(folder, "tokenizer.json", _UnigramTokenizer)
    pieces = dict(enumerate(tokenizer.model.vocab)) | {
        token.id: (token.content, 0.0) for token in tokenizer.added_tokens
    }
    token_ids = {text: token_id for token_id, (text, _) in pieces.items()}
    if not token_ids.keys() >= set(SPECIAL) or not 0 <= min(pieces) <= max(pieces) < size:
        fix = "save the tokenizer that the model was trained with"
        raise LocalError(
            f"its tokenizer does not fit a vocabulary of {size} tokens, with {', '.join(SPECIAL)}",
            field="from",
            fix=fix,
        )
    vocabulary = [pieces.get(token_id, (f"[PAD{token_id}]", UNUSED_SCORE)) for token_id in range(size)]
    writer.add_tokenizer_model("t5")  # llama.cpp's name for all unigram tokenizers
    writer.add_tokenizer_pre("default")
    writer.add_token_list([text for text, _ in vocabulary])
    writer.add_token_scores([score for _, score in vocabulary])
    writer.add_token_types(
        [int(_token_type(text, token_id in pieces)) for token_id, (text, _) in enumerate(vocabulary)]
    )
    writer.add_add_space_prefix(True)
    writer.add_remove_extra_whitespaces(True)
    writer.add_precompiled_charsmap(_character_map(tokenizer.normalizer))
    writer.add_bos_token_id(token_ids[BEGIN])
    writer.add_eos_token_id(token_ids[END])
    writer.add_sep_token_id(token_ids[END])
    writer.add_unk_token_id(token_ids[UNKNOWN])
    writer.add_pad_token_id(token_ids[PADDING])
    writer.add_mask_token_id(token_ids[MASK])
    writer.add_add_bos_token(True)
    writer.add_add_eos_token(True)


def _character_map(normalizer: _UnigramNormalizer | None) -> bytes:
    """Return SentencePiece's precompiled character map. Without it, llama.cpp treats a newline as an unknown token."""
    stages = [] if normalizer is None else [normalizer, *normalizer.normalizers]
    try:
        tables = [b64decode(stage.precompiled_charsmap) for stage in stages if stage.precompiled_charsmap]
    except Base64Error:
        tables = []
    if len(tables) != 1:
        raise NeedsGgufFile("its tokenizer has no precompiled character map", field="from", fix="use a GGUF file")
    return tables[0]


def _token_type(piece: str, is_used: bool) -> TokenType:
    if not is_used:
        return TokenType.UNUSED
    if piece == UNKNOWN:
        return TokenType.UNKNOWN
    return TokenType.CONTROL if piece in SPECIAL else TokenType.NORMAL
