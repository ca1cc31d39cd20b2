"""The format that is derived from a real chat template gives that template's text on a node."""

import pytest

from cyxnode.protocol.inference import Turn
from support.models.chat_tokenizers import TEMPLATES, assistant, tokenizer_of, tokenizer_with, user
from support.models.tiny_model import TEMPLATE
from support.models.unusual_templates import OWN_TEMPLATES

pytest.importorskip("transformers", reason="needs the extra finetune")
pytest.importorskip("gguf", reason="needs the extra llama")
from cyxnode.extensions.serving.export.templates import NoChatFormat, Template

SYSTEM = {"role": "system", "content": "Answer in {{ .Prompt }} French."}
TURNS = [user('A "river"?'), assistant("La Seine.\n\nOui."), user("And\ttwo?"), assistant("Non."), user("Why?")]
CHATS = [[*system, *TURNS[:count]] for system in ([], [SYSTEM]) for count in (1, 3, 5)]
NAMES = [*sorted(path.stem for path in TEMPLATES.glob("*.jinja")), *OWN_TEMPLATES]


def tokenizer_named(name):
    return tokenizer_with(OWN_TEMPLATES[name]) if name in OWN_TEMPLATES else tokenizer_of(name)


def prompt_of(tokenizer, chat):
    return tokenizer.apply_chat_template(chat, tokenize=False, add_generation_prompt=True).removeprefix("<s>")


@pytest.mark.parametrize("name", NAMES)
def test_the_format_gives_the_text_of_the_template(name):
    tokenizer = tokenizer_named(name)
    found = Template(tokenizer).chat_format()
    for chat in [*CHATS, [user(" padded\n")]]:
        assert found.render([Turn(one["role"], one["content"]) for one in chat]) == prompt_of(tokenizer, chat)


@pytest.mark.parametrize(
    "template",
    [None, "{{ messages[-1].content }}", "{{ raise_exception('no') }}", TEMPLATE.replace("t'] }}", "t'] | e }}")],
)
def test_a_template_that_is_more_than_fixed_texts_has_no_format(template):
    with pytest.raises(NoChatFormat):
        Template(tokenizer_with(template)).chat_format()


@pytest.mark.parametrize(("before", "each", "adds"), [("", "", False), ("<s>", "", True), ("", "<s>", False)])
def test_the_bos_token_comes_once_and_only_where_the_template_has_it(before, each, adds):
    template = Template(tokenizer_with(before + TEMPLATE.replace("%}<|{{", f"%}}{each}<|{{{{")))
    found = template.chat_format()
    assert (template.chat_tokens(found).adds_bos, found.start) == (adds, f"{each}<|user|>")


def test_a_system_prompt_beyond_what_buyers_pay_for_is_not_served():
    short, long = (Template(tokenizer_with("x" * size + TEMPLATE)) for size in (10, 200))
    assert short.is_servable(short.chat_format()) and not long.is_servable(long.chat_format())
