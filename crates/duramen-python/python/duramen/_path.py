"""Finds `duramen.v1`, the code that users generate from the protos into another directory."""

import pkgutil


class SharedPath:
    """The directories of the package. As in a namespace package, they follow changes of `sys.path`."""

    def __init__(self, own: str) -> None:
        self._own = own

    def _directories(self) -> list[str]:
        return pkgutil.extend_path([self._own], "duramen")

    def __getitem__(self, index: int) -> str:
        return self._directories()[index]

    def __len__(self) -> int:
        return len(self._directories())
