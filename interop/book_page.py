"""Reads a page of the book as steps: commands to run, and what has to come of them.

Comments, which no reader sees, say what a block is:

  (none)                          an `sh` block is pasted into the page's shell
  <!-- starts the demo -->        an `sh` block gets a terminal of its own, and the page is run in a clone with nothing installed
  <!-- run by the job NAME -->    an `sh` block is left to that job, which reads it with `book.blocks_of_job`
  <!-- prints -->                 a `text` block is all that the `sh` block before it prints, but for spacing; a line `...` stands for any lines
  <!-- prints; varying: A B -->   the same, but A and B stand for any word, and for the same word wherever the page names them again
  <!-- from PATH -->              a `rust`, `go` or `python` block is an excerpt of that file or of its doctest; a line `// ...` stands for any lines
  <!-- a doc test -->             a `rust` block is left to `cargo test`, which compiles the page

`<!-- check: COMMAND -->` stands alone, and holds the prose around it to its word: the command runs in the page's shell, where
`printed REGEX` looks into the output of the block before.
"""
import re
import textwrap
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
BLOCK = re.compile(r"^ *<!-- check: (?P<check>[^\n]+) -->$|^(?: *<!-- (?P<mark>[^\n]+) -->\s*^)? *```(?P<language>[^\n]*)\n(?P<text>.*?)^ *```$",
                   re.DOTALL | re.MULTILINE)
SHELL = ("sh", "bash", "shell")
# Languages of blocks that hold neither commands nor code.
DATA = ("text", "json", "toml", "yaml", "ini")
MENTION = re.compile(r"`((?:quorate|quorate-sim|etcdctl|etcdutl|cargo install|cargo run) [^`]+)`")
WORD = re.compile(r"[^\s;:()]+")


class Wrong(Exception):
    """What is not so on a page."""


@dataclass
class Step:
    line: int
    commands: str
    is_check: bool = False
    starts_demo: bool = False
    job: str | None = None
    shown: str | None = None
    varying: list[str] = field(default_factory=list)


def steps(page):
    """The steps of a page's text. Its excerpts are compared on the way."""
    found = []
    for block in BLOCK.finditer(page):
        line = page.count("\n", 0, block.start()) + 1
        mark, language, text = block["mark"] or "", block["language"], textwrap.dedent(block["text"] or "")
        if block["check"]:
            found.append(Step(line, block["check"], is_check=True))
        elif language in SHELL and (kind := re.fullmatch(r"|(starts the demo)|run by the job (\w+)", mark)):
            found.append(Step(line, text, starts_demo=bool(kind[1]), job=kind[2]))
        elif language == "text" and (kind := re.fullmatch(r"prints(?:; varying: (.+))?", mark)):
            if not found or found[-1].is_check or found[-1].job or found[-1].shown is not None:
                raise Wrong(f"line {line}: no block that is run here precedes this output")
            found[-1].shown, found[-1].varying = text, (kind[1] or "").split()
        elif language.startswith(("rust", "go", "python")) and mark.startswith("from "):
            if not is_excerpt(text, (ROOT / mark.removeprefix("from ")).read_text()):
                raise Wrong(f"line {line}: this is no excerpt {mark}")
        elif language == "rust" and mark == "a doc test":
            continue
        elif mark or language not in DATA or re.search(r"^\$ ", text, re.MULTILINE):
            raise Wrong(f"line {line}: nothing would test this block; the head of interop/book_page.py lists the marks")
    return found


def plain(text):
    """Without empty lines, and with single spaces."""
    return "".join(" ".join(line.split()) + "\n" for line in text.splitlines() if line.strip())


def is_excerpt(excerpt, source):
    code = plain(re.sub(r"^//!", "", source, flags=re.MULTILINE))
    parts = map(re.escape, plain(excerpt).split("// ...\n"))
    return bool(re.search("^" + r"(?:.*\n)*?".join(parts), code, re.MULTILINE))


def is_shown(step, printed, values):
    """Whether `printed` is what the page shows. `values` has what the page's varying words have stood for so far, and learns more."""
    pattern, new = "", []
    for piece in re.split(r"(^\.\.\.\n|\w+(?:\.\w+)*)", plain(step.shown), flags=re.MULTILINE):
        if piece == "...\n":
            pattern += r"(?:.*\n)*?"
        elif piece not in step.varying:
            pattern += re.escape(piece)
        elif piece in values:
            pattern += re.escape(values[piece])
        elif piece in new:
            pattern += f"(?P=word{new.index(piece)})"
        else:
            pattern += rf"(?P<word{len(new)}>\w+(?:\.\w+)*)"
            new.append(piece)
    found = re.fullmatch(pattern, plain(printed))
    if found:
        values.update(zip(new, found.groups()))
    return bool(found)


def mentions_not_run(page, commands):
    """The commands in a page's prose whose words, but for placeholders in capitals, no single line of `commands` has."""
    lines = [set(WORD.findall(line)) for line in commands.replace("\\\n", " ").splitlines()]
    mentions = MENTION.findall(BLOCK.sub("", page))
    return [mention for mention in mentions if not any({word for word in WORD.findall(mention) if not word.isupper()} <= line for line in lines)]
