"""Reads a file in which each paragraph has a reason, and then patterns for the names to which it applies."""

from fnmatch import fnmatchcase


def exception_of(directory, name):
    paragraphs = [it.splitlines() for it in (directory / "exceptions.txt").read_text().split("\n\n")]
    return next((reason for reason, *patterns in paragraphs if any(fnmatchcase(name, it) for it in patterns)), "")
