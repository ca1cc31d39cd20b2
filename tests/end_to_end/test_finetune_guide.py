"""The commands that open docs/finetune.md, on real processes: chats, DPO, `cyxnode chat` and the real Ollama."""

import json
import re
import shlex
import subprocess
from pathlib import Path

import pytest
import torch

from commands import CYXNODE, EXAMPLES, environment, in_process, processes, ready_line, until
from installed_programs import installed_program
from ollama_server import ollama_server, run_ollama
from patience import HANG_S
from small_model import REPOSITORY, small_gguf

peft = pytest.importorskip("peft", reason="NO PEFT HERE: python -m cyxnode.install --extras finetune")
pytestmark = [pytest.mark.long, pytest.mark.filterwarnings("ignore:the model was captured from its shapes")]
GUIDE = Path(__file__).parents[2] / "docs" / "finetune.md"


def guide_commands():
    section = GUIDE.read_text().split("\n## ")[1]
    blocks = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)
    return [shlex.split(line, comments=True) for block in blocks for line in block.splitlines()]


def first_record(name):
    return json.loads((EXAMPLES / name).read_text().splitlines()[0])


def margins(*adapters):
    """For each adapter in PEFT: the log-probability of the chosen answer, minus that of the rejected one."""
    from transformers import AutoModelForCausalLM, AutoTokenizer

    pair, tokenizer = first_record("preferences.jsonl"), AutoTokenizer.from_pretrained(REPOSITORY)

    @torch.no_grad()
    def likelihood(model, answer):
        tokens = torch.tensor([tokenizer.apply_chat_template(pair["prompt"] + pair[answer], return_dict=False)])
        asked = len(tokenizer.apply_chat_template(pair["prompt"], add_generation_prompt=True, return_dict=False))
        return float(model(tokens).logits[0, asked - 1 : -1].log_softmax(-1).gather(1, tokens[0, asked:, None]).sum())

    for adapter in adapters:
        base = AutoModelForCausalLM.from_pretrained(REPOSITORY, dtype=torch.float32)
        model = peft.PeftModel.from_pretrained(base, adapter)
        yield likelihood(model, "chosen") - likelihood(model, "rejected")


@pytest.mark.parametrize("with_dpo", [False, pytest.param(True, marks=pytest.mark.soak)], ids=["chats", "and DPO"])
def test_a_model_learns_and_answers_in_chat_and_ollama(tmp_path, monkeypatch, with_dpo):
    """test_gateway.py has DPO on real processes too, with a tiny model."""
    small_gguf(), installed_program("ollama")  # each skips the test where it cannot be had
    home, work = tmp_path / "home", tmp_path / "work"
    work.mkdir()
    (work / "examples").symlink_to(EXAMPLES)
    monkeypatch.chdir(work)
    question, answer = (one["content"] for one in first_record("chats.jsonl")["messages"])
    up, teach, prefer, add, chat, export, create, run = guide_commands()

    def cyxnode(words):
        ended = in_process(home, *words[1:])
        assert words[0] == "cyxnode" and ended.returncode == 0, ended.stderr
        return ended.stdout

    with processes(home) as start:
        ready_line(node := start("up", *up[1:]))
        assert re.search(r"^status +settled$", cyxnode(teach), re.MULTILINE)
        if with_dpo:
            assert f"cyxnode models add NAME --from {work / 'improved'}" in cyxnode(prefer)
        else:
            (work / "adapter").rename("improved")
        assert shlex.join(chat) in cyxnode(add)
        how = {"env": environment(home), "capture_output": True, "text": True, "timeout": HANG_S}

        def chatted():
            """None if the machine is so busy that `chat` has stopped waiting for the node's announcement."""
            ended = subprocess.run([*CYXNODE, *chat[1:]], input=f"{question}\n", check=False, **how)
            return None if "no node serves" in ended.stderr else ended

        said = until(chatted, "the node offers the model")
        assert said.stdout.strip() == answer, said.stderr
        cyxnode(["cyxnode", "down"])
        assert node.wait(HANG_S) == 0

    assert shlex.join(create) in cyxnode(export)
    with open(create[-1], "a") as modelfile:  # Ollama samples by default, and its threads spin on a busy machine
        modelfile.write("PARAMETER temperature 0\nPARAMETER num_thread 1\n")
    with ollama_server(tmp_path) as url:
        run_ollama(tmp_path, url, *create[1:])
        assert run_ollama(tmp_path, url, *run[1:]).strip() == answer

    if with_dpo:
        before, after = margins("adapter", "improved")
        assert after > before + 2
