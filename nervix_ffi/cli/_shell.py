"""The shell: what ``nervix`` without a command is."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any

from prompt_toolkit import PromptSession
from prompt_toolkit.auto_suggest import AutoSuggestFromHistory
from prompt_toolkit.completion import CompleteEvent, Completer, Completion
from prompt_toolkit.document import Document
from prompt_toolkit.formatted_text import StyleAndTextTuples
from prompt_toolkit.formatted_text.utils import split_lines
from prompt_toolkit.history import FileHistory, History, InMemoryHistory
from prompt_toolkit.key_binding import KeyBindings, KeyPressEvent
from prompt_toolkit.lexers import Lexer
from prompt_toolkit.patch_stdout import patch_stdout
from rich.text import Text

from nervix_ffi import CommandFailed, Error, Execution, Outcome, Session
from nervix_ffi._native.deadline import Deadline
from nervix_ffi._plexus.lexer import identifier, redact, tokenize
from nervix_ffi._results.snapshot import keywords_for
from nervix_ffi.cli._app import UNKNOWN, opened, status_of
from nervix_ffi.cli._graph import render_tree
from nervix_ffi.cli._output import out, say, show_outcome, table_of
from nervix_ffi.cli._watch import Screen, follow
from nervix_ffi.enums import TransactionState

HISTORY = Path("~/.nervix_history")

_COLOURS = {
    "comment": "ansibrightblack",
    "string": "ansigreen",
    "unterminated": "ansired",
    "number": "ansicyan",
    "word": "ansiblue bold",
}


def unfinished(text: str) -> str:
    """Return the trailing statement that lacks its semicolon, or "" if there is none."""
    start = len(text)
    for token in reversed(tokenize(text, comments=False)):
        if token.text == ";":
            break
        start = token.start
    return text[start:]


class _Colours(Lexer):
    def lex_document(self, document: Document) -> Callable[[int], StyleAndTextTuples]:
        text, end = document.text, 0
        fragments: StyleAndTextTuples = []
        for token in tokenize(text):
            if token.kind in _COLOURS and (token.kind != "word" or token.text.isupper()):
                fragments += ("", text[end : token.start]), (_COLOURS[token.kind], token.text)
                end = token.end
        return list(split_lines([*fragments, ("", text[end:])])).__getitem__


#: What people type without a semicolon.
_WORDS = ("exit", "quit", "help")

#: What the server is asked to complete for a shortcut.
_AS = {"\\c ": "USE ", "\\w ": "SHOW CREATE RELAY "}


class _Completer(Completer):
    """Asks the server what can come next."""

    def __init__(self, session: Session) -> None:
        self._session = session

    def get_completions(
        self, document: Document, complete_event: CompleteEvent
    ) -> Iterable[Completion]:
        text = document.text_before_cursor
        with suppress(Error):
            if text.startswith("\\d "):
                entities = self._session._snapshot(None, Deadline(2, None)).entities
                names = sorted({name for name, _ in entities if name.startswith(text[3:].lower())})
                yield from (Completion(name, start_position=3 - len(text)) for name in names)
                return
            text = _AS[text[:3]] + text[3:] if text[:3] in _AS else unfinished(text)
            if text.startswith("\\") or not (text or complete_event.completion_requested):
                return
            for item in self._session.suggest(text, page_size=100, timeout=2).items:
                yield Completion(
                    item.replacement, start_position=item.start - len(text), display=item.value
                )


class _History(FileHistory):
    def store_string(self, string: str) -> None:
        # A redacted entry could be recalled and run, which would set a password of asterisks.
        if redact(string) == string:
            super().store_string(string)


class Shell:
    """Reads statements, runs them and shows what the server says."""

    def __init__(self, session: Session) -> None:
        self._session = session
        #: Whether a transaction is open.
        self._begun = False
        #: The statement that may have happened.
        self._doubt: Execution | None = None
        self._shortcuts: dict[str, tuple[Callable[[str], object], str, str]] = {
            "\\l": (self._list_domains, "", "the domains"),
            "\\c": (self._use, "DOMAIN", "work in another domain"),
            "\\d": (self._describe, "[NAME]", "what the domain has, or what NAME is"),
            "\\g": (self._draw, "", "the graph"),
            "\\w": (self._watch, "RELAY [CONDITION]", "the rows of a relay as they come"),
            "\\i": (self._run_file, "FILE", "run a file of statements"),
            "\\r": (self._ask_again, "", "find out what an interrupted statement did"),
            "\\q": (self._quit, "", "leave, as Ctrl-D does"),
        }

    def run(self) -> None:
        """Reads and runs until the end."""
        path = HISTORY.expanduser()
        try:
            path.touch(mode=0o600)
            history: History = _History(str(path))
        except OSError:  # The home cannot be written to.
            history = InMemoryHistory()
        prompt: PromptSession[str] = PromptSession(
            history=history,
            auto_suggest=AutoSuggestFromHistory(),
            completer=_Completer(self._session),
            complete_in_thread=True,
            lexer=_Colours(),
            multiline=True,
            prompt_continuation=lambda width, _, __: " " * (width - 2) + "> ",
            key_bindings=_keys(),
            refresh_interval=1,
        )
        while True:
            try:
                with patch_stdout(raw=True):
                    text = prompt.prompt(self._prompt).strip()
                self._run(text)
            except EOFError:
                break
            except KeyboardInterrupt as stop:
                self._doubt = getattr(stop, "execution", None)
                if self._doubt is not None:
                    say(
                        "Interrupted. The statement may happen all the same: \\r finds out.",
                        "yellow",
                    )
            except Error as failure:
                if isinstance(failure, CommandFailed):
                    self._note_transaction(failure.outcome)
                self._doubt = failure.execution if status_of(failure) == UNKNOWN else None
                say(str(failure), "red")
            except (OSError, ValueError) as failure:
                say(str(failure), "red")
        if self._begun:
            say(self._session.execute("REVERT;", check=False).message)

    def _prompt(self) -> str:
        """The prompt. It is drawn each second, and the log is read each time: so a lost connection shows while nobody types."""
        self._session.notices()
        return f"{self._session.domain or 'nervix'}{'*' if self._begun else ''}> "

    def _run(self, text: str) -> None:
        name, _, rest = text.partition(" ")
        name = name.rstrip(";")
        if name in ("exit", "quit"):
            raise EOFError
        if name in ("\\?", "help"):
            shortcuts = [
                (f"{name} {argument}", said)
                for name, (_, argument, said) in self._shortcuts.items()
            ]
            out.print(table_of(["", ""], shortcuts, header=False))
            out.print(
                "Everything else is a statement, and ends with a semicolon. Tab shows what can come next."
            )
        elif name in self._shortcuts:
            self._shortcuts[name][0](rest.strip(" ;"))
        elif text.startswith("\\"):
            say(f"There is no {name}. \\? shows what there is.", "red")
        elif text:
            self._session.run_script(text + "\n", on_outcome=self._show)

    def _show(self, outcome: Outcome) -> None:
        show_outcome(outcome)
        self._note_transaction(outcome)
        if outcome.subscription is not None:
            with self._session.subscription(outcome) as rows, suppress(KeyboardInterrupt):
                follow(rows, Screen(rows.schema.names))

    def _note_transaction(self, outcome: Outcome) -> None:
        if outcome.transaction is not None:
            self._begun = outcome.transaction.state == TransactionState.OPEN

    def _list_domains(self, _: str) -> None:
        paces = (
            (one, "unpaced" if one.period is None else f"paced, {one.period / 1e9:g} s")
            for one in self._session.domains()
        )
        out.print(
            table_of(
                ["domain", "status", "clock"], [(one.name, one.status, pace) for one, pace in paces]
            )
        )

    def _use(self, name: str) -> None:
        names = [domain.name for domain in self._session.domains()]
        if name.lower() in names:
            self._session.use(name)
        else:
            say(f"There is no domain {name!r}. Domains: {', '.join(names) or 'none'}.", "red")

    def _describe(self, name: str) -> None:
        name, found = name.lower(), self._session._snapshot(None, Deadline(None, None)).entities
        if not name:
            out.print(table_of(["name", "kind"], found))
        elif name not in dict(found):
            say(f"The domain has no {name}. \\d lists what it has.", "red")
        for kind in [kind for one, kind in found if one == name]:
            # Many kinds support only one of the two statements.
            outcomes = [
                self._session.execute(f"{verb} {keyword} {identifier(name, kind)};", check=False)
                for verb in ("DESCRIBE", "SHOW CREATE")
                for keyword in keywords_for(kind)
            ]
            completed = [outcome for outcome in outcomes if outcome.completed]
            if not completed:
                raise CommandFailed(outcomes[-1])
            for outcome in completed:
                show_outcome(outcome)

    def _draw(self, _: str) -> None:
        out.print(render_tree(self._session._snapshot(None, Deadline(None, None))))

    def _watch(self, what: str) -> None:
        relay, _, condition = what.partition(" ")
        with (
            self._session.subscribe(relay, where=condition or None) as rows,
            suppress(KeyboardInterrupt),
        ):
            follow(rows, Screen(rows.schema.names))

    def _run_file(self, path: str) -> None:
        self._session.run_script(Path(path).expanduser(), on_outcome=self._show)

    def _ask_again(self, _: str) -> None:
        if self._doubt is None:
            out.print("No statement is in doubt.")
        else:
            self._show(self._doubt.run())
            self._doubt = None

    def _quit(self, _: str) -> None:
        raise EOFError


def _keys() -> KeyBindings:
    keys = KeyBindings()

    @keys.add("enter")
    def _(event: KeyPressEvent) -> None:
        """Takes the chosen completion, runs complete statements, or begins a new line."""
        buffer = event.current_buffer
        if (
            buffer.complete_state is not None
            and buffer.complete_state.current_completion is not None
        ):
            buffer.complete_state = None
        elif (
            buffer.text.startswith("\\")
            or buffer.text.strip() in _WORDS
            or not unfinished(buffer.text)
        ):
            buffer.validate_and_handle()
        else:
            buffer.insert_text("\n")

    return keys


def shell(given: dict[str, Any]) -> None:
    """Opens a session and the shell."""
    with opened(given, needs_domain=False) as session:
        out.print(
            Text(f"{session.server}. Statements end with a semicolon. \\? helps.", style="dim")
        )
        Shell(session).run()
