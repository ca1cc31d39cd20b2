"""Runs Claude Code, Codex and opencode against a local network, each configured as the manual says.

The model is scripted, because the tools' system prompts exceed the context of the small test models. It calls a shell
tool and repeats the output. The tools need Node and npm, and are installed once from the lock file into a folder that
git ignores (900 MB). Their requests to other hosts are refused immediately.
"""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from typing import Any

import httpx
import pytest

from support.harness.patience import HANG_S
from support.processes.commands import left_over, ready_line, started, until
from support.programs.node_packages import assert_no_registry, node_with
from support.serving.model_server import CONTEXT, MODEL, model_server

PACKAGES = Path(__file__).parent / "coding_tools"
MODULES = PACKAGES / "node_modules"
QUESTION = "What is in word.txt?"
WORD = "pomegranate"
SHELLS = ("Bash", "bash", "exec_command", "shell", "shell_command")  # what the tools call it
REASONING = "I should read the file."
NOWHERE = "http://127.0.0.1:9"

pytestmark = pytest.mark.long


def answer(request: dict[str, Any]) -> dict[str, Any]:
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


@pytest.fixture(scope="module")
def node() -> str:
    """Install the tools and return the path of Node."""
    return node_with(PACKAGES, "no coding tool was tried")


@pytest.fixture(scope="module")
def gateway(node: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Any]]:
    """Start a gateway and yield its ready line."""
    home = tmp_path_factory.mktemp("gateway")
    with model_server(answer) as url:
        command = ("gateway", "--local", "--from", url, "--json", "--until-stdin-closes", "--listen", "127.0.0.1:0")
        with started(home, *command, log=home / "gateway.log") as process:
            yield ready_line(process)
            assert process.stdin is not None
            process.stdin.close()
            process.wait(timeout=HANG_S)
        until(lambda: not left_over(home), "all ended")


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


def program(pattern: str) -> str:
    """Return the tool's executable for this platform. The lock file has opencode for Linux only."""
    found = sorted(MODULES.glob(pattern))
    if not found:
        pytest.skip(f"SKIPPED, NOT PASSED: there is no {pattern} for this system")
    return str(found[0])


def test_a_model_has_the_context_length_that_its_server_reports(gateway: dict[str, Any]) -> None:
    response = httpx.get(f"{gateway['url']}/v1/models/{MODEL}", headers={"x-api-key": gateway["key"]}, timeout=HANG_S)
    assert response.json()["context_window"] == CONTEXT


def test_claude_code_completes_a_tool_call(gateway: dict[str, Any], tmp_path: Path) -> None:
    command = [program("@anthropic-ai/claude-code-*/claude"), "--model", MODEL, "--allowedTools=Bash", "--print"]
    settings = {
        "ANTHROPIC_BASE_URL": gateway["url"],
        "ANTHROPIC_API_KEY": gateway["key"],
        "CLAUDE_CODE_MAX_CONTEXT_TOKENS": str(CONTEXT),
        "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1",
    }
    assert f"It says {WORD}." in run_tool(tmp_path, command, **settings)


def test_codex_completes_a_tool_call(gateway: dict[str, Any], node: str, tmp_path: Path) -> None:
    provider = f'{{name="cyxnode",base_url="{gateway["url"]}/v1",env_key="OPENAI_API_KEY",wire_api="responses"}}'
    settings = {
        "model_provider": "cyx",
        "model_context_window": CONTEXT,
        "model_providers.cyx": provider,
        "analytics.enabled": "false",
        "check_for_update_on_startup": "false",
    }
    command = [node, str(MODULES / "@openai/codex/bin/codex.js"), "exec", "--model", MODEL, "--skip-git-repo-check"]
    command += ["--sandbox", "danger-full-access"]  # Its sandbox needs privileges that a container may lack.
    command += [word for name, value in settings.items() for word in ("-c", f"{name}={value}")]
    assert f"It says {WORD}." in run_tool(tmp_path, command, OPENAI_API_KEY=gateway["key"])


def test_opencode_completes_a_tool_call(gateway: dict[str, Any], tmp_path: Path) -> None:
    provider = {
        "npm": "@ai-sdk/openai-compatible",
        "options": {"baseURL": f"{gateway['url']}/v1", "apiKey": "{env:OPENAI_API_KEY}"},
        "models": {MODEL: {"limit": {"context": CONTEXT, "output": 4_096}}},
    }
    (tmp_path / "opencode.json").write_text(json.dumps({"provider": {"cyx": provider}}))
    settings = {
        "OPENAI_API_KEY": gateway["key"],
        "OPENCODE_DISABLE_AUTOUPDATE": "1",
        "OPENCODE_DISABLE_MODELS_FETCH": "1",
        "OPENCODE_PURE": "1",
    }
    command = [program("opencode-*/bin/opencode"), "run", "--model", f"cyx/{MODEL}"]
    assert f"It says {WORD}." in run_tool(tmp_path, command, **settings)


def test_the_lock_file_names_no_registry() -> None:
    assert_no_registry(PACKAGES)
