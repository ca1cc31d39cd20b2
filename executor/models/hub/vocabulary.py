"""Tokens, merges, special tokens and chat template of a folder, from its `tokenizer.json`.

llama.cpp knows two kinds of vocabulary for models that write. In the one (GPT-2, Llama 3, SmolLM2, Qwen2) a text is
split into words by a pattern that has a name there, and merges are listed. In the other (Llama 2, Mistral) the highest
score is merged first. A text must become the same tokens there as here, so a pattern without a name is refused.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path

import msgspec
from gguf import GGUFWriter, SpecialVocab, TokenType

from ....protocol.causes import shortened
from ....protocol.errors import LocalError
from ...limits import CHAT_FORMAT_KEY
from .architecture import unsupported
from .folder import read_text

_REST = r"| ?[^\s\p{L}\p{N}]+[\r\n]*|\s*[\r\n]+|\s+(?!\S)|\s+"
_WORDS = r"(?i:'s|'t|'re|'ve|'m|'ll|'d)|[^\r\n\p{L}\p{N}]?\p{L}+"
_ENDINGS = r"(?i:'s|'t|'re|'ve|'m|'ll|'d)"
_UPPER = r"[^\r\n\p{L}\p{N}]?[\p{Lu}\p{Lt}\p{Lm}\p{Lo}\p{M}]"
_LOWER = r"[\p{Ll}\p{Lm}\p{Lo}\p{M}]"
_CASED = f"{_UPPER}*{_LOWER}+", f"{_UPPER}+{_LOWER}*"
_REST_WITH_SLASHES = _REST.replace(r"+[\r\n]*", r"+[\r\n/]*")
_REST_WITH_MARKS = _REST.replace(r"\p{L}", r"\p{L}\p{M}")
SPLITS = {
    ("ByteLevel",): "gpt-2",
    ("Digits", "ByteLevel"): "smollm",
    (_WORDS + r"|\p{N}{1,3}" + _REST,): "llama-bpe",
    (_WORDS + r"|\p{N}" + _REST,): "qwen2",
    (_ENDINGS + r"|[^\r\n\p{L}\p{N}]?[\p{L}\p{M}]+|\p{N}" + _REST_WITH_MARKS,): "qwen35",
    ("|".join(f"{word}{_ENDINGS}?" for word in _CASED) + r"|\p{N}{1,3}" + _REST_WITH_SLASHES,): "gpt-4o",
    ("|".join(_CASED) + r"|\p{N}" + _REST_WITH_SLASHES,): "tekken",
}
"""How a text is split before anything is merged, and llama.cpp's name of that."""
_NORMALIZERS = {"Sequence", "NFC", "Prepend", "Replace"}  # llama.cpp skips NFC, which typed text has already
_IMAGE_TOKEN = "<image_soft_token>"  # in the tokenizer of text-only Gemma 3 models, beyond their embeddings
_PHI3_TOKENS = {"<unk>", "<s>", "</s>", "<|endoftext|>"}


@dataclass(frozen=True, slots=True, kw_only=True)
class ChatTokens:
    """How a model's chat template is really tokenized, for a caller that can run it."""

    adds_bos: bool
    space_prefix: bool  # whether text after a special token gets a leading space
    end_of_turn: int | None
    used: frozenset[int]  # by the template
    chat_format: str  # a ChatFormat as JSON; empty if the template has none


class _Added(msgspec.Struct, frozen=True):
    id: int
    content: str
    special: bool = False
    rstrip: bool = False


class _Merging(msgspec.Struct, frozen=True):
    vocab: dict[str, int]
    merges: list[str | tuple[str, str]]
    byte_fallback: bool = False


class _Stage(msgspec.Struct, frozen=True):
    """What is done to a text before anything is merged; a `Sequence` is made of several."""

    type: str
    pretokenizers: list[_Stage] = []
    normalizers: list[_Stage] = []
    pattern: dict[str, str] = {}
    prepend_scheme: str = ""
    add_prefix_space: bool | None = None


class _Kind(msgspec.Struct, frozen=True):
    type: str = "BPE"


class _Typed(msgspec.Struct, frozen=True):
    model: _Kind


class _Tokenizer(msgspec.Struct, frozen=True):
    model: _Merging
    added_tokens: list[_Added] = []
    pre_tokenizer: _Stage | None = None
    normalizer: _Stage | None = None


def check_vocabulary(folder: Path, size: int, chat: ChatTokens | None) -> None:
    """Raises what `describe_vocabulary` would for the tokenizer itself."""
    _read(folder, size, chat)


def _read(folder: Path, size: int, chat: ChatTokens | None) -> tuple[_Tokenizer, dict[int, str]]:
    """The tokenizer, and the text of each token."""
    if (kind := read_text(folder, "tokenizer.json", _Typed).model.type) != "BPE":
        raise unsupported(f"tokenizer type {kind[:40]!r}")
    tokenizer = read_text(folder, "tokenizer.json", _Tokenizer)
    if (normalizer := tokenizer.normalizer) is not None:
        for stage in [normalizer, *normalizer.normalizers]:
            if stage.type not in _NORMALIZERS or stage.pattern not in ({}, {"String": " "}):
                raise unsupported(f"tokenizer's normalizer {stage.type[:40]!r}")
    if not tokenizer.model.byte_fallback:
        _split(tokenizer)
    names = {place: text for text, place in tokenizer.model.vocab.items()}
    for one in tokenizer.added_tokens:
        is_unused = one.content == _IMAGE_TOKEN or (chat is not None and one.special and one.id not in chat.used)
        if one.id < size or not is_unused:
            names[one.id] = one.content
    if names and not 0 <= min(names) <= max(names) < size:
        fix = "save the tokenizer that the model was trained with"
        raise LocalError(f"it has {size} tokens, but its tokenizer has token id {max(names)}", field="from", fix=fix)
    return tokenizer, names


def describe_vocabulary(folder: Path, size: int, writer: GGUFWriter, chat: ChatTokens | None = None) -> None:
    """Write down a vocabulary of `size` tokens. Raises LocalError, field 'from'."""
    tokenizer, names = _read(folder, size, chat)
    writer.add_token_list([names.get(place, f"[PAD{place}]") for place in range(size)])
    writer.add_token_types(_types(tokenizer, names, size))
    scored = tokenizer.model.byte_fallback
    merges = not scored or writer.arch == "gemma4"  # Ollama reads Gemma 4's vocabulary only with its merges
    if scored:
        writer.add_tokenizer_model("gemma4" if merges else "llama")
        writer.add_tokenizer_pre("gemma4" if merges else "default")
        writer.add_token_scores(_scores(tokenizer.model, names, size))
        writer.add_add_space_prefix(chat.space_prefix if chat else _begins_with_space(tokenizer))
        if any(one.rstrip for one in tokenizer.added_tokens) and set(names.values()) >= _PHI3_TOKENS:
            writer.add_name("phi3")  # by this name, llama.cpp drops the white space after special tokens
    else:
        writer.add_tokenizer_model("gpt2")
        writer.add_tokenizer_pre(_split(tokenizer))
    special = SpecialVocab(folder, load_merges=merges, n_vocab=size)
    if special.chat_template is None and chat is None:
        fix = "use an instruction-tuned model (Instruct, Chat), or save its tokenizer with a chat template"
        raise LocalError("it has no chat template", field="from", fix=fix)
    special.add_special_token.setdefault("bos", writer.arch == "gemma4")  # llama.cpp would guess
    if chat is not None:
        special.add_special_token |= {"bos": chat.adds_bos, "eos": False}
        if chat.end_of_turn is not None:
            special.special_token_ids["eot"] = chat.end_of_turn
        writer.add_string(CHAT_FORMAT_KEY, chat.chat_format)  # which skips an empty one
    special.add_to_gguf(writer, quiet=True)


def _types(tokenizer: _Tokenizer, names: dict[int, str], size: int) -> list[int]:
    types = dict.fromkeys(names, TokenType.NORMAL)
    if tokenizer.model.byte_fallback:
        types |= {place: TokenType.BYTE for place, text in names.items() if re.fullmatch(r"<0x[0-9A-F]{2}>", text)}
    types |= {one.id: TokenType.CONTROL if one.special else TokenType.USER_DEFINED for one in tokenizer.added_tokens}
    if tokenizer.model.byte_fallback:  # llama.cpp turns the mark into a space only in normal tokens
        types |= {one.id: TokenType.NORMAL for one in tokenizer.added_tokens if set(one.content) == {"▁"}}
    return [int(types.get(place, TokenType.UNUSED)) for place in range(size)]


def _scores(model: _Merging, names: dict[int, str], size: int) -> list[float]:
    """What is merged first has the highest. Nothing is merged to single letters and special tokens."""
    ranks: dict[str, int] = {}
    for rank, merge in enumerate(model.merges):
        ranks.setdefault("".join(merge.split(" ") if isinstance(merge, str) else merge), rank)
    return [-float(ranks.get(names.get(place, ""), len(ranks))) for place in range(size)]


def _begins_with_space(tokenizer: _Tokenizer) -> bool:
    """Whether a text gets a blank before its first word."""
    written = tokenizer.normalizer
    split = tokenizer.pre_tokenizer
    prepended = written is not None and any(one.type == "Prepend" for one in [written, *written.normalizers])
    return prepended or (split is not None and split.prepend_scheme in ("first", "always"))


def _split(tokenizer: _Tokenizer) -> str:
    """llama.cpp's name of the way in which words are told apart."""
    split = tokenizer.pre_tokenizer or _Stage("none")
    stages = split.pretokenizers or [split]
    patterns = tuple(one.pattern.get("Regex", "") for one in stages if one.type == "Split")
    name = SPLITS.get(patterns or tuple(one.type for one in stages))
    if name is None or any(one.add_prefix_space for one in stages):
        raise unsupported(f"pre-tokenizer {shortened(' '.join(patterns or [one.type for one in stages]), 80)!r}")
    return name
