"""Keywords for `TarFile.extractall`. Python 3.11.2, which Debian 12 has, knows no filter, and later ones want one."""

import tarfile

DATA_ONLY = {"filter": "data"} if hasattr(tarfile, "data_filter") else {}
