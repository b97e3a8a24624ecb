"""The syntax of client.toml."""

from __future__ import annotations

import re
from typing import Any, Iterator, NoReturn


class _Toml:
    """A reader for the part of TOML that client.toml needs. tomllib needs Python 3.11, and tells no lines.

    Numbers and booleans become None, because only lockersh has a use for them.
    """

    _MAX_DEPTH = 8  # each entry stores its full key
    _GAP = r"(?:[ \t\n]|#.*)*"  # with line ends and comments
    _STRING = r'"""\n?((?:[^\\]|\\[\s\S])*?)"""|"((?:[^"\\\n]|\\.)*)"' r"|'''\n?([\s\S]*?)'''|'([^'\n]*)'"

    def __init__(self, path: str, data: bytes) -> None:
        self._text = re.sub("\r\n?", "\n", data.decode("utf-8", "surrogateescape").lstrip("\ufeff"))
        self._path, self._at = path, 0

    def entries(self) -> Iterator[tuple[list[str], Any, str]]:
        """Yields the full key, the value and the place of each entry and each header of a table."""
        if bad := re.search("[\x00\udc80-\udcff]", self._text):
            self._at = bad.start()
            self._fail("the file is not UTF-8: save it as UTF-8")
        table: list[str] = []
        seen = set()
        while self._take(self._GAP) and self._at < len(self._text):
            where = self._where()
            if self._take(r"\["):
                keys = table = self._key(r"\]")
                value = None
            else:
                keys, value = table + self._key("="), self._value(0)
            if tuple(keys) in seen:
                self._fail(f"the key {'.'.join(keys)!a} is given twice")
            seen.add(tuple(keys))
            if not self._take(r"(?:#.*)?(?:\n|\Z)"):
                self._fail("expected the end of the line")
            yield keys, value, where

    def _take(self, pattern: str) -> re.Match[str] | None:
        match = re.compile(rf"[ \t]*(?:{pattern})").match(self._text, self._at)
        if match:
            self._at = match.end()
        return match

    def _key(self, end: str) -> list[str]:
        keys: list[str] = []
        while not keys or self._take(r"\."):
            bare = self._take("([A-Za-z0-9_-]+)")
            keys.append(bare[1] if bare else self._string('a line looks like: key = "text"'))
            if len(keys) > self._MAX_DEPTH:
                self._fail(f"keys are nested more than {self._MAX_DEPTH} deep")
        if not self._take(end):
            self._fail(f'expected {end[-1]}; a line looks like: key = "text"')
        return keys

    def _value(self, depth: int) -> Any:
        if depth < 2 and (start := self._take(r"([\[{])")):
            items, end = [], r"\]" if start[1] == "[" else r"\}"
            while self._take(self._GAP) and not self._take(end):
                if start[1] == "{":
                    self._key("=")
                items.append(self._value(depth + 1))
                if not (self._take(self._GAP) and self._take(f",|(?={end})")):
                    self._fail(f"expected a comma or {end[-1]}")
            return items if start[1] == "[" else None
        if self._take(r"true|false|[+-]?(?:inf|nan|[0-9][\w.+-]*)"):
            return None
        return self._string('a text needs quotes at both ends, as in "lock1"')

    def _string(self, advice: str) -> str:
        match = self._take(self._STRING)
        if not match or not match.lastindex:
            self._fail(advice)
        text = match[match.lastindex]
        escape = r"\\(\s*\n\s*|x[0-9a-fA-F]{2}|u[0-9a-fA-F]{4}|U00(?:0[0-9a-fA-F]|10)[0-9a-fA-F]{4}|.)"
        return text if match.lastindex > 2 else re.sub(escape, self._unescape, text)

    def _unescape(self, match: re.Match[str]) -> str:
        code = match[1]
        if "\n" in code:
            return ""
        if len(code) > 1:
            return chr(int(code[1:], 16))
        return dict(zip('btnfre"\\', '\b\t\n\f\r\x1b"\\')).get(code) or self._fail("write a backslash as \\\\")

    def _where(self) -> str:
        line = self._text.count("\n", 0, self._at) + 1
        return f"{self._path}, line {line}"

    def _fail(self, cause: str) -> NoReturn:
        rest = self._text[self._at :].lstrip(" \t")
        if re.match("[\u2018-\u201e]", rest):
            cause = 'the line has typographic quotes: write " instead'
        elif re.match("[\xa0\u2000-\u200f\u202f\u3000\ufeff]", rest):
            cause = "the line has an invisible character, such as a no-break space: type it again"
        raise ValueError(f"{self._where()}: {cause}")
