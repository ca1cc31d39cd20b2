"""What an operator names as the place of a model, and the GGUF file that comes of it."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

from ....common.hints import extra_command
from ....protocol.errors import LocalError

QUANTISATIONS = ("Q8_0", "Q5_1", "Q5_0", "Q4_1", "Q4_0", "BF16", "F16", "F32")
"""How weights may be written: the first unless another is wanted. The smaller, the faster and the less exact."""
FILES = "gguf"  # folder of --home for converted models, which all nodes of the home share
_REPOSITORY = re.compile(r"([\w-][\w.-]*/[\w-][\w.-]*)(?:/([\w./-]+\.gguf))?", re.ASCII)
_PART = re.compile(r"-\d{5}-of-\d{5}\.gguf$")


def is_server(place: str) -> bool:
    """Whether it is the URL of a model server."""
    return place.startswith(("http://", "https://"))


def gguf_file(place: str, kept: Path, say: Callable[[str], None], quantisation: str = QUANTISATIONS[0]) -> Path:
    """The GGUF file of `place`: a file or a folder of `transformers` here, else OWNER/NAME or OWNER/NAME/FILE.gguf at
    Hugging Face. What has to be written comes into the folder `kept`. `say` hears of what takes a while.

    Raises LocalError, field 'from', and TransientError when huggingface.co does not answer.
    """
    here = Path(place).expanduser()
    if here.is_file():
        return here
    named = _REPOSITORY.fullmatch(place)
    if not here.is_dir() and named is None:
        fix = "give a GGUF file, a folder, or a Hugging Face repository as OWNER/NAME"
        raise LocalError(f"{place[:200]} does not exist", field="from", fix=fix)
    try:
        from .fetching import fetched
        from .weights import WEIGHTS
        from .writing import TEXTS, check_convertible, written_gguf
    except ImportError as error:
        raise LocalError(f"needs {error.name}", field="from", fix=extra_command("llama")) from None
    if here.is_dir():
        return written_gguf(here, here.resolve().name, kept, quantisation)
    assert named is not None
    repository, file = named.groups()
    if file is None:
        # a model that cannot be served is refused before its weights are downloaded
        check_convertible(fetched(repository, TEXTS, say))
        folder = fetched(repository, [*TEXTS, WEIGHTS], say)
        return written_gguf(folder, repository.partition("/")[2], kept, quantisation)
    if _PART.search(file):
        raise LocalError(f"{file} is one shard of a split model", field="from", fix="use a single-file GGUF")
    found = fetched(repository, [file], say) / file
    if not found.is_file():
        raise LocalError(f"{repository} has no {file}", field="from", fix="check its list of files")
    return found
