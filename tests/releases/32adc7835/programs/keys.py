"""keys.py RUN: what the added key `ada` still owns, and whether the removed key `gone` is still refused."""

import json
import sys
from hashlib import sha256
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener


def ask(path, body=None, key="ada"):
    headers = {"x-api-key": Path(f"{key}.key").read_text().strip(), "content-type": "application/json"}
    request = Request(f"http://127.0.0.1:28322{path}", body and json.dumps(body).encode(), headers)
    with build_opener(ProxyHandler({})).open(request) as response:
        return response.read()


files = json.loads(ask("/v1/files"))["data"]
said = {
    "files": [[one["id"], one["filename"], sha256(ask(f"/v1/files/{one['id']}/content")).hexdigest()] for one in files]
}
said["jobs"] = [one["job_id"] for one in json.loads(ask("/v1/jobs"))["data"]]
said |= {"run": json.loads(ask(f"/v1/runs/{sys.argv[1]}")), "curves": json.loads(ask(f"/v1/runs/{sys.argv[1]}/curves"))}
said["draft"] = json.loads(ask("/v1/studio/drafts/editor"))
row = {"Tag": "03/04/2026", "Betrag": "1.200 €", "Rabatt": "5%", "Laden": "Köln"}
predicted = json.loads(ask(f"/v1/studio/graphs/trained/{sys.argv[1]}/predictions", {"row": row}))
said["prediction"] = round(float(predicted["predictions"][0]["value"]))
try:
    ask("/v1/files", key="gone")
except HTTPError as error:
    said["removed key"] = error.code
print(json.dumps(said))
