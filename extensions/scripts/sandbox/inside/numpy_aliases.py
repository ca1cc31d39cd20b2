"""Restores the plain aliases that NumPy has removed, such as `np.Inf` and `np.float`, for code that would fail.

This file is copied into a job's environment, where a .pth file calls `install` in every process. It waits for the
import of NumPy, and then extends the module's `__getattr__`.

Code that is written for several versions of NumPy must still see the real one. So a name is restored only for
`np.Inf` and `from numpy import Inf`. It stays absent for `hasattr`, `getattr` and `dir`, and directly inside a `try` or
a `suppress` that would catch the error.
"""

from __future__ import annotations

import os
import sys
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import CodeType, ModuleType

_REMOVED_IN_1_24 = {name: name for name in ("bool", "complex", "float", "int", "object", "str")} | {
    "long": "int",
    "unicode": "str",
}
_REMOVED_IN_2 = {  # Each value is an expression.
    **dict.fromkeys(("Inf", "Infinity", "infty", "PINF"), "np.inf"),
    **dict.fromkeys(("NaN", "NAN"), "np.nan"),
    **dict.fromkeys(("complex_", "cfloat"), "np.complex128"),
    **dict.fromkeys(("longcomplex", "clongfloat"), "np.clongdouble"),
    **dict.fromkeys(("string_", "bytes0"), "np.bytes_"),
    **dict.fromkeys(("unicode_", "str0"), "np.str_"),
    "NINF": "-np.inf",
    "NZERO": "-0.0",
    "PZERO": "0.0",
    "bool8": "np.bool_",
    "float_": "np.float64",
    "int0": "np.intp",
    "longfloat": "np.longdouble",
    "object0": "np.object_",
    "singlecomplex": "np.complex64",
    "uint0": "np.uintp",
    "void0": "np.void",
    "alltrue": "np.all",
    "cumproduct": "np.cumprod",
    "in1d": "lambda ar1, ar2, *args, **kwargs: np.isin(ar1, ar2, *args, **kwargs).ravel()",
    "mat": "np.asmatrix",
    "product": "np.prod",
    "round_": "np.round",
    "row_stack": "np.vstack",
    "sometrue": "np.any",
    "trapz": "np.trapezoid",
}
_ERRORS = {"LOAD_ATTR": "AttributeError", "LOAD_METHOD": "AttributeError", "IMPORT_FROM": "ImportError"}


def install() -> None:
    """Have the aliases added when NumPy is imported. Each layer's .pth file calls this, and only the first counts."""
    if _NumpyFinder not in sys.meta_path and PathFinder in sys.meta_path:
        sys.meta_path.insert(sys.meta_path.index(PathFinder), _NumpyFinder)
        if "numpy" in sys.modules:
            _add_aliases(sys.modules["numpy"])


class _NumpyFinder:
    @staticmethod
    def find_spec(name: str, path: object = None, target: ModuleType | None = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name) if name == "numpy" else None
        if spec is not None and type(spec.loader) is SourceFileLoader:
            spec.loader = _NumpyLoader(name, spec.loader.path)
        return spec


class _NumpyLoader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        _add_aliases(module)


def _add_aliases(numpy: ModuleType) -> None:
    from functools import cache  # A process without NumPy should not wait for imports.

    numpy_getattr = vars(numpy).get("__getattr__")
    version = tuple(int(part) for part in vars(numpy).get("__version__", "").split(".")[:2] if part.isdigit())
    if numpy_getattr is None or version < (1, 24):
        return
    aliases = _REMOVED_IN_1_24 | (_REMOVED_IN_2 if version >= (2,) else {})
    would_fail = cache(_would_fail)

    @cache
    def replacement(name: str) -> object:
        _say_once(name, f"NumPy {numpy.__version__} has no np.{name}, so this job gets its equivalent.")
        return eval(aliases[name], {"np": numpy})

    def module_getattr(name: str) -> object:
        caller = sys._getframe().f_back if name in aliases else None
        if caller is not None and would_fail(name, caller.f_code.co_filename, caller.f_code, caller.f_lasti):
            return replacement(name)
        return numpy_getattr(name)

    vars(numpy)["__getattr__"] = module_getattr


def _would_fail(name: str, file: str, code: CodeType, offset: int) -> bool:
    """Return whether the instruction at an offset reads this attribute, and its function would not catch the error."""
    import ast
    import dis
    import linecache

    instruction = next((each for each in dis.get_instructions(code) if each.offset == offset), None)
    if instruction is None or instruction.opname not in _ERRORS or instruction.argval != name:
        return False
    line = (instruction.positions and instruction.positions.lineno) or 0
    catching_names = {_ERRORS[instruction.opname], "Exception", "BaseException"}

    def catches(errors: ast.expr | None) -> bool:
        return errors is None or any(getattr(node, "id", None) in catching_names for node in ast.walk(errors))

    try:
        tree = ast.parse("".join(linecache.getlines(file)))
    except (SyntaxError, ValueError):  # The file is a notebook's cell, or has changed.
        return True
    is_caught = False
    for node in ast.walk(tree):  # Outer statements come first.
        body = getattr(node, "body", None)
        if not (isinstance(body, list) and body and body[0].lineno <= line <= body[-1].end_lineno):
            continue
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            is_caught = False  # It may be called from anywhere.
        elif isinstance(node, ast.Try):
            is_caught |= any(catches(handler.type) for handler in node.handlers)
        elif isinstance(node, ast.With):
            managers = (item.context_expr for item in node.items)
            is_caught |= any("suppress(" in ast.unparse(manager) and catches(manager) for manager in managers)
    return not is_caught


def _say_once(name: str, line: str) -> None:
    """Write a line to the job's log, unless another of its processes has done so for this name."""
    try:
        os.mkdir(os.path.join(sys.prefix, f".restored-np.{name}"))
        os.write(2, f"cyxnode: {line}\n".encode())
    except OSError:
        return  # The line was written before, or cannot be. Neither is a reason to stop the script.
