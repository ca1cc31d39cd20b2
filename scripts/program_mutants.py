"""Generates mutants of the Solana program: copies of its source with one check, one statement or one number changed.

The C sources keep one form (one statement a line, REQUIRE and TRY around every check), so text is enough to find them.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

FOLDER = Path(__file__).resolve().parent.parent / "ledger" / "program"
SOURCES = (
    *(f"contracts/{name}.h" for name in ("money", "claim", "seat", "approve", "close", "convert", "start", "roll")),
    "contracts/signatures.h", "contracts/checks.h", "contracts/purse.h", "contracts/layout.h", "invoke.h",
)  # fmt: skip
_CALL = re.compile(r"\b(REQUIRE|TRY)\(")
_COMPARISON = re.compile(r" (<=|>=|<|>) ")
_FLIPPED = {"<=": "<", "<": "<=", ">=": ">", ">": ">="}
_ARITHMETIC = re.compile(r" ([-+]|\|=|\+=|-=) ")
_OTHER_SIGN = {"-": "+", "+": "-", "|=": "=", "+=": "-=", "-=": "+="}
_STATEMENT = re.compile(
    r"^\s+(?!\s|REQUIRE|TRY|return|if|else|for|while|switch|case|default|#|const |static |break|u64 error_)[^/{}]+;\s*$"
)
_DECLARATION = re.compile(
    r"^\s+(const )?(u8|u16|u32|u64|i64|int|Key|Place|Roll|Purse|Contract|Config|Deal|FormerContract|Account|Slice)"
    r"\b[^;]*;\s*$"
)
_DEFINE = re.compile(r"^#define ([A-Z_0-9]+) (\(?[0-9][^/]*?)\s*(/\*.*)?$")
_COMMENT = re.compile(r"/\*.*?(\*/|$)")


@dataclass(frozen=True, slots=True)
class Mutant:
    """A source file with one change.

    `name` describes the change without a line number, so that it survives other edits. `text` is the whole changed
    file.
    """

    file: str
    line: int
    name: str
    text: str


def _end_of_parentheses(text: str, start: int) -> int:
    """Return the index after the parenthesis that closes the one at `start`."""
    depth = 0
    for index in range(start, len(text)):
        depth += (text[index] == "(") - (text[index] == ")")
        if depth == 0:
            return index + 1
    raise ValueError("unbalanced")


def _operands(condition: str) -> list[str]:
    """Return the top-level operands of && or || in a condition."""
    depth = 0
    parts = []
    last = 0
    for index, letter in enumerate(condition):
        depth += (letter == "(") - (letter == ")")
        if depth == 0 and condition[index : index + 4] in (" && ", " || "):
            parts.append(condition[last:index])
            last = index + 4
    return [*parts, condition[last:]] if parts else []


def _check_edits(text: str) -> Iterator[tuple[int, int, str, str]]:
    """Yield (start, end, replacement, name) for edits that drop a REQUIRE or one operand, or ignore a TRY's error."""
    for match in _CALL.finditer(text):
        end = _end_of_parentheses(text, match.end() - 1)
        arguments = text[match.end() : end - 1]
        if text[: match.start()].rsplit("\n", 1)[-1].startswith("#"):
            continue
        flat = re.sub(r"\s+", " ", arguments)
        if match[1] == "TRY":
            yield match.start(), end, f"(void)({arguments})", f"ignore {flat}"
            continue
        yield match.start(), end, "(void)0", f"no REQUIRE({flat})"
        condition, _, error = arguments.rpartition(",")
        parts = _operands(condition)
        for index, part in enumerate(parts):
            other_operands = [*parts[:index], *parts[index + 1 :]]
            operator = " && " if " && " in condition else " || "
            yield (
                match.start(),
                end,
                f"REQUIRE({operator.join(other_operands)},{error})",
                f"no {part.strip()} in REQUIRE({flat})",
            )


def _line_edits(text: str) -> Iterator[tuple[int, int, str, str]]:
    """Yield the edits that drop a statement, change a comparison or a sign, or move a constant by one."""
    index = 0
    for line in text.split("\n"):
        code = _COMMENT.sub(lambda match: " " * len(match[0]), line)
        flat = re.sub(r"\s+", " ", code.strip())
        start = index
        index = index + len(line) + 1
        define = _DEFINE.match(line)
        if define:
            for change in ("+ 1", "- 1"):
                yield start + define.start(2), start + define.end(2), f"({define[2]} {change})", f"{define[1]} {change}"
            continue
        if line.startswith(("#", " *", "/*", "typedef", "_Static", "extern")) or re.match(r"\s*/\*\s+\d+ \*/", line):
            continue
        if _STATEMENT.match(code) and not _DECLARATION.match(code) and code.count("(") == code.count(")"):
            yield start, start + len(line), "", f"no {flat}"
        for pattern, replacements in ((_COMPARISON, _FLIPPED), (_ARITHMETIC, _OTHER_SIGN)):
            if pattern is _ARITHMETIC and re.search(r"(call_data|->data|p|data|message) [-+] ", code):
                continue  # Another sign in a byte offset is a gross error, not a subtle one.
            for match in pattern.finditer(code):
                sign = replacements[match[1]]
                yield start + match.start(1), start + match.end(1), sign, f"{sign} for {match[1]} in {flat}"
        for match in re.finditer(r"(?<=[ (])2 \* ", code):
            yield start + match.start(), start + match.end(), "", f"once, not twice, in {flat}"


def mutants() -> list[Mutant]:
    """Return all mutants in the order of the sources. Their names are unique."""
    mutants_by_name: dict[str, Mutant] = {}
    for file in SOURCES:
        text = (FOLDER / file).read_text()
        for start, end, replacement, description in [*_check_edits(text), *_line_edits(text)]:
            line = text.count("\n", 0, start) + 1
            name = f"{file}: {description}"
            while name in mutants_by_name:
                name += " (again)"
            mutants_by_name[name] = Mutant(file, line, name, text[:start] + replacement + text[end:])
    return list(mutants_by_name.values())
