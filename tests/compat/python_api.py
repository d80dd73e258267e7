"""Lists the public interface of the Python SDK from its source. `python3 python_api.py PACKAGE > python-api-released.txt` stores that of a release."""

import ast
import sys
from pathlib import Path


class Package:
    def __init__(self, directory):
        self.modules = {file.stem: ast.parse(file.read_text()) for file in [*directory.glob("*.py"), *directory.glob("*.pyi")]}

    def find(self, module, name):
        """Returns the module and the statement that define a name, or None if it is not the package's."""
        for node in self.modules[module].body:
            if isinstance(node, ast.ImportFrom) and node.level and node.module and name in [alias.name for alias in node.names]:
                return self.find(node.module, name)
            if name_of(node) == name:
                return module, node
        return None

    def lines(self):
        for module in sorted(name for name in self.modules if name == "__init__" or not name.startswith("_")):
            prefix = "" if module == "__init__" else f"{module}."
            if exported := self.find(module, "__all__"):
                for name in ast.literal_eval(exported[1].value):
                    yield from self.describe(prefix + name, *self.find(module, name))

    def describe(self, path, module, node):
        yield path
        if isinstance(node, ast.ClassDef):
            yield from self.members(path, module, node)
        elif isinstance(node, ast.Assign) and isinstance(node.value, ast.Call):
            yield from parameters(path, self.wrapped(node.value.args[0]))
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield from parameters(path, node)

    def members(self, path, module, node):
        for base in node.bases:
            name = ast.unparse(base).partition("[")[0]
            if name.endswith("Error"):
                yield f"{path} is a {name}"
            if found := self.find(module, name):
                yield from self.members(path, *found)
        for member in node.body:
            if (name := name_of(member)) and (not name.startswith("_") or name.endswith("__") and name != "__init__"):
                yield from self.describe(f"{path}.{name}", module, member)

    def wrapped(self, reference):
        """Returns the stub of a function such as `_native.Client.copy`."""
        node = self.modules["_native"]
        for name in ast.unparse(reference).split(".")[1:]:
            node = next(member for member in node.body if name_of(member) == name)
        return node


def name_of(node):
    target = node.targets[0] if isinstance(node, ast.Assign) else getattr(node, "target", None)
    return getattr(target, "id", None) or getattr(node, "name", None)


def parameters(path, function):
    """The line with the required parameters changes if one is added."""
    if path.endswith("exit__") or any(ast.unparse(it) == "property" for it in function.decorator_list):
        return
    arguments = function.args
    positional = [it.arg for it in arguments.args if it.arg not in ["self", "cls"]]
    required = len(positional) - len(arguments.defaults)
    keywords = list(zip([it.arg for it in arguments.kwonlyargs], arguments.kw_defaults, strict=True))
    yield f"{path}({', '.join(positional[:required] + [name for name, default in keywords if not default])})"
    for index, default in enumerate(arguments.defaults, required):
        yield f"{path}({index}: {positional[index]}={ast.unparse(default)})"
    for name, default in keywords:
        if default:
            yield f"{path}({name}={ast.unparse(default)})"


def interface(directory):
    return sorted(set(Package(Path(directory)).lines()))


if __name__ == "__main__":
    print(*interface(sys.argv[1]), sep="\n")
