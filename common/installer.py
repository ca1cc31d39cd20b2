"""The parts of `install.py` that the rest of cyxnode uses. No other module imports that file.

`install.py` must run by itself before anything is installed, so it cannot import these from the package.
"""

from ..install import DEVELOPER_EXTRAS as DEVELOPER_EXTRAS
from ..install import ENVIRONMENT_MARKER as ENVIRONMENT_MARKER
from ..install import FAILURE_LINES as FAILURE_LINES
from ..install import HERE as HERE
from ..install import LLAMA_GPU_LIBRARIES as LLAMA_GPU_LIBRARIES
from ..install import PYTHON_MIN as PYTHON_MIN
from ..install import InstallError as InstallError
from ..install import check_extras as check_extras
from ..install import choose_llama_build as choose_llama_build
from ..install import ensure_pip as ensure_pip
from ..install import find_nvidia_gpus as find_nvidia_gpus
from ..install import installed_llama_build as installed_llama_build
from ..install import installed_torch_build as installed_torch_build
from ..install import installed_versions as installed_versions
from ..install import llama_library_fix as llama_library_fix
from ..install import load_cuda_libraries as load_cuda_libraries
from ..install import package_name as package_name
from ..install import parse_arguments as parse_arguments
from ..install import pinned_versions as pinned_versions
from ..install import pip_install as pip_install
from ..install import pip_source as pip_source
from ..install import release_numbers as release_numbers
from ..install import requirements as requirements
from ..install import satisfies as satisfies
from ..install import shell_line as shell_line
from ..install import system_install_command as system_install_command
from ..install import torch_sources as torch_sources
