"""The commands that open docs/guides/finetune.md, on real processes: chats, DPO, `cyxnode chat` and the real Ollama."""

import json
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
import torch

from cyxnode import Client
from support.harness.patience import HANG_S
from support.models.small_model import REPOSITORY, small_gguf
from support.processes.commands import EXAMPLES, environment, in_process, processes, ready_line
from support.programs.installed_programs import installed_program
from support.programs.ollama_server import ollama_server, run_ollama

peft = pytest.importorskip("peft", reason="NO PEFT HERE: python -m cyxnode.install --extras finetune")
pytestmark = pytest.mark.long
GUIDE = Path(__file__).parents[2] / "docs/guides/finetune.md"
README = GUIDE.parents[2] / "README.md"
WITHOUT_EXTRAS = """
import sys
sys.modules.update(dict.fromkeys(["gguf", "huggingface_hub", "peft", "torch", "transformers", "xllamacpp"]))
"""
COMMAND = "import runpy; runpy.run_module('cyxnode.cli.main', run_name='__main__')"
PROGRAM = """
import cyxnode
question = input()
with cyxnode.Client() as client:
    for model in sys.argv[1:]:
        print(cyxnode.chat(model, question, client=client).text.strip())
"""


def guide_commands():
    section = GUIDE.read_text().split("\n## ")[1]
    blocks = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)
    return [shlex.split(line, comments=True) for block in blocks for line in block.splitlines()]


def first_record(name):
    return json.loads((EXAMPLES / name).read_text().splitlines()[0])


def margins(*adapters):
    """Load each adapter with PEFT, and return the chosen answer's log-probability minus the rejected one's."""
    from transformers import AutoModelForCausalLM, AutoTokenizer

    pair = first_record("preferences.jsonl")
    tokenizer = AutoTokenizer.from_pretrained(REPOSITORY)

    @torch.no_grad()
    def likelihood(model, answer):
        tokens = torch.tensor([tokenizer.apply_chat_template(pair["prompt"] + pair[answer], return_dict=False)])
        prompt_length = len(
            tokenizer.apply_chat_template(pair["prompt"], add_generation_prompt=True, return_dict=False)
        )
        return float(
            model(tokens)
            .logits[0, prompt_length - 1 : -1]
            .log_softmax(-1)
            .gather(1, tokens[0, prompt_length:, None])
            .sum()
        )

    for adapter in adapters:
        base = AutoModelForCausalLM.from_pretrained(REPOSITORY, dtype=torch.float32)
        model = peft.PeftModel.from_pretrained(base, adapter)
        yield likelihood(model, "chosen") - likelihood(model, "rejected")


@pytest.mark.parametrize("with_dpo", [False, pytest.param(True, marks=pytest.mark.soak)], ids=["chats", "and DPO"])
def test_a_model_learns_and_answers_in_chat_and_ollama(tmp_path, monkeypatch, all_cores, with_dpo):
    """Without DPO, the model trains only on the chat that the test sends later.

    test_gateway.py also covers DPO, with a tiny model.
    """
    small_gguf(), installed_program("ollama")  # each skips the test where it cannot be had
    home = tmp_path / "home"
    work = tmp_path / "work"
    work.mkdir()
    if with_dpo:
        (work / "examples").symlink_to(EXAMPLES)
    else:
        (work / "examples").mkdir()
        (work / "examples" / "chats.jsonl").write_text(8 * f"{json.dumps(first_record('chats.jsonl'))}\n")
    options, saved_step = ([], 40) if with_dpo else (["--batch-size", "1"], 22)
    monkeypatch.chdir(work)
    question, answer = (one["content"] for one in first_record("chats.jsonl")["messages"])
    up, teach, prefer, chat, export, create, run = guide_commands()

    def cyxnode(words):
        result = in_process(home, *words[1:])
        assert words[0] == "cyxnode" and result.returncode == 0, result.stderr
        return result.stdout

    def on_laptop(script, *arguments):
        """Ask the question in a process that can neither run a model nor download one."""
        options = {"env": environment(home), "capture_output": True, "text": True, "timeout": 2 * HANG_S}
        command = [sys.executable, "-c", WITHOUT_EXTRAS + script, *arguments]
        result = subprocess.run(command, input=f"{question}\n", check=False, **options)
        assert result.returncode == 0, result.stderr
        return result

    with processes(home) as start:
        ready_line(node := start("up", *up[1:]))
        summary = cyxnode([*teach, *options, "--save-steps", str(saved_step)])
        assert re.search(r"^status +completed$", summary, re.MULTILINE)
        assert summary.endswith(f"cyxnode chat --model {work / 'adapter'}\n")
        readme = README.read_text().splitlines()
        with Client(home=home):  # Like a gateway, it runs the identity's host, and must pass the download on.
            first_chat = on_laptop(COMMAND, *shlex.split(readme[readme.index(shlex.join(teach)) + 1])[1:])
        assert first_chat.stdout.strip() == answer and f"converts {REPOSITORY}" in first_chat.stderr
        if with_dpo:
            assert f"cyxnode models add NAME --from {work / 'improved'}" in cyxnode(prefer)
        else:
            (work / "adapter").rename("improved")
        assert on_laptop(COMMAND, *chat[1:]).stdout.strip() == answer
        job = re.search(r"^job id +(\w{8})", summary, re.MULTILINE)[1]
        assert on_laptop(PROGRAM, job, f"{job}:checkpoint-{saved_step}").stdout.splitlines() == [answer, answer]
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
