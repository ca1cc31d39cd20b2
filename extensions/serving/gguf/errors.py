"""The error for a model that the converter does not support."""

from ....protocol.errors import LocalError


class NeedsGgufFile(LocalError):
    """A model cannot be converted here. The fix ends with "a GGUF file", so that a caller can add who provides it."""


def no_template_error() -> LocalError:
    fix = "use an instruction-tuned model (Instruct, Chat), or put a chat_template.jinja into the adapter's folder"
    return LocalError("it has no chat template", field="from", fix=fix)
