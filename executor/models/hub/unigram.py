"""The vocabulary of a model of many languages, from its `tokenizer.json`: each piece has a probability, and a text is
cut where the product is largest (SentencePiece's `unigram`).
"""

from __future__ import annotations

from base64 import b64decode
from binascii import Error as NotBase64
from pathlib import Path

import msgspec
from gguf import GGUFWriter, TokenType

from ....protocol.errors import LocalError
from .folder import read_text

BEGIN, END, UNKNOWN, PADDING, MASK = SPECIAL = ("<s>", "</s>", "<unk>", "<pad>", "<mask>")
NEVER = -1e4  # score of a place that has no piece


class _UnigramModel(msgspec.Struct, frozen=True):
    vocab: list[tuple[str, float]]


class _UnigramAdded(msgspec.Struct, frozen=True):
    id: int
    content: str


class _UnigramNormalizer(msgspec.Struct, frozen=True):
    """A table of SentencePiece's that replaces characters; a `Sequence` has it among others."""

    precompiled_charsmap: str = ""
    normalizers: list[_UnigramNormalizer] = []


class _UnigramTokenizer(msgspec.Struct, frozen=True):
    model: _UnigramModel
    normalizer: _UnigramNormalizer | None = None
    added_tokens: list[_UnigramAdded] = []


def describe_unigram(folder: Path, size: int, writer: GGUFWriter) -> None:
    """Write down a vocabulary of `size` places, some of which may be free. Raises LocalError, field 'from'."""
    tokenizer = read_text(folder, "tokenizer.json", _UnigramTokenizer)
    pieces = dict(enumerate(tokenizer.model.vocab)) | {one.id: (one.content, 0.0) for one in tokenizer.added_tokens}
    places = {text: place for place, (text, _) in pieces.items()}
    if not places.keys() >= set(SPECIAL) or not 0 <= min(pieces) <= max(pieces) < size:
        fix = "save the tokenizer that the model was trained with"
        raise LocalError(
            f"its tokenizer does not fit a vocabulary of {size} tokens, with {', '.join(SPECIAL)}",
            field="from",
            fix=fix,
        )
    whole = [pieces.get(place, (f"[PAD{place}]", NEVER)) for place in range(size)]
    writer.add_tokenizer_model("t5")  # llama.cpp calls the kind after the first model that it met with it
    writer.add_tokenizer_pre("default")
    writer.add_token_list([text for text, _ in whole])
    writer.add_token_scores([score for _, score in whole])
    writer.add_token_types([int(_type(text, place in pieces)) for place, (text, _) in enumerate(whole)])
    writer.add_add_space_prefix(True)
    writer.add_remove_extra_whitespaces(True)
    writer.add_precompiled_charsmap(_characters(tokenizer.normalizer))
    writer.add_bos_token_id(places[BEGIN])
    writer.add_eos_token_id(places[END])
    writer.add_sep_token_id(places[END])
    writer.add_unk_token_id(places[UNKNOWN])
    writer.add_pad_token_id(places[PADDING])
    writer.add_mask_token_id(places[MASK])
    writer.add_add_bos_token(True)
    writer.add_add_eos_token(True)


def _characters(normalizer: _UnigramNormalizer | None) -> bytes:
    """What the texts' characters are replaced by, in SentencePiece's own form. Without it llama.cpp would take a new
    line for an unknown letter."""
    stages = [] if normalizer is None else [normalizer, *normalizer.normalizers]
    try:
        tables = [b64decode(one.precompiled_charsmap) for one in stages if one.precompiled_charsmap]
    except NotBase64:
        tables = []
    if len(tables) != 1:
        raise LocalError("its tokenizer has no precompiled character map", field="from", fix="use a GGUF file")
    return tables[0]


def _type(piece: str, taken: bool) -> TokenType:
    if not taken:
        return TokenType.UNUSED
    return TokenType.UNKNOWN if piece == UNKNOWN else TokenType.CONTROL if piece in SPECIAL else TokenType.NORMAL
