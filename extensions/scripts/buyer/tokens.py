"""Finds access tokens and private keys in files, arguments and variables. No result quotes one.

A token is known by its service's prefix, by the name to which it is assigned, or as the password of a URL. Each pattern
is split at an anchor, a single character that `re` finds quickly, so a large file takes a few passes, however many
kinds of token there are.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterator, Sequence
from functools import cache
from pathlib import Path
from typing import NamedTuple

HEAD_BYTES = 64 * 1024  # of any file are searched, so also a small pickle of settings. Only text is searched further.
PIECE_BYTES = 4 * 1024**2
_CONTEXT_BYTES = 256  # that a pattern may need on either side of its anchor
_SAMPLE_BYTES = 4_096  # of each piece, which tell text from binary data
_CONTROL_BYTES = bytes([*range(2, 8), *range(14, 27)])  # Random bytes have 7 % of these, and text has none.
_CONTROL_SHARE_MAX = 0.02
_LOOKUPS_MAX = 3  # Looking for this many prefixes is faster than a pattern's pass.

_END = r"(?![\w-])"
_ASSIGNED = r"""[\\"'\]]{0,3}[ \t]{0,40}[=:, ][ \t]{0,40}[\\"']{0,2}"""
_GAP = r"""(?:[\s"',+]|\\{1,2}[rn]){1,60}"""  # a line break, also inside JSON or between string literals
_API_KEY = rf"(?i:key){_ASSIGNED}(?=[A-Za-z]{{0,31}}[0-9])[A-Za-z0-9]{{32,128}}{_END}"
_HEX_KEY = rf"(?i:(?:api[_-]?)?(?:key|token)){_ASSIGNED}(?:(?:type=str, *)?default=[\"'])?[0-9a-f]{{32,40}}{_END}"
_AWS_KEY = rf"(?i:key){_ASSIGNED}[A-Za-z0-9/+]{{40}}(?![\w/+])"
# A password that is neither a variable nor a placeholder, for a host that others can reach.
_PASSWORD_SIGNS = r"\w.%+~=!*&^$#"
_PLACEHOLDER_WORD = r"pass|pwd|secret|token|(?:(?<![a-z])|api|access|private|my)key|auth|change|test"
_URL_LOGIN = (
    r"(?!git@)(?P<user>[\w.%+~@-]{0,100}):"
    r"(?!(?:(?P=user)|[A-Z_-]+|%\w+%|[\w.-]{0,40}\$[A-Z_]{3,}"
    rf"|(?i:[a-z_.-]{{0,40}}(?:{_PLACEHOLDER_WORD})[a-z_.-]*[0-9]*))@(?![{_PASSWORD_SIGNS}-]{{0,100}}@))"
    rf"(?![0-9]{{1,5}}[^\w@])[\w%!][{_PASSWORD_SIGNS}@-]{{5,4096}}@"
    r"(?!127\.|0\.0\.0\.0)(?:[\w-]{1,63}\.){1,8}(?!(?:localhost|test|invalid)\b)[\w-]+"
)


class _Kind(NamedTuple):
    name: str
    prefixes: tuple[str, ...]  # The last character of each is its anchor.
    rest: str
    starts_word: bool = True


_KINDS = (
    _Kind("a Hugging Face token", ("hf_", "api_org_"), r"[A-Za-z0-9]{34,40}(?!\w)"),
    _Kind("a GitHub token", ("ghp_", "gho_", "ghu_", "ghs_", "ghr_"), r"[A-Za-z0-9]{36}"),
    _Kind("a GitHub token", ("github_pat_",), r"\w{60}"),
    _Kind("a GitLab token", ("glpat-",), r"[\w-]{20}"),
    _Kind("a Weights & Biases key", ("wandb_v1_",), r"\w{60}"),
    _Kind("a Weights & Biases key", ("wandb.", "wandb "), r"login\b[^\n]{1,40}?\b[0-9a-f]{40}\b"),
    _Kind("a Weights & Biases key", ("wandb_", "WANDB_", "wandb-"), _HEX_KEY, starts_word=False),
    _Kind("a Kaggle key", ("kaggle_", "KAGGLE_"), _HEX_KEY, starts_word=False),
    _Kind("a Slack token", ("xoxb-", "xoxp-", "xoxa-", "xoxs-"), r"[0-9]{8,}-[\w-]{20}"),
    _Kind("a PyPI token", ("pypi-",), r"AgE[\w-]{50}"),
    _Kind("an API key", ("sk-",), r"(?:proj|svcacct|admin|ant|or|None)-(?=[\w-]{0,39}[A-Z0-9])[\w-]{40}"),
    _Kind("an API key", ("sk-", "gsk_", "xai-", "pplx-", "npm_", "r8_", "KGAT_"), rf"[A-Za-z0-9]{{32,128}}{_END}"),
    _Kind("an API key", ("nvapi-",), r"[\w-]{60}"),
    _Kind("an API key", ("sk_live_", "rk_live_"), r"[A-Za-z0-9]{24}"),
    _Kind("an API key", ("api_", "API_", "api-", "API-"), _API_KEY, starts_word=False),
    _Kind("a Google API key", ("AI",), rf"za[\w-]{{35}}{_END}"),
    _Kind("an AWS key", ("AKI",), rf"A(?![AC-IK-NP-TVWY]{{16}})[A-Z0-9]{{16}}{_END}"),  # A peptide has only those.
    _Kind("an AWS key", ("secret_access_", "SECRET_ACCESS_"), _AWS_KEY, starts_word=False),
    _Kind("a private key", ("PRI",), rf"VATE KEY(?: BLOCK)?-----{_GAP}(?:[\w/+]{{40}}|Proc-Type:|Version:|Comment:)"),
    _Kind("a private key", ("AGE-SECRET-KEY-",), r"1[A-Z0-9]{58}"),
    _Kind("a private key", ("client-key-",), r"data: *[\w/+]{40}"),
    _Kind("a password in a URL", ("://",), _URL_LOGIN, starts_word=False),
)
# What may precede a token: no character of a word, unless that ends an escape, a colour code or a shell's `:-`.
_WORD_START = re.compile(rb"(?:\A|[^\w-]|\\[nrt]|\\u[0-9a-fA-F]{4}|%[0-9A-F]{2}|[\[;][0-9]{0,3}m|:-)\Z")
_PLACEHOLDER = re.compile(rb"(?i:x{6}|example|placeholder|redacted)|0{8}|your|Your|YOUR")
_CLASS_NAME = re.compile(rb"hf_(?:([A-Z][a-z]{2,})(?!\1))+")  # as in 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

_SECRET_NAME = re.compile(
    r"(.*_)?(API_?KEY|SECRET|PASSWORD|PASSWD|(SECRET|ACCESS|PRIVATE|KAGGLE|OPENAI|WANDB)_KEY"
    r"|(HF|HUB|HUGGING_?FACE|GH|GITHUB|GITLAB|WANDB|SLACK|API|AUTH|ACCESS|BEARER|BOT|REFRESH|SESSION)_TOKEN)|PGPASSWORD"
)
_TOKEN_NAME = re.compile(r"(.*_)?TOKEN")  # It may also be a tokenizer's, such as EOS_TOKEN.
_TOKEN_VALUE = re.compile(r"[\w.:/+=~-]{16,}")
_SWITCH_VALUES = ("", "0", "1", "true", "false", "yes", "no", "on", "off")
_URL_WITH_PASSWORD = re.compile(r"://[^\s/:@]*:[^\s/@$]+@")


def find_in_text(text: str) -> str:
    """Return the kind of the first token in a text, such as "a GitHub token", or an empty string."""
    data = text.encode(errors="replace")
    return min(_tokens(data, 0, len(data)), default=(0, ""))[1]


def find_in_file(path: Path) -> tuple[int, str] | None:
    """Return the line number and the kind of a file's first token. Raises OSError."""
    data = b""
    start = 0  # of the part of `data` that has not been searched
    line = 1  # at the beginning of `data`
    for piece in _text_pieces(path):
        data += piece
        end = max(start, len(data) - _CONTEXT_BYTES) if piece else len(data)
        if token := min(_tokens(data, start, end), default=None):
            return line + data.count(b"\n", 0, token[0]), token[1]
        dropped_bytes = max(0, end - _CONTEXT_BYTES)
        line += data.count(b"\n", 0, dropped_bytes)
        data = data[dropped_bytes:]
        start = end - dropped_bytes
    return None


def may_hold_token(contents: Sequence[bytes]) -> bool:
    """Return False if `find_in_file` finds nothing in any of these small files. It searches all of them at once."""
    texts = (
        content.decode(encoding, "replace").encode() if (encoding := _wide_encoding(content)) else content
        for content in contents
    )
    data = b"\n\0".join(texts)  # No token reaches across that.
    return any(_tokens(data, 0, len(data)))


def is_secret(name: str, value: str) -> bool:
    """Return whether a variable holds a credential, by its value or by a name that means nothing else."""
    if value.lower() in _SWITCH_VALUES:
        return False
    if _SECRET_NAME.fullmatch(name.upper()) or (_TOKEN_NAME.fullmatch(name.upper()) and _TOKEN_VALUE.fullmatch(value)):
        return True
    return bool(find_in_text(value) or _URL_WITH_PASSWORD.search(value))


def _tokens(data: bytes, start: int, end: int) -> Iterator[tuple[int, str]]:
    """Yield the position and the kind of each token whose anchor lies between `start` and `end`."""
    for pattern, prefixes in _patterns():
        if len(prefixes) <= _LOOKUPS_MAX and not any(prefix.encode() in data for prefix, _ in prefixes):
            continue
        for match in pattern.finditer(data, start):
            if match.start() >= end:
                break
            prefix, kind = prefixes[(match.lastindex or 0) - 1]
            position = match.start() + 1 - len(prefix)
            token = data[position : match.end()]
            if _PLACEHOLDER.search(token) or _CLASS_NAME.fullmatch(token):
                continue
            if not kind.starts_word or _WORD_START.search(data[max(0, position - 8) : position]):
                yield position, kind.name


@cache
def _patterns() -> list[tuple[re.Pattern[bytes], list[tuple[str, _Kind]]]]:
    """Return a pattern for each anchor, with the prefix and the kind of each of its groups."""
    by_anchor = dict[str, list[tuple[str, _Kind]]]()
    for kind in _KINDS:
        for prefix in kind.prefixes:
            by_anchor.setdefault(prefix[-1], []).append((prefix, kind))
    patterns = []
    for anchor, prefixes in by_anchor.items():
        last_letters = re.escape("".join(sorted({prefix[-2] for prefix, _ in prefixes})))
        groups = "|".join(f"(?<={re.escape(prefix)})({kind.rest})" for prefix, kind in prefixes)
        patterns.append((re.compile(f"{re.escape(anchor)}(?<=[{last_letters}].)(?:{groups})".encode()), prefixes))
    return patterns


def _text_pieces(path: Path) -> Iterator[bytes]:
    """Yield a file's text in pieces in which an ASCII character is one byte, and then an empty piece."""
    with path.open("rb") as file:
        piece = file.read(min(HEAD_BYTES, PIECE_BYTES))
        encoding = _wide_encoding(piece)
        decoder = codecs.getincrementaldecoder(encoding)("replace") if encoding else None
        is_head = True
        while piece:
            text = decoder.decode(piece).encode() if decoder else piece
            is_text = _is_text(text[:_SAMPLE_BYTES])
            if text and (is_text or is_head):
                yield text
            piece = file.read(PIECE_BYTES) if is_text else b""
            is_head = False
    yield b""


def _wide_encoding(head: bytes) -> str:
    """Return the encoding of UTF-16 or UTF-32 text, by its byte order mark or by the zeros of its ASCII characters."""
    if b"\0" not in head and not head.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return ""
    for encoding in ("utf-32-le", "utf-32-be", "utf-16-le", "utf-16-be"):
        if head.startswith("\ufeff".encode(encoding)):
            return encoding
    even_zeros = head[:_SAMPLE_BYTES:2].count(0)
    odd_zeros = head[1:_SAMPLE_BYTES:2].count(0)
    if max(even_zeros, odd_zeros) > 10 * min(even_zeros, odd_zeros) + min(len(head), _SAMPLE_BYTES) // 20:
        return "utf-16-be" if even_zeros > odd_zeros else "utf-16-le"
    return ""


def _is_text(sample: bytes) -> bool:
    control_count = len(sample) - len(sample.translate(None, _CONTROL_BYTES))
    return control_count <= _CONTROL_SHARE_MAX * len(sample) and 2 * sample.count(0) <= len(sample)
