"""Lists the string literals of Python code, each with the name that the code gives it."""

import ast
from collections.abc import Iterator, Sequence
from itertools import pairwise

from sunder.harness.common.secret_texts import MARKED, Named, read_command, read_value

UNKNOWN = "{}"
"""Stands for the part of a text that is known only when the code runs."""

LOGINS = ("auth", "login", "authenticate", "credentials", "authprovider")
"""How the names of functions and pairs end whose last item is a password."""


def read_python(code: str) -> Iterator[Named]:
    """Raises SyntaxError or ValueError if this is no Python."""
    nodes = [*ast.walk(ast.parse(code))]
    pairs = [pair for node in nodes for pair in _list_pairs(node)]
    literals = _Literals()
    for name, value in pairs:
        if text := literals.evaluate(value):
            literals.constants.setdefault(name, text)
    keys = {literals.evaluate(key) for node in nodes for key in _list_keys(node)}
    for name, value in pairs:
        for text in literals.list_alternatives(value):
            if text not in keys:  # it names a header or a field
                yield from read_value(name, text)
        if isinstance(value, ast.Tuple | ast.List):
            yield from literals.read_login(name, value.elts)
    docstrings = {
        node.value for node in nodes if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
    }
    for node in nodes:
        yield from () if node in docstrings else _read_expression(node, literals)


def _read_expression(node: ast.AST, literals: _Literals) -> Iterator[Named]:
    """Yields the values whose names are other literals, or are part of the same literal."""
    match node:
        case ast.Call(func=function, args=items):
            yield from literals.read_items(items)
            yield from literals.read_login(_name(function), items)
        case ast.List(elts=items) | ast.Tuple(elts=items):
            yield from literals.read_items(items)
        case ast.Dict(keys=names, values=values):
            for key, value in zip(names, values, strict=True):
                yield from read_value(literals.evaluate(key), literals.evaluate(value))
        case ast.Constant() | ast.JoinedStr() | ast.BinOp():
            yield from read_value("", literals.evaluate(node))
        case _:
            pass


def _list_pairs(node: ast.AST) -> list[tuple[str, ast.expr]]:
    """Returns the expressions to which a node gives a name."""
    match node:
        case ast.Assign(targets=[ast.Tuple(elts=targets)], value=ast.Tuple(elts=values)):
            return [*zip(map(_name, targets), values, strict=False)]
        case ast.Assign(targets=targets, value=value):
            return [(_name(each), value) for each in targets]
        case (
            ast.AnnAssign(target=target, value=ast.expr() as value)
            | ast.NamedExpr(target=target, value=value)
        ):
            return [(_name(target), value)]
        case ast.keyword(arg=str(name), value=value):
            return [(name, value)]
        case ast.Dict(keys=keys, values=values):
            return [(_name(key), value) for key, value in zip(keys, values, strict=True)]
        case ast.arguments():
            positional = zip(reversed(node.posonlyargs + node.args), reversed(node.defaults), strict=False)
            named = zip(node.kwonlyargs, node.kw_defaults, strict=True)
            return [(each.arg, default) for each, default in (*positional, *named) if default]
        case ast.FunctionDef(name=name, body=[*_, ast.Return(value=ast.expr() as value)]):
            return [(name, value)]
        case ast.Call(func=function, args=[value]) if _name(function).startswith(("set", "with")):
            return [(_name(function), value)]
        case _:
            return []


def _list_keys(node: ast.AST) -> list[ast.expr]:
    """Returns the constants that a node uses as keys."""
    match node:
        case ast.Dict(keys=keys):
            return [each for each in keys if isinstance(each, ast.Name | ast.Attribute)]
        case ast.Subscript(slice=ast.Name() | ast.Attribute() as key):
            return [key]
        case _:
            return []


def _name(node: ast.expr | None) -> str:
    match node:
        case ast.Name(id=name) | ast.Attribute(attr=name) | ast.Constant(value=str(name)):
            return name
        case ast.Subscript(slice=key):
            return _name(key)
        case _:
            return ""


class _Literals:
    def __init__(self) -> None:
        self.constants: dict[str, str] = {}

    def evaluate(self, node: ast.expr | None) -> str:
        """Returns the text of an expression, or "" if it is unknown or no text."""
        match node:
            case ast.Constant(value=str(text)):
                return text
            case ast.Constant(value=bytes(content)):
                return content.decode(errors="replace")
            case ast.Name() | ast.Attribute():
                return self.constants.get(_name(node), "") if _name(node).isupper() else ""
            case ast.FormattedValue(value=value):
                return self.evaluate(value) or UNKNOWN
            case ast.JoinedStr(values=parts):
                return "".join(map(self.evaluate, parts))
            case ast.BinOp(left=left, op=ast.Add(), right=right):
                texts = self.evaluate(left), self.evaluate(right)
                return "".join(each or UNKNOWN for each in texts) if any(texts) else ""
            case ast.Call(func=ast.Attribute(value=value, attr="encode" | "decode" | "strip")):
                return self.evaluate(value)
            case _:
                return ""

    def list_alternatives(self, node: ast.expr) -> list[str]:
        """Returns the texts that an expression may have, such as the default of `os.environ.get`."""
        match node:
            case ast.BoolOp(values=choices):
                pass
            case ast.IfExp(body=first, orelse=second):
                choices = [first, second]
            case ast.Call(func=function, args=items, keywords=keywords) if not self.evaluate(node):
                has_default = _name(function) in ("get", "getenv", "setdefault", "pop", "option")
                choices = [each.value for each in keywords if each.arg == "default"]
                choices += items[1:2] if has_default else items[:1] if "Secret" in _name(function) else []
            case _:
                return [*filter(None, [self.evaluate(node)])]
        return [text for each in choices for text in self.list_alternatives(each)]

    def read_items(self, items: Sequence[ast.expr]) -> Iterator[Named]:
        """Reads arguments or a list: as the words of a command, and as a name with its value."""
        words = [self.evaluate(each) or UNKNOWN for each in items]
        yield from read_command(words)
        for name, value in pairwise(words) if len(words) == 2 else ():
            if name.isupper() or "-" in name or name.endswith(("password", "Authorization")):
                yield from read_value(name, value)

    def read_login(self, name: str, items: Sequence[ast.expr]) -> Iterator[Named]:
        if items and name.lower().endswith(LOGINS):
            yield MARKED, self.evaluate(items[-1])
