"""The special tokens that are inferred from a chat template."""

import pytest

from support.models.chat_tokenizers import tokenizer_with
from support.models.tiny_model import TEMPLATE

pytest.importorskip("transformers", reason="needs the extra finetune")
pytest.importorskip("gguf", reason="needs the extra llama")
from cyxnode.extensions.serving.export.templates import Template


@pytest.mark.parametrize(("before", "each", "adds"), [("", "", False), ("<s>", "", True), ("", "<s>", False)])
def test_the_bos_token_comes_once_and_only_where_the_template_has_it(before, each, adds):
    template = Template(tokenizer_with(before + TEMPLATE.replace("%}<|{{", f"%}}{each}<|{{{{")))
    assert template.chat_tokens().adds_bos == adds


@pytest.mark.parametrize("template", [None, "{{ raise_exception('no') }}"])
def test_a_missing_or_failing_template_still_names_the_end_of_a_turn(template):
    tokenizer = tokenizer_with(template)
    tokens = Template(tokenizer).chat_tokens()
    assert tokens.end_of_turn == tokenizer.eos_token_id
