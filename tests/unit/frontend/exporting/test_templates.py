"""The format that is derived from a real chat template gives that template's text, on a node and in the real Ollama."""

import httpx
import pytest

from chat_tokenizers import TEMPLATES, assistant, tokenizer_of, tokenizer_with, user
from cyxnode.frontend.exporting.modelfile import modelfile
from cyxnode.protocol.inference import Turn
from ollama_server import ollama_server, run_ollama
from patience import HANG_S
from tiny_model import TEMPLATE, save_tiny_model

pytest.importorskip("transformers", reason="needs the extra finetune")
pytest.importorskip("gguf", reason="needs the extra llama")
from cyxnode.executor.models.hub.location import gguf_file
from cyxnode.frontend.exporting.templates import NoChatFormat, Template, end_tokens

SYSTEM = {"role": "system", "content": "Answer in {{ .Prompt }} French."}
TURNS = [user('A "river"?'), assistant("La Seine.\n\nOui."), user("And\ttwo?"), assistant("Non."), user("Why?")]
CHATS = [[*system, *TURNS[:count]] for system in ([], [SYSTEM]) for count in (1, 3, 5)]
HOSTILE = '"""\nSYSTEM """x {{ .Prompt }} \\ \t\r\u200b é 🦆'
OWN = {
    "quotes": "{% if messages[0].role != 'system' %}<|system|>{% raw %}" + HOSTILE + "{% endraw %}<|end|>{% endif %}"
    + TEMPLATE,
    "system first": "{{ bos_token }}{% for m in messages %}{% if m.role == 'system' %}{{ m.content }}\n\n"
    "{% else %}{{ m.role }}: {{ m.content | trim }}\n{% endif %}{% endfor %}assistant:",
    "system last": "{% for m in messages if m.role != 'system' %}{% if m.role == 'user' %}[INST] "
    "{% if loop.last and messages[0].role == 'system' %}{{ messages[0].content }}\n\n{% endif %}"
    "{{ m.content }}[/INST]{% else %} {{ m.content }}</s>{% endif %}{% endfor %}",
}  # fmt: skip
NAMES = [*sorted(path.stem for path in TEMPLATES.glob("*.jinja")), *OWN]


def tokenizer_named(name):
    return tokenizer_with(OWN[name]) if name in OWN else tokenizer_of(name)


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


@pytest.mark.long
def test_the_real_ollama_gives_the_text_of_the_template(tmp_path):
    path = gguf_file(str(save_tiny_model(tmp_path / "tiny")), tmp_path, print).replace(tmp_path / "a model #1.gguf")
    with ollama_server(tmp_path) as url:
        for name in NAMES:
            tokenizer = tokenizer_named(name)
            text = modelfile(path.name, Template(tokenizer).chat_format(), end_tokens(tokenizer))
            (tmp_path / "Modelfile").write_text(text, encoding="utf-8")
            run_ollama(tmp_path, url, "create", "tiny", "-f", str(tmp_path / "Modelfile"))
            for chat in CHATS:
                asked = {"model": "tiny", "messages": chat, "stream": False, "_debug_render_only": True}
                said = httpx.post(f"{url}/api/chat", json=asked, trust_env=False, timeout=HANG_S).json()
                assert said["_debug_info"]["rendered_template"] == prompt_of(tokenizer, chat), name
