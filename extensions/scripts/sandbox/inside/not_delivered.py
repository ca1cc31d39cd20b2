"""The fixed list of what a result leaves out.

Paths begin with `files` for the script's folder, `home` for ~, and `tmp` for /tmp. Each entry is the place of one known
tool, and never a folder such as ~/.cache or ~/.config, in which a script may keep its own work.
"""

import re

NODE_FOLDERS = ("home/.venv", "home/.environments")  # The node has made these.
LOGIN = re.compile(
    r"home/(\.(ssh|gnupg|aws|azure|kube|docker|kaggle|netrc|git-credentials|pypirc|npmrc|pgpass|s3cfg|boto)"
    r"|\.(vault-token|comet\.config|modal\.toml|databrickscfg|mlflow/credentials)|clearml\.conf"
    r"|\.config/(gcloud|gh|hub|rclone|kaggle|git/credentials|pypoetry/auth\.toml)"
    r"|\.local/share/(python_keyring|uv/credentials)|\.(cache/)?huggingface/(token|stored_tokens))"
)
CACHE = re.compile(
    r"home/(\.cache/(pip|uv|pypoetry|huggingface/(hub|xet|datasets|modules)|torch/(hub|kernels)|torch_extensions"
    r"|vllm|flashinfer|matplotlib|fontconfig)"
    r"|\.(triton|nv|npm|ipython|cargo/registry|rustup|conda/pkgs)"
    r"|\.local/(share/(uv|jupyter)|lib/python3\.\d+/site-packages))"
    r"|tmp/(pip-(install|unpack|build|ephem-wheel-cache|req|metadata|modern-metadata|target|uninstall|wheel)-.*"
    r"|uv-(\w+-)?[0-9a-f]{16}\.lock|pymp-.*|(torchinductor|torchelastic|hsperfdata)_.*|ray/session_.*)"
)
ENVIRONMENT_MARKERS = frozenset({"pyvenv.cfg", "conda-meta"})
ENVIRONMENT_PART = re.compile(  # of a folder with such a marker. Its other entries are the script's own.
    r"s?bin|lib(64|exec)?|include|share|etc|man|ssl|shell|pkgs|envs|condabin|compiler_compat|x86_64-conda.*"
    r"|pyvenv\.cfg|conda-meta|CACHEDIR\.TAG|\.gitignore|\.lock"
)
