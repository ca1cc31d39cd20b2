"""Uses cyxnode from Python, on the files of the current folder.

Usage: (chats MODEL | export | train | predict) --home HOME
"""

import runpy
import sys

import cyxnode

action = sys.argv[1]
home = sys.argv[-1]
if action == "export":
    cyxnode.export("adapter", "out/merged")
elif action == "chats":
    estimate = cyxnode.estimate(sys.argv[2], "chats.jsonl", client=cyxnode.Client(home=home))
    if estimate.reason:
        sys.exit(estimate.reason)
else:
    job = runpy.run_path("mlp.py")
    with cyxnode.Client(home=home) as client:
        settings = {"batch_size": job["batch_size"], "client": client}
        if action == "train":
            cyxnode.train(job["model"], job["data"], epochs=3, output="out/trained", **settings)
        else:
            import numpy as np
            from safetensors.torch import load_file

            job["model"].load_state_dict(load_file("weights.safetensors"))
            np.save("out/predictions.npy", cyxnode.predict(job["model"], job["data"], budget=0, **settings).outputs)
