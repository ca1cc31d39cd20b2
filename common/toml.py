"""Reads TOML that may come from another machine, in time and memory that are linear in its size."""

from __future__ import annotations

import re
import tomllib
from typing import Any

from ..protocol.causes import shortened

KEY_PARTS_MAX = 16
_KEY_PART = r"""(?:[A-Za-z0-9_-]++|"(?:[^"\\\n]|\\.)*+"|'[^'\n]*+')"""
_LONG_KEY = re.compile(rf"(?:\.[ \t]*+{_KEY_PART}[ \t]*+){{{KEY_PARTS_MAX}}}")


def load_toml(text: str) -> dict[str, Any]:
    """Parse TOML, or raise ValueError with a short message.

    Long dotted keys are rejected first, because `tomllib` needs gigabytes for a single one of 60 kB.
    """
    if match := _LONG_KEY.search(text):
        line = text.count("\n", 0, match.start()) + 1
        raise ValueError(f"line {line} has a dotted name of more than {KEY_PARTS_MAX} parts")
    try:
        return tomllib.loads(text)
    except RecursionError:
        raise ValueError("its values are nested too deeply") from None
    except ValueError as error:
        raise ValueError(shortened(str(error), 200)) from None
