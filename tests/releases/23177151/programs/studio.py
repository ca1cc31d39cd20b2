"""studio.py ORDER EXPORT: uses a stored order, adapter and export through the running studio."""

import json
import subprocess
import sys
import tarfile
import time
from hashlib import sha256
from io import BytesIO
from pathlib import Path
from urllib.request import ProxyHandler, Request, build_opener

import hub

HEADERS = {"x-api-key": Path("laptop/requester/studio.key").read_text().strip(), "content-type": "application/json"}


def ask(path, body=None):
    request = Request("http://127.0.0.1:28322" + path, body and json.dumps(body).encode(), HEADERS)
    with build_opener(ProxyHandler({})).open(request) as response:
        return response.read()


order, export = sys.argv[1:]
with tarfile.open(fileobj=BytesIO(ask(f"/v1/studio/exports/{export}/content"))) as archive:
    print(
        json.dumps({one.name: sha256(archive.extractfile(one).read()).hexdigest() for one in archive if one.isfile()})
    )
with hub.serving():
    job = json.loads(ask("/v1/jobs", {"type": "training", "file": order, "budget": 5}))
    while job.get("job_state") != "ended":
        time.sleep(1)
        job = json.loads(ask(f"/v1/jobs/{job['job_id']}"))
    print(json.dumps([job["outcome"], job["verification"]["verdict"]]))
    chat = [
        Path(sys.executable).with_name("cyxnode"),
        "chat",
        "--model",
        "./laptop/gates",
        "--num-predict",
        "1",
        "--home",
        "laptop",
    ]
    print(json.dumps({"chat": subprocess.run(chat, input=b"gate 0\n", stdout=subprocess.DEVNULL).returncode}))
