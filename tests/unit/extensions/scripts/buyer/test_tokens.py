"""A token in a file, an argument or a plain variable never leaves this machine unasked."""

import json
import os
import random

import pytest

from cyxnode import LocalError, ScriptJob
from cyxnode.extensions.scripts.buyer import tokens
from cyxnode.extensions.scripts.buyer.job import check_script
from cyxnode.extensions.scripts.buyer.rerun import ScriptChanges, check_rerun
from cyxnode.protocol.order import encode_order
from cyxnode.scheduler.buyer.terms import JobTerms
from support.harness.script_folders import write_files

BODY = "madeup" * 5 + "MADE"
TOKEN = f"hf_{BODY}"
HEX = "0a1b2c3d4e" * 4
PEM = "-----BEGIN {0} KEY-----\n{1}\n-----END {0} KEY-----\n".format("RSA PRIVATE", "bWFkZXVw" * 8)


def checked(tmp_path, files=(), *args, **settings):
    folder = write_files(tmp_path / "project", {"train.py": "print(1)", **dict(files)})
    return check_script(ScriptJob(folder / "train.py", args, **settings), JobTerms(), tmp_path / "home")


def refusal(*args, **settings):
    with pytest.raises(LocalError) as raised:
        checked(*args, **settings)
    assert BODY[:12] not in str(raised.value) and HEX[:12] not in str(raised.value)
    return str(raised.value)


@pytest.mark.parametrize(
    "text",
    [
        f"hub_token: {TOKEN}",
        f'login("{TOKEN}")',
        f"TOKEN=${{HF_TOKEN:-{TOKEN}}}",
        json.dumps({"outputs": [{"text": f"logged in\n{TOKEN}\n"}]}),
        json.dumps({"outputs": [{"text": f"\x1b[32m{TOKEN}\x1b[0m"}]}),
        f"git+https://ghp_{BODY}12@github.com/a/b",
        f"github_pat_{BODY}_{BODY}",
        f"key = 'sk-proj-{BODY}-{BODY}'",
        f"key = 'sk-ant-api03-{BODY}_{BODY}'",
        f"Authorization: Bearer sk-{HEX[:32]}",
        f"glpat-{BODY[:20]}",
        f"xoxb-1234567890-{BODY}",
        f"AIza{BODY}1",
        "AKIA" + "MADEUP2345MADEUP",
        f"aws_secret_access_key = {BODY}/+1234",
        f'os.environ["WANDB_API_KEY"] = "{HEX}"',
        f'wandb.login(key="{HEX}")',
        f"!wandb login {HEX}",
        f'WANDB_KEY = "{HEX}"',
        f"python train.py --wandb_key {HEX}",
        f"parser.add_argument('--wandb-key', type=str, default='{HEX}')",
        f"os.environ['KAGGLE_KEY'] = '{HEX[:32]}'",
        f"--extra-index-url https://ben:{HEX}@pypi.corp.io/simple",
        f"index-url = https://aws:{BODY * 40}@corp.codeartifact.amazonaws.com/pypi/",
        "url = https://ben%40corp.io:Tr0ub4dor%263@git.corp.io:8443/a.git",
        'connect("postgresql://ben:sunflower@10.1.2.3/db")',
        "redis://:k3yb0ard-cat@cache.corp.io",
        "https://ben@corp.io:k3yb0ard-cat@pypi.corp.io/simple",
        f'KEY = """{PEM}"""',
        "key: |\n  " + PEM.replace("\n", "\n  "),
        json.dumps({"key": PEM}),
    ],
)
def test_a_token_refuses_the_job_with_its_file_and_line(tmp_path, text):
    line = 4 if text.startswith("key: |") else 3
    assert f"line {line} of conf/a.yaml" in refusal(tmp_path, {"conf/a.yaml": f"a: 1\n\n{text}\nb: 2\n"})


@pytest.mark.parametrize("encoding", ["utf-8-sig", "cp1251", "utf-16", "utf-16-be", "utf-16-le", "utf-32", "gbk"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
def test_a_token_is_found_in_any_encoding(tmp_path, encoding, line_end):
    text = f"# модель{line_end}" * 20_000 + f"токен: {TOKEN}"
    assert "line 20001 of notes" in refusal(tmp_path, {"notes": text.encode(encoding)})


def test_a_token_is_found_across_every_boundary_of_the_reads(tmp_path, monkeypatch):
    monkeypatch.setattr(tokens, "PIECE_BYTES", 4_096)
    path = tmp_path / "data"
    for count in range(3_500, 4_200):
        path.write_text("\n" * count + TOKEN + "\n" * 5_000)
        assert tokens.find_in_file(path) == (count + 1, "a Hugging Face token")
        path.write_text("\n" * count + f"a{TOKEN} {TOKEN}abcdefghij" + "\n" * 5_000)
        assert tokens.find_in_file(path) is None


def test_placeholders_code_and_data_are_sent(tmp_path):
    randomness = random.Random(0)
    alphabet = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_"
    files = {
        "README.md": f"hf_xxxxxxxx hf_{'x' * 34} hf_{'X' * 34} sk-{'x' * 48} ghp_{'0' * 36} AKIAIOSFODNN7EXAMPLE",
        "usage.md": "sk-proj-put-your-own-key-here-before-you-run-this hf_yourTokenGoesHereAndIsThirtyFourCh",
        "model.py": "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 = api_key = settings.the_api_key_of_the_provider_in_use_2",
        "parse.py": 'if text.startswith("-----BEGIN PRIVATE KEY-----"):\n    pass',
        "key.md": "-----BEGIN PRIVATE KEY-----\n...\n-----END PRIVATE KEY-----",
        "news.csv": f"sk-hynix-reports-a-record-quarter-on-demand-for-memory,task-{HEX},commit {HEX}",
        "peptides.txt": "AKIAGLLKDEFGHIKLMNPQ",
        "images.jsonl": "".join(randomness.choices(alphabet, k=300_000)),
        "weights.bin": randomness.randbytes(300_000),
    }
    assert checked(tmp_path, files).selection.sizes.keys() == {*files, "train.py"}


@pytest.mark.parametrize(
    "url",
    [
        "https://ben:${PASSWORD}@pypi.corp.io", "https://ben:$PASSWORD@pypi.corp.io", "https://ben:{value}@pypi.corp.io",
        "https://ben:<access>@pypi.corp.io", "https://%s:%(value)s@pypi.corp.io", "https://ben:********@pypi.corp.io",
        "https://username:password@pypi.corp.io", "https://ben:my_secret123@pypi.corp.io", "ftp://guest:guest@corp.io",
        "https://oauth2:GITLAB_PAT@git.corp.io", "https://ben:%MY_VALUE%@git.corp.io", "mysql://mlflow:mlflow@db.corp.io",
        "postgres://ben:k3yb0ard@localhost:5432", "postgres://ben:k3yb0ard@127.0.0.1", "postgres://ben:k3yb0ard@db/a",
        "https://ben:k3yb0ard@example.com", "https://ben:k3yb0ard@host.test/", "http://ben:k3yb0ard@0.0.0.0:80",
        "ssh://git@github.com:22/a", "https://corp.io:8443/a@b.io", "docker://ubuntu:jammy-2024@sha256:0a1b",
        "https://oauth2:glpat-$TOKEN@gitlab.com", "https://ben:myAccessKey@hub.corp.io",
        "git+ssh://git@git.corp.io:library.git@v1.2.0",
        "http://corp.io:8080?mail=ben@corp.io", "http://corp.io:8080,ben@corp.io",
    ],
)  # fmt: skip
def test_a_url_with_a_placeholder_or_a_local_host_is_sent(tmp_path, url):
    assert checked(tmp_path, {"requirements.txt": f"--extra-index-url {url}\n"}, url)


def test_a_file_with_a_token_is_sent_only_by_its_own_path(tmp_path):
    files = {"conf/a.yaml": f"token: {TOKEN}"}
    write_files(tmp_path / "project", files)
    (tmp_path / "project/link.yaml").symlink_to("conf/a.yaml")
    for include in (["conf"], ["**/*"]):
        assert "--include conf/a.yaml" in refusal(tmp_path, include=include)
    assert "link.yaml" in checked(tmp_path, include=["./conf/a.yaml"]).selection.sizes
    assert checked(tmp_path, exclude=["conf"]).selection.sizes.keys() == {"train.py"}
    assert "line 1 of train.py" in refusal(tmp_path, {"train.py": f"a = '{TOKEN}'"}, exclude=["conf", "train.py"])


def test_a_token_in_the_command_refuses_the_job(tmp_path):
    for args in (["--token", TOKEN], [f"--token={TOKEN}"], ["--api-key", HEX], ["-c", f"A={TOKEN} python a.py"]):
        assert "--secret" in refusal(tmp_path, {}, *args)
    assert "the value of KEY" in refusal(tmp_path, {}, "--key", HEX, secrets={"KEY": HEX})
    assert "packages" in refusal(tmp_path, packages=[f"a @ git+https://ghp_{BODY}12@github.com/a/b"])
    with pytest.raises(LocalError, match="Hugging Face token") as raised:
        check_script(ScriptJob(f"HF_TOKEN={TOKEN}", ["python", "train.py"]), JobTerms(), tmp_path)
    assert BODY not in str(raised.value)
    assert checked(tmp_path, {}, "--revision", HEX, "--user", "benjamin", secrets={"USER_NAME": "benjamin"})


def test_a_variable_with_a_token_is_a_secret(tmp_path):
    secrets = {
        "HF_TOKEN": "private-1", "MY_API_KEY": "private-2", "db_password": "private-3", "ANY": f"Bearer {TOKEN}",
        "AWS_SECRET_ACCESS_KEY": "private-4", "NEW_SERVICE_TOKEN": HEX, "URL": "postgres://me:private-5@host/db",
    }  # fmt: skip
    plain = {
        "MAX_TOKENS": "512", "TOKENIZERS_PARALLELISM": "false", "EOS_TOKEN": "<|endoftext|>", "INSTANCE_TOKEN": "sks",
        "USE_AUTH_TOKEN": "true", "HF_TOKEN_PATH": "/tmp/a", "SORT_KEY": "loss", "OTHER_API_KEY": "", "REVISION": HEX,
    }  # fmt: skip
    request = checked(tmp_path, env=secrets | plain).request(tmp_path / "identity")
    assert (request.secrets, dict(request.order.variables)) == (secrets, plain)
    stored = encode_order(request.order) + request.recipe
    assert b"private-" not in stored and BODY.encode() not in stored


def test_a_file_of_variables_with_a_secret_stays_here_and_a_rerun_reads_it_again(tmp_path, monkeypatch):
    monkeypatch.delenv("MY_API_KEY", raising=False)
    script = checked(tmp_path, {"vars.txt": "MY_API_KEY=first\nEPOCHS=3"}, env_file=tmp_path / "project/vars.txt")
    assert script.selection.left_out == {"vars.txt": "secrets"}
    write_files(tmp_path, {"project/vars.txt": "MY_API_KEY=second\nEPOCHS=4"})
    for changes, value in ((ScriptChanges(), "second"), (ScriptChanges(env=["MY_API_KEY=third"]), "third")):
        again = check_rerun(script.recipe, changes, JobTerms(), tmp_path / "home")
        assert (again.secrets, again.recipe.variables) == ({"MY_API_KEY": value}, {"EPOCHS": "3"})
        assert again.selection.left_out == {"vars.txt": "secrets"}
    os.unlink(tmp_path / "project/vars.txt")
    with pytest.raises(LocalError, match="needs MY_API_KEY"):
        check_rerun(script.recipe, ScriptChanges(), JobTerms(), tmp_path / "home")


@pytest.mark.parametrize(
    "password", ["Hunter$2024x", "!Winter2024", "monkey123", "Xk29vb#Q7z", "Summer@2024", "P@ssw0rd123", "admin@9xK2m"]
)
def test_a_password_with_signs_or_an_ordinary_word_is_found(tmp_path, password):
    with pytest.raises(LocalError, match="password in a URL"):
        checked(tmp_path, {"config.yaml": f"database: postgres://admin:{password}@db.corp.io/a"})


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16", "utf-16-le", "utf-32"])
@pytest.mark.parametrize("place", [0, 63, 64, 199])
def test_a_token_is_found_among_many_small_files_and_not_across_two(tmp_path, place, encoding):
    files = {f"notes/{number:03}.md": TOKEN[:9] if number % 2 else TOKEN[9:] for number in range(200)}
    assert len(checked(tmp_path, files).selection.sizes) == 201
    message = refusal(tmp_path, files | {f"notes/{place:03}.md": TOKEN.encode(encoding)})
    assert f"line 1 of notes/{place:03}.md" in message and message.count("holds") == 1
