"""Holds the list of request fields against kvproto, and against the part of it that the server decodes."""
import re
from pathlib import Path

CRATE = Path(__file__).resolve().parents[2] / "crates" / "extensions" / "tikv" / "tikv-proto"

# The number, or "rpc", and the message that is the type, or "-", by the message or service and the name.
Members = dict[tuple[str, str], tuple[str, str]]


def parse(folder: Path) -> Members:
    members, messages = {}, set()
    for file in folder.glob("*.proto"):
        text = re.sub(r"//[^\n]*|/\*.*?\*/|\[[^]]*]", "", file.read_text(), flags=re.DOTALL)
        scopes = re.findall(r"^package ([\w.]+)", text, re.MULTILINE)
        for statement, end in re.findall(r"\s*([^{};]*)([{};])", text):
            owner = ".".join(filter(None, scopes))
            if method := re.match(r"rpc\s+(\w+)\s*\(\s*(?:stream\s+)?([\w.]+)", statement):
                members[owner, method[1]] = ("rpc", method[2])
            elif field := re.match(r"(?:repeated\s+|optional\s+)?(map<.*>|[\w.]+)\s+(\w+)\s*=\s*(\d+)", statement):
                members[owner, field[2]] = (field[3], field[1])
            if end == "{":
                named = re.match(r"(?:message|service)\s+(\w+)", statement)
                scopes.append(named[1] if named else "")
                messages.add(".".join(filter(None, scopes)))
            elif end == "}":
                scopes.pop()

    def resolve(owner: str, name: str) -> str:
        path = owner.split(".")
        candidates = (".".join([*path[:depth], name]) for depth in range(len(path), -1, -1))
        return next((candidate for candidate in candidates if candidate in messages), "-")

    return {key: (number, resolve(key[0], kind)) for key, (number, kind) in members.items()}


def check(kvproto: Path) -> None:
    """The list may be ahead of `kvproto`, but not behind it."""
    rows = [line.split("\t") for line in (CRATE / "fields.tsv").read_text().splitlines() if not line.startswith("#")]
    listed = {(owner, name): (number, kind) for owner, number, name, kind, *_ in rows}
    reached = {kind for _, _, _, kind, verdict, _ in rows if verdict == "honoured"}
    theirs, ours = parse(kvproto), parse(CRATE / "proto")
    compared = {key: member for key, member in (ours | theirs).items() if key[0] in reached or key in listed}
    wrong = {key: member for key, member in compared.items() if listed.get(key) != member}
    assert not wrong, f"fields.tsv lacks these, or has another number or type: {wrong}"
    dropped = [(owner, name) for owner, number, name, _, verdict, _ in rows
               if verdict == "honoured" and number != "rpc" and ours.get((owner, name), ("",))[0] != number]
    assert not dropped, f"listed as honoured, but not decoded: {dropped}"
    assert ("kvrpcpb.Context", "priority") in compared, f"{kvproto} was not read"
