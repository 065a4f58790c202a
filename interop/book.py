"""Runs the commands of docs/book, and those with which the README begins, as a reader would.

The `sh` blocks of a page are pasted one by one into a bash that ends at the first failure, in an empty directory, beside a fresh
`quorate demo` on the default ports. SRC names the repository. book_page.py has the marks by which a page says what must come of a
block, and book_cargo.py stands in for cargo.
"""
import contextlib
import json
import os
import re
import select
import shutil
import signal
import subprocess
import time
from pathlib import Path

import book_page
import members
from book_page import ROOT, Step, Wrong

README = ROOT / "README.md"
BOOK = ROOT / "docs" / "book"
BLOCK_SECONDS = 180
SYSTEM_PROGRAMS = ("bash", "curl", "openssl", "promtool")
# What a page has to build or install before it can use it.
NOT_INSTALLED = ("quorate-sim", "counter")
DEMO = Step(0, "quorate demo", shown="...\nready endpoints=127.0.0.1:2379,127.0.0.1:2479,127.0.0.1:2579")
PRELUDE = """set -eE -o pipefail
trap 'echo "status $? of: $BASH_COMMAND" >&2' ERR
printed() { grep -Eq -- "$1" "$PRINTED"; }
"""
# Pages that have to fail, each with the words for which.
FALSE_PAGES = {
    "```sh\nfalse | cat\ntrue\n```": "a command failed",
    "```sh\necho a\necho b\n```\n<!-- prints -->\n```text\na\n```": "the page shows",
    "```sh\necho 1\n```\n<!-- prints; varying: 7 -->\n```text\n7\n```\n```sh\necho 2\n```\n<!-- prints; varying: 7 -->\n```text\n7\n```": "the page shows",
    "```sh\necho a\n```\n<!-- check: printed b -->": "a command failed",
    '```sh\ncd "$SRC"\ncargo run -p quorate --example absent\n```': "cargo would find 0",
    "<!-- skipped -->\n```sh\ntrue\n```": "nothing would test",
    "<!-- from crates/quorate/examples/counter.rs -->\n```rust\nstruct Counter(u8);\n```": "no excerpt",
    "<!-- run by the job absent -->\n```sh\ntrue\n```": "does not read this page",
    "Run `quorate absent`.": "no block runs",
}


def blocks_of_job(page_name, job):
    """The blocks of docs/book/`page_name` that follow `<!-- run by the job JOB -->`, in their order."""
    wanted = [step.commands for step in book_page.steps((BOOK / page_name).read_text()) if step.job == job]
    if not wanted:
        raise SystemExit(f"docs/book/{page_name} has no block after <!-- run by the job {job} -->")
    return wanted


@contextlib.contextmanager
def process_group(command, **options):
    """A process; in the end it is killed with all that it has started. They all inherit a pipe, whose end tells that their ports are free."""
    all_ended, inherited = os.pipe()
    with subprocess.Popen(command, start_new_session=True, pass_fds=[inherited], **options) as process:
        os.close(inherited)
        try:
            yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            select.select([all_ended], [], [], members.WAIT_SECONDS)
            os.close(all_ended)


def comes_true(is_so, seconds):
    deadline = time.monotonic() + seconds
    while not is_so():
        if time.monotonic() >= deadline:
            return False
        time.sleep(0.02)
    return True


class Reader:
    """Somebody who follows one page, with a home directory of their own."""

    def __init__(self, home, programs, is_in_clone):
        self.home, self.work, self.values = home, home / "work", {}
        built, installed = home / "built", home / ".cargo" / "bin"
        for folder in (self.work, built, installed):
            folder.mkdir(parents=True)
        for name, program in programs.items():
            (built / name).symlink_to(program)
            if name not in NOT_INSTALLED and not (is_in_clone and name == "quorate"):
                (installed / name).symlink_to(program)
        if "cargo" in programs:
            with (built / "metadata.json").open("w") as metadata:
                subprocess.run(["cargo", "metadata", "--no-deps", "--format-version", "1"], cwd=ROOT, stdout=metadata, check=True)
        if is_in_clone:
            for name in ("Cargo.toml", "crates"):
                (self.work / name).symlink_to(ROOT / name)
            (self.work / "target").mkdir()
            (self.work / "target" / "quick").symlink_to(built)
        self.environment = {**os.environ, "PATH": f"{installed}:{os.environ['PATH']}", "SRC": str(ROOT), "BOOK_BUILT": str(built),
                            "HOME": str(home), "TMPDIR": str(home)}

    @contextlib.contextmanager
    def terminal(self):
        with process_group(["bash"], stdin=subprocess.PIPE, cwd=self.work, env=self.environment, text=True) as shell:
            shell.stdin.write(PRELUDE)
            yield shell

    def paste(self, shell, step):
        """Gives the file that gets the block's output, and the one that appears when the block has ended well."""
        script, output, ended = (self.home / f"{step.line}.{ending}" for ending in ("sh", "out", "ended"))
        script.write_text(step.commands)
        output.touch()
        remember = "" if step.is_check else f"PRINTED={output}"
        print(f"source {script} </dev/null &>>{output}; : >{ended}; {remember}", file=shell.stdin, flush=True)
        return output, ended

    def follow(self, shell, step):
        output, ended = self.paste(shell, step)
        if not comes_true(lambda: ended.exists() or shell.poll() is not None, BLOCK_SECONDS):
            raise complaint(step, output, f"this did not end in {BLOCK_SECONDS} s")
        if not ended.exists():
            raise complaint(step, output, "a command failed")
        goes_on = re.search(r" &( +#.*)?$", step.commands, re.MULTILINE)
        self.expect(step, output, members.WAIT_SECONDS if goes_on else 0)

    def expect(self, step, output, seconds):
        if step.shown is not None and not comes_true(lambda: book_page.is_shown(step, printed(output), self.values), seconds):
            raise complaint(step, output, f"the page shows\n{step.shown}(so far {self.values}) for")

    @contextlib.contextmanager
    def demo(self, step):
        with self.terminal() as shell:
            output, _ = self.paste(shell, step)
            self.expect(step, output, members.WAIT_SECONDS)
            if not comes_true(self.is_connected, members.WAIT_SECONDS):
                raise complaint(step, output, "the members do not reach each other")
            yield

    def is_connected(self):
        """Whether all six ways between three members stand: a script is quicker than a reader."""
        said = subprocess.run([self.home / "built" / "quorate", "ctl", "endpoint", "network", "--cluster", "-w", "json"], capture_output=True)
        return said.returncode == 0 and sum(way["connected"] for way in json.loads(said.stdout)) == 6


def printed(output):
    """Without the reports of a slow step's progress: on a terminal they are a bar, which goes away."""
    return re.sub(r'^\{.*"progress":.*\n', "", output.read_text(errors="replace"), flags=re.MULTILINE)


def complaint(step, output, what):
    return Wrong(f"line {step.line}: {what}:\n{step.commands.rstrip()}\nIt printed:\n{printed(output)[-2000:]}")


def steps_of(path):
    """Of the README's commands, only those before its first section are for pasting."""
    text = path.read_text()
    end = text.split("\n## ")[0].count("\n") if path == README else len(text)
    return [step for step in book_page.steps(text) if step.line <= end]


def follow(steps, programs, demo):
    """Runs the steps that are no other job's. `demo` is started first, unless the page starts its own."""
    steps = [step for step in steps if not step.job]
    if not steps:
        return
    is_in_clone = steps[0].starts_demo
    words = {"quorate", *re.findall(r"[\w-]+", " ".join(step.commands for step in steps))}
    needed = {name: Path(build()).resolve() for name, build in programs.items() if name in words}
    with members.scratch("quorate-book-") as home, contextlib.ExitStack() as running:
        reader = Reader(Path(home), needed, is_in_clone)
        if demo:
            running.enter_context(reader.demo(steps.pop(0) if is_in_clone else demo))
        shell = running.enter_context(reader.terminal())
        for step in steps:
            reader.follow(shell, step)


def check_mentions(text, commands):
    if missing := book_page.mentions_not_run(text, commands):
        raise Wrong(f"no block runs these commands of the prose: {missing}")


def check_jobs(page_name, steps):
    """A block that is left to a job is not simply left out."""
    sources = "".join(path.read_text() for pattern in ("*.py", "kubeadm/*.py", "shipping/*.py", "tikv_clients/*.py") for path in (ROOT / "interop").glob(pattern))
    for step in steps:
        if step.job and f'blocks_of_job("{page_name}", "{step.job}")' not in sources:
            raise Wrong(f"line {step.line}: the job {step.job} does not read this page")


def convicts_false_pages(programs):
    def said_of(text):
        try:
            check_mentions(text, "")
            check_jobs("false.md", book_page.steps(text))
            follow(book_page.steps(text), programs, demo=None)
        except Wrong as wrong:
            return str(wrong)
        return ""

    acquitted = [text for text, words in FALSE_PAGES.items() if words not in said_of(text)]
    for text in acquitted:
        print(f"this page did not fail with {FALSE_PAGES[text]!r}:\n{text}")
    return not acquitted


def run(programs, only):
    """Yields (name, passed) for each page that has commands and whose path matches `only`.

    `programs` has, by name, functions that give the programs' paths; one is called when a page names its program.
    """
    if missing := [name for name in SYSTEM_PROGRAMS if not shutil.which(name)]:
        raise SystemExit(f"the book's commands need {', '.join(missing)} on PATH")
    programs = {**programs, "cargo": lambda: ROOT / "interop" / "book_cargo.py"}
    yield "book/false pages convicted", convicts_false_pages(programs)
    pages = sorted(BOOK.rglob("*.md"))
    blocks = [block for page in pages for block in book_page.BLOCK.finditer(page.read_text())]
    commands = "\n".join(block["check"] or block["text"] for block in blocks if block["check"] or block["language"] in book_page.SHELL)
    for page in [README, *pages]:
        name = str(page.relative_to(ROOT))
        if not re.search(only, name):
            continue
        try:
            steps = steps_of(page)
            check_jobs(page.name, steps)
            follow(steps, programs, DEMO)
            if page != README:
                check_mentions(page.read_text(), commands)
        except Wrong as wrong:
            print(f"{name}: {wrong}")
            yield name, False
        else:
            if any(not step.job for step in steps):
                yield name, True
