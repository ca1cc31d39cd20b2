"""Converts a generative model's tokens, merges, special tokens and chat template from its `tokenizer.json`. llama.cpp
has two kinds of BPE vocabulary.

Byte-level ones (GPT-2, Llama 3, SmolLM2, Qwen2) list their merges and name a built-in pre-tokenizer. SentencePiece ones
(Llama 2, Mistral) merge the highest score first. A text must get the same tokens in llama.cpp as in transformers, so a
pre-tokenizer that llama.cpp lacks is refused.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from ....protocol.causes import shortened
from ....protocol.errors import LocalError
from .architecture import unsupported
from .folder import read_json

if TYPE_CHECKING:
    from gguf import GGUFWriter

_REST = r"| ?[^\s\p{L}\p{N}]+[\r\n]*|\s*[\r\n]+|\s+(?!\S)|\s+"
_WORDS = r"(?i:'s|'t|'re|'ve|'m|'ll|'d)|[^\r\n\p{L}\p{N}]?\p{L}+"
_ENDINGS = r"(?i:'s|'t|'re|'ve|'m|'ll|'d)"
_UPPER = r"[^\r\n\p{L}\p{N}]?[\p{Lu}\p{Lt}\p{Lm}\p{Lo}\p{M}]"
_LOWER = r"[\p{Ll}\p{Lm}\p{Lo}\p{M}]"
_CASED = f"{_UPPER}*{_LOWER}+", f"{_UPPER}+{_LOWER}*"
_REST_WITH_SLASHES = _REST.replace(r"+[\r\n]*", r"+[\r\n/]*")
_REST_WITH_MARKS = _REST.replace(r"\p{L}", r"\p{L}\p{M}")
PRE_TOKENIZERS = {
    ("ByteLevel",): "gpt-2",
    ("Digits", "ByteLevel"): "smollm",
    (_WORDS + r"|\p{N}{1,3}" + _REST,): "llama-bpe",
    (_WORDS + r"|\p{N}" + _REST,): "qwen2",
    (_ENDINGS + r"|[^\r\n\p{L}\p{N}]?[\p{L}\p{M}]+|\p{N}" + _REST_WITH_MARKS,): "qwen35",
    ("|".join(f"{word}{_ENDINGS}?" for word in _CASED) + r"|\p{N}{1,3}" + _REST_WITH_SLASHES,): "gpt-4o",
    ("|".join(_CASED) + r"|\p{N}" + _REST_WITH_SLASHES,): "tekken",
}
"""llama.cpp's name for each supported pre-tokenizer, keyed by its patterns or the types of its stages."""
_NORMALIZERS = {"Sequence", "NFC", "Prepend", "Replace"}  # llama.cpp skips NFC, which typed text has already
_IMAGE_TOKEN = "<image_soft_token>"  # in the tokenizer of text-only Gemma 3 models, beyond their embeddings
_PHI3_TOKENS = {"<unk>", "<s>", "</s>", "<|endoftext|>"}


@dataclass(frozen=True, slots=True, kw_only=True)
class ChatTokens:
    """The observed tokenization of a chat template, supplied by a caller that can run the template."""

    adds_bos: bool
    space_prefix: bool  # whether text after a special token gets a leading space
    end_of_turn: int | None
    used: frozenset[int]  # the token ids that the template emits


class _AddedToken(msgspec.Struct, frozen=True):
    id: int
    content: str
    special: bool = False
    rstrip: bool = False


class _BpeModel(msgspec.Struct, frozen=True):
    vocab: dict[str, int]
    merges: list[str | tuple[str, str]]
    byte_fallback: bool = False


class _Stage(msgspec.Struct, frozen=True):
    """A normalizer or pre-tokenizer. One of type `Sequence` contains several others."""

    type: str
    pretokenizers: list[_Stage] = []
    normalizers: list[_Stage] = []
    pattern: dict[str, str] = {}
    prepend_scheme: str = ""
    add_prefix_space: bool | None = None


class _ModelType(msgspec.Struct, frozen=True):
    type: str = "BPE"


class _TokenizerHeader(msgspec.Struct, frozen=True):
    model: _ModelType


class _Tokenizer(msgspec.Struct, frozen=True):
    model: _BpeModel
    added_tokens: list[_AddedToken] = []
    pre_tokenizer: _Stage | None = None
    normalizer: _Stage | None = None


def check_vocabulary(folder: Path, size: int, chat: ChatTokens | None) -> None:
    """Raise LocalError if the folder's tokenizer cannot be converted."""
    _read_tokenizer(folder, size, chat)


def read_token_texts(folder: Path, size: int) -> dict[int, str]:
    """Return the text of each token id. Raises LocalError if the tokenizer cannot be converted."""
    return _read_tokenizer(folder, size, None)[1]


def _read_tokenizer(folder: Path, size: int, chat: ChatTokens | None) -> tuple[_Tokenizer, dict[int, str]]:
    """Read and validate the tokenizer, and return it with the text of each token id."""
    kind = read_json(folder, "tokenizer.json", _TokenizerHeader).model.type
    if kind != "BPE":
        raise unsupported(f"tokenizer type {kind[:40]!r}")
    tokenizer = read_json(folder, "tokenizer.json", _Tokenizer)
    normalizer = tokenizer.normalizer
    if normalizer is not None:
        for stage in [normalizer, *normalizer.normalizers]:
            if stage.type not in _NORMALIZERS or stage.pattern not in ({}, {"String": " "}):
                raise unsupported(f"tokenizer's normalizer {stage.type[:40]!r}")
    if not tokenizer.model.byte_fallback:
        _pre_tokenizer_name(tokenizer)
    token_texts = {token_id: text for text, token_id in tokenizer.model.vocab.items()}
    for token in tokenizer.added_tokens:
        is_unused = token.content == _IMAGE_TOKEN or (chat is not None and token.special and token.id not in chat.used)
        if token.id < size or not is_unused:
            token_texts[token.id] = token.content
    if token_texts and not 0 <= min(token_texts) <= max(token_texts) < size:
        fix = "save the tokenizer that the model was trained with"
        raise LocalError(
            f"it has {size} tokens, but its tokenizer has token id {max(token_texts)}", field="from", fix=fix
        )
    return tokenizer, token_texts


def write_vocabulary(
    folder: Path,
    size: int,
    writer: GGUFWriter,
    chat: ChatTokens | None = None,
    *,
    needs_template: bool = True,
    omits_bos: bool = False,
) -> None:
    """Write a vocabulary of `size` tokens to the GGUF metadata. Raises LocalError if it cannot be converted."""
    from gguf import SpecialVocab  # Checking a vocabulary needs no optional package.

    tokenizer, token_texts = _read_tokenizer(folder, size, chat)
    writer.add_token_list([token_texts.get(token_id, f"[PAD{token_id}]") for token_id in range(size)])
    writer.add_token_types(_token_types(tokenizer, token_texts, size))
    uses_scores = tokenizer.model.byte_fallback
    needs_merges = not uses_scores or writer.arch == "gemma4"  # Ollama reads Gemma 4's vocabulary only with its merges
    if uses_scores:
        writer.add_tokenizer_model("gemma4" if needs_merges else "llama")
        writer.add_tokenizer_pre("gemma4" if needs_merges else "default")
        writer.add_token_scores(_scores(tokenizer.model, token_texts, size))
        writer.add_add_space_prefix(chat.space_prefix if chat else _begins_with_space(tokenizer))
        if any(token.rstrip for token in tokenizer.added_tokens) and set(token_texts.values()) >= _PHI3_TOKENS:
            writer.add_name("phi3")  # by this name, llama.cpp drops the white space after special tokens
    else:
        writer.add_tokenizer_model("gpt2")
        writer.add_tokenizer_pre(_pre_tokenizer_name(tokenizer))
    special = SpecialVocab(folder, load_merges=needs_merges, n_vocab=size)
    if special.chat_template is None and chat is None and needs_template:
        fix = "use an instruction-tuned model (Instruct, Chat), or save its tokenizer with a chat template"
        raise LocalError("it has no chat template", field="from", fix=fix)
    special.add_special_token.setdefault("bos", writer.arch == "gemma4")  # llama.cpp would guess
    if omits_bos:
        special.add_special_token["bos"] = False
    if chat is not None:
        special.add_special_token |= {"bos": chat.adds_bos, "eos": False}
        if chat.end_of_turn is not None:
            special.special_token_ids["eot"] = chat.end_of_turn
    special.add_to_gguf(writer, quiet=True)


def _token_types(tokenizer: _Tokenizer, token_texts: dict[int, str], size: int) -> list[int]:
    from gguf import TokenType

    types = dict.fromkeys(token_texts, TokenType.NORMAL)
    if tokenizer.model.byte_fallback:
        types |= {
            token_id: TokenType.BYTE for token_id, text in token_texts.items() if re.fullmatch(r"<0x[0-9A-F]{2}>", text)
        }
    types |= {
        token.id: TokenType.CONTROL if token.special else TokenType.USER_DEFINED for token in tokenizer.added_tokens
    }
    if tokenizer.model.byte_fallback:  # llama.cpp converts ▁ to a space only in normal tokens
        types |= {token.id: TokenType.NORMAL for token in tokenizer.added_tokens if set(token.content) == {"▁"}}
    return [int(types.get(token_id, TokenType.UNUSED)) for token_id in range(size)]


def _scores(model: _BpeModel, token_texts: dict[int, str], size: int) -> list[float]:
    """Return each token's score. Earlier merges score higher, and tokens that no merge produces score lowest."""
    ranks: dict[str, int] = {}
    for rank, merge in enumerate(model.merges):
        ranks.setdefault("".join(merge.split(" ") if isinstance(merge, str) else merge), rank)
    return [-float(ranks.get(token_texts.get(token_id, ""), len(ranks))) for token_id in range(size)]


def _begins_with_space(tokenizer: _Tokenizer) -> bool:
    """Return whether the tokenizer prepends a space to a text."""
    normalizer = tokenizer.normalizer
    pre_tokenizer = tokenizer.pre_tokenizer
    prepended = normalizer is not None and any(
        stage.type == "Prepend" for stage in [normalizer, *normalizer.normalizers]
    )
    return prepended or (pre_tokenizer is not None and pre_tokenizer.prepend_scheme in ("first", "always"))


def _pre_tokenizer_name(tokenizer: _Tokenizer) -> str:
    """Return llama.cpp's name for the pre-tokenizer. Raises LocalError if it has none."""
    pre_tokenizer = tokenizer.pre_tokenizer or _Stage("none")
    stages = pre_tokenizer.pretokenizers or [pre_tokenizer]
    patterns = tuple(stage.pattern.get("Regex", "") for stage in stages if stage.type == "Split")
    name = PRE_TOKENIZERS.get(patterns or tuple(stage.type for stage in stages))
    if name is None or any(stage.add_prefix_space for stage in stages):
        raise unsupported(f"pre-tokenizer {shortened(' '.join(patterns or [stage.type for stage in stages]), 80)!r}")
    return name
