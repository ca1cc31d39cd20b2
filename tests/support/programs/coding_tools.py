"""Runs Claude Code, Codex and opencode against a gateway, each configured as the manual says.

The model is scripted, because the tools' system prompts exceed the context of the small test models. It calls a shell
tool and repeats the output. The tools need Node and npm, and are installed once from the lock file into a folder that
git ignores (900 MB). Their requests to other hosts are refused immediately.
"""

from __future__ import annotations

import json
import os
import subprocess
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from support.harness.patience import HANG_S
from support.programs.node_packages import node_with
from support.serving.model_server import CONTEXT, MODEL

PACKAGES = Path(__file__).parents[2] / "end_to_end" / "coding_tools"
MODULES = PACKAGES / "node_modules"
QUESTION = "What is in word.txt?"
WORD = "pomegranate"
SHELLS = ("Bash", "bash", "exec_command", "shell", "shell_command")  # what the tools call it
REASONING = "I should read the file."
NOWHERE = "http://127.0.0.1:9"


def call_a_shell(request: dict[str, Any]) -> dict[str, Any]:
    """Reason and call a shell. Say what it found, if the client has sent the reasoning and the call back."""
    for message, result in pairwise(request["messages"]):
        if result["role"] == "tool":
            sent_back = message.get("reasoning_content"), message["tool_calls"][0]["id"]
            if sent_back != (REASONING, result["tool_call_id"]) or WORD not in result["content"]:
                return {"content": f"The history is wrong: {message} {result}"}
            return {"content": f"It says {WORD}."}
    for function in (tool["function"] for tool in request.get("tools", ())):
        if function["name"] in SHELLS:
            schema = function["parameters"]
            arguments = dict.fromkeys(schema.get("required", ()), "Look into the file")
            arguments["cmd" if "cmd" in schema["properties"] else "command"] = "cat word.txt"
            call = {"index": 0, "function": {"name": function["name"], "arguments": json.dumps(arguments)}}
            return {"reasoning_content": REASONING, "tool_calls": [call]}
    return {"content": "Well."}  # The client requests a title or checks that the model exists.


def run_tool(folder: Path, command: list[str], **settings: str) -> str:
    """Ask a tool QUESTION, with `folder` as its home and working directory, and return its output."""
    (folder / "word.txt").write_text(WORD)
    variables = {"PATH": os.environ["PATH"], "HOME": str(folder), "NO_PROXY": "127.0.0.1"}
    variables |= {"HTTP_PROXY": NOWHERE, "HTTPS_PROXY": NOWHERE, **settings}
    ran = subprocess.run(
        [*command, QUESTION],
        cwd=folder, env=variables, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=HANG_S,
    )  # fmt: skip
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return ran.stdout


def installed_node() -> str:
    """Install the tools and return the path of Node."""
    return node_with(PACKAGES, "no coding tool was tried")


def program(pattern: str) -> str:
    """Return the tool's executable for this platform. The lock file has opencode for Linux only."""
    installed_node()
    found = sorted(MODULES.glob(pattern))
    if not found:
        pytest.skip(f"SKIPPED, NOT PASSED: there is no {pattern} for this system")
    return str(found[0])


def ask_claude_code(url: str, key: str, folder: Path) -> str:
    command = [program("@anthropic-ai/claude-code-*/claude"), "--model", MODEL, "--allowedTools=Bash", "--print"]
    settings = {
        "ANTHROPIC_BASE_URL": url,
        "ANTHROPIC_API_KEY": key,
        "CLAUDE_CODE_MAX_CONTEXT_TOKENS": str(CONTEXT),
        "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1",
    }
    return run_tool(folder, command, **settings)


def ask_codex(url: str, key: str, folder: Path) -> str:
    provider = f'{{name="cyxnode",base_url="{url}/v1",env_key="OPENAI_API_KEY",wire_api="responses"}}'
    settings = {
        "model_provider": "cyx",
        "model_context_window": CONTEXT,
        "model_providers.cyx": provider,
        "analytics.enabled": "false",
        "check_for_update_on_startup": "false",
    }
    script = MODULES / "@openai/codex/bin/codex.js"
    command = [installed_node(), str(script), "exec", "--model", MODEL, "--skip-git-repo-check"]
    command += ["--sandbox", "danger-full-access"]  # Its sandbox needs privileges that a container may lack.
    command += [word for name, value in settings.items() for word in ("-c", f"{name}={value}")]
    return run_tool(folder, command, OPENAI_API_KEY=key)


def ask_opencode(url: str, key: str, folder: Path) -> str:
    provider = {
        "npm": "@ai-sdk/openai-compatible",
        "options": {"baseURL": f"{url}/v1", "apiKey": "{env:OPENAI_API_KEY}"},
        "models": {MODEL: {"limit": {"context": CONTEXT, "output": 4_096}}},
    }
    (folder / "opencode.json").write_text(json.dumps({"provider": {"cyx": provider}}))
    settings = {
        "OPENAI_API_KEY": key,
        "OPENCODE_DISABLE_AUTOUPDATE": "1",
        "OPENCODE_DISABLE_MODELS_FETCH": "1",
        "OPENCODE_PURE": "1",
    }
    command = [program("opencode-*/bin/opencode"), "run", "--model", f"cyx/{MODEL}"]
    return run_tool(folder, command, **settings)
