"""Recognizes the Windows code page of a text file that is not in Unicode, as Excel's plain "CSV" writes it."""

from __future__ import annotations

import codecs
import re
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from string import ascii_lowercase

from ...common.hints import extra_command
from ...protocol.errors import LocalError
from .compression import open_decompressed

_WESTERN = "cp1252"
_CODE_PAGES = {
    _WESTERN: "Western European",
    "cp1250": "Central European",
    "cp1251": "Cyrillic",
    "cp1253": "Greek",
    "cp1254": "Turkish",
    "cp1255": "Hebrew",
    "cp1256": "Arabic",
    "cp1257": "Baltic",
    "cp874": "Thai",
    "cp932": "Japanese",
    "gb18030": "Simplified Chinese",
    "cp949": "Korean",
    "big5hkscs": "Traditional Chinese",
}
_CHUNK_BYTES = 1 << 20
_SAMPLE_BYTES = 1 << 18
_NON_ASCII_WORD = re.compile(r"\w{0,12}[^\x00-\x7f]\w{0,12}")
_CONFIDENCE_MIN = 0.1  # Below this, as for English with a few accents, the most common code page is more likely.
_ALPHABETS = {  # The letters beyond ASCII of each language that a Latin code page serves.
    _WESTERN: (
        "àâæçéèêëîïôœùûüÿ",
        "äöüßé",
        "áéíñóúüªº",
        "áâãàçéêíóôõúüªº",
        "àçéèíïóòúü",
        "æøåé",
        "åäöéšž",
        "áðéíóúýþæö",
    ),
    "cp1250": ("áčďéěíňóřšťúůýž", "áäčďéíĺľňóôŕšťúýž", "ąćęłńóśźż", "áéíóöőúüű", "čćđšž", "ăâîşţ", "äöüßé"),
    "cp1254": ("âçğîöşûü\N{LATIN SMALL LETTER DOTLESS I}\N{COMBINING DOT ABOVE}",),
    "cp1257": ("ąčęėįšųūž", "āčēģīķļņšūž", "äöõüšž"),
}
_SIGN_IN_WORD = r"(?<=[a-z])[¡-©«-¬®-³µ-¶¸-¹»-¿](?=[a-z])|[£¥](?=[a-z]{2})|(?<=[a-z]{3})[¹³¿¾]"
_WORD = re.compile(rf"(?:{_SIGN_IN_WORD}|[^\W\d_¹²³¼½¾µ]|\N{{COMBINING DOT ABOVE}}|\ufffd)+")
_ITALIAN_WORD = re.compile("[a-z]+[ìòù]")


@dataclass(frozen=True, slots=True)
class CodePage:
    """A guessed encoding, and some decoded words by which the user can check the guess."""

    encoding: str
    words: tuple[str, ...]

    @property
    def note(self) -> str:
        return (
            f"the file is not in UTF-8, and is read as {_CODE_PAGES[self.encoding]} text ({self.encoding}), which "
            f"gives {', '.join(map(repr, self.words))}; if that is wrong, save it as UTF-8"
        )


def code_page_of(path: Path) -> CodePage | None:
    """Return a file's code page, or None if it is in Unicode, is damaged, or can be read only once."""
    try:
        status = path.stat()
        return _detect(path.absolute(), (status.st_size, status.st_ctime_ns)) if path.is_file() else None
    except OSError:  # The file's reader reports it.
        return None


@lru_cache(maxsize=64)
def _detect(path: Path, version: tuple[int, int]) -> CodePage | None:
    sample = _non_ascii_lines(path)
    as_unicode = sample.decode(errors="ignore")
    invalid_bytes = len(sample) - len(as_unicode.encode())
    valid_characters = len(as_unicode) - len(as_unicode.encode("ascii", "ignore"))
    if invalid_bytes <= valid_characters or b"\0" in sample:
        return None
    if (encoding := _likeliest_encoding(sample, path)) is None:
        return None
    if encoding == _WESTERN and re.search(rb"\xc3[\x80-\xbf]|\xe2\x80", sample):  # Some of its lines are in UTF-8.
        return None
    words = dict.fromkeys(_NON_ASCII_WORD.findall(sample.decode(encoding, "replace")))
    return CodePage(encoding, tuple(words)[:4])


def _non_ascii_lines(path: Path) -> bytes:
    """Return the first lines that tell encodings apart, or nothing if a byte order mark names the encoding."""
    sample = b""
    with open_decompressed(path) as file:
        if file.peek(3).startswith((codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
            return b""
        while len(sample) < _SAMPLE_BYTES and (chunk := file.read(_CHUNK_BYTES) + file.readline(_CHUNK_BYTES)):
            if not chunk.isascii():
                sample += b"".join(line for line in chunk.splitlines(keepends=True) if not line.isascii())
    return sample


def _likeliest_encoding(sample: bytes, path: Path) -> str | None:
    try:
        from chardet import detect
    except ImportError:
        fix = f"save the file as UTF-8, or {extra_command('data')}"
        raise LocalError("is not in UTF-8, and other encodings need chardet", field=str(path), fix=fix) from None
    guess = detect(sample, include_encodings=list(_CODE_PAGES), compat_names=False)
    if guess["encoding"] is None:
        return None
    has_latin_script = not re.search(rb"[\x80-\xff]{4}", sample)
    is_western = guess["confidence"] < _CONFIDENCE_MIN and has_latin_script
    encoding = _WESTERN if is_western else codecs.lookup(guess["encoding"]).name
    if encoding in _ALPHABETS:  # chardet knows prose, but not the names and numbers of a table.
        counts = {page: _count_unlikely_words(sample, page) for page in _ALPHABETS}
        likeliest = min(counts, key=counts.__getitem__)
        encoding = likeliest if 2 * counts[likeliest] < counts[encoding] else encoding
    return encoding if encoding in _CODE_PAGES else None


def _count_unlikely_words(sample: bytes, encoding: str) -> int:
    """Count the distinct words whose letters belong to no single language, as when "Příbram" is read as "Pøíbram"."""
    words = set(_WORD.findall(sample[:_SAMPLE_BYTES].decode(encoding, "replace").lower()))
    if encoding == _WESTERN:
        words = {word for word in words if not _ITALIAN_WORD.fullmatch(word)}
    alphabets = [{*letters, *ascii_lowercase} for letters in _ALPHABETS[encoding]]
    return sum(not any(alphabet.issuperset(word) for alphabet in alphabets) for word in words)
