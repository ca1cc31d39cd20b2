"""Chat templates with forms that the real ones lack."""

from support.models.tiny_model import TEMPLATE

HOSTILE = '"""\nSYSTEM """x {{ .Prompt }} \\ \t\r\u200b é 🦆'
OWN_TEMPLATES = {
    "quotes": "{% if messages[0].role != 'system' %}<|system|>{% raw %}" + HOSTILE + "{% endraw %}<|end|>{% endif %}"
    + TEMPLATE,
    "system first": "{{ bos_token }}{% for m in messages %}{% if m.role == 'system' %}{{ m.content }}\n\n"
    "{% else %}{{ m.role }}: {{ m.content | trim }}\n{% endif %}{% endfor %}assistant:",
    "system last": "{% for m in messages if m.role != 'system' %}{% if m.role == 'user' %}[INST] "
    "{% if loop.last and messages[0].role == 'system' %}{{ messages[0].content }}\n\n{% endif %}"
    "{{ m.content }}[/INST]{% else %} {{ m.content }}</s>{% endif %}{% endfor %}",
}  # fmt: skip
