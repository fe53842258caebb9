"""The interactive shell."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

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

from nervix_ffi import CommandFailed, Error, Execution, InvalidArgumentError, Outcome, Session
from nervix_ffi._native.lexer import identifier, redact, tokenize
from nervix_ffi._native.marshal import require
from nervix_ffi._plan.sync import run_statements
from nervix_ffi._plexus.statements import naming_file, read_script, split_script
from nervix_ffi._results.graph import keywords_for
from nervix_ffi._sync.subscription import Subscription
from nervix_ffi.cli._common import UNKNOWN, exit_status, open_session
from nervix_ffi.cli._graph import render_tree
from nervix_ffi.cli._output import make_table, out, print_status, show_outcome
from nervix_ffi.cli._stop_hint import StopHint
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


class _Highlighter(Lexer):
    def lex_document(self, document: Document) -> Callable[[int], StyleAndTextTuples]:
        text = document.text
        end = 0
        fragments: StyleAndTextTuples = []
        for token in tokenize(text):
            if token.kind in _COLOURS and (token.kind != "word" or token.text.isupper()):
                fragments += ("", text[end : token.start]), (_COLOURS[token.kind], token.text)
                end = token.end
        return list(split_lines([*fragments, ("", text[end:])])).__getitem__


#: Commands that need no semicolon.
_BARE_COMMANDS = ("exit", "quit", "help")

#: The statement prefix used to complete each shortcut's argument.
_COMPLETION_PREFIXES = {"\\c ": "USE ", "\\w ": "SHOW CREATE RELAY "}


class _Completer(Completer):
    """Fetches completions from the server."""

    def __init__(self, session: Session) -> None:
        self._session = session

    def get_completions(
        self, document: Document, complete_event: CompleteEvent
    ) -> Iterable[Completion]:
        text = document.text_before_cursor
        with suppress(Error):
            if text.startswith("\\d "):
                entities = self._session.graph(timeout=2).entities
                names = sorted({name for name, _ in entities if name.startswith(text[3:].lower())})
                yield from (Completion(name, start_position=3 - len(text)) for name in names)
                return
            prefix = _COMPLETION_PREFIXES.get(text[:3])
            text = prefix + text[3:] if prefix else unfinished(text)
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
    """A read-eval-print loop for Plexus statements."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._in_transaction = False
        self._stop_hint = StopHint()
        #: The latest execution whose outcome is unknown.
        self._uncertain: Execution | None = None
        self._shortcuts: dict[str, tuple[Callable[[str], object], str, str]] = {
            "\\l": (self._list_domains, "", "list domains"),
            "\\c": (self._use, "DOMAIN", "switch domain"),
            "\\d": (self._describe, "[NAME]", "list the domain's entities, or describe one"),
            "\\g": (self._draw, "", "draw the graph"),
            "\\w": (self._watch, "RELAY [CONDITION]", "watch a relay"),
            "\\i": (self._run_file, "FILE", "run a file of statements"),
            "\\r": (self._recover, "", "recover the outcome of an interrupted statement"),
            "\\q": (self._quit, "", "quit (or Ctrl-D)"),
        }

    def run(self) -> None:
        """Read and run statements until the user exits."""
        try:
            path = HISTORY.expanduser()
            path.touch(mode=0o600)
            history: History = _History(str(path))
        except (OSError, RuntimeError):  # The home directory is not writable, or unknown.
            history = InMemoryHistory()
        prompt: PromptSession[str] = PromptSession(
            history=history,
            auto_suggest=AutoSuggestFromHistory(),
            completer=_Completer(self._session),
            complete_in_thread=True,
            lexer=_Highlighter(),
            multiline=True,
            prompt_continuation=lambda width, _, __: " " * (width - 2) + "> ",
            key_bindings=_KEYS,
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
                if (execution := getattr(stop, "execution", None)) is not None:
                    self._uncertain = execution
                    print_status(
                        "Interrupted. The statement may still take effect: use \\r to check.",
                        "yellow",
                    )
            except Error as error:
                if isinstance(error, CommandFailed):
                    self._note_transaction(error.outcome)
                if exit_status(error) == UNKNOWN and isinstance(error.execution, Execution):
                    self._uncertain = error.execution
                elif isinstance(error, CommandFailed) and error.execution is self._uncertain:
                    self._uncertain = None
                print_status(str(error), "red")
            except (OSError, ValueError) as error:
                print_status(str(error), "red")
        if self._in_transaction:
            print_status(self._session.execute("REVERT;", check=False).message)

    def _prompt(self) -> str:
        """Return the prompt. Each redraw drains the log, so disconnects show up while idle."""
        self._session.notices()
        return f"{self._session.domain or 'nervix'}{'*' if self._in_transaction else ''}> "

    def _run(self, text: str) -> None:
        name, _, rest = text.partition(" ")
        name = name.rstrip(";")
        if name in ("exit", "quit"):
            raise EOFError
        if name in ("\\?", "help"):
            shortcuts = [
                (f"{name} {argument}", summary)
                for name, (_, argument, summary) in self._shortcuts.items()
            ]
            out.print(make_table(["", ""], shortcuts, header=False))
            out.print("End statements with a semicolon. Press Tab to complete.")
        elif name in self._shortcuts:
            action, usage, _ = self._shortcuts[name]
            argument = rest.strip(" ;")
            if not argument and usage and not usage.startswith("["):
                raise InvalidArgumentError(f"Usage: {name} {usage}")
            action(argument)
        elif text.startswith("\\"):
            print_status(f"Unknown command {name}. Type \\? for help.", "red")
        elif text:
            statements = split_script(text)
            with self._stop_hint.watch((each.text for each in statements), self._show) as show:
                run_statements(self._session, statements, None, None, show)

    def _show(self, outcome: Outcome) -> None:
        show_outcome(outcome)
        self._note_transaction(outcome)
        if outcome.subscription is not None:
            _show_rows(self._session.subscription(outcome))

    def _note_transaction(self, outcome: Outcome) -> None:
        if outcome.transaction is not None:
            self._in_transaction = outcome.transaction.state == TransactionState.OPEN

    def _list_domains(self, _: str) -> None:
        rows = []
        for domain in self._session.domains():
            pace = "unpaced" if domain.period is None else f"paced, {domain.period / 1e9:g} s"
            rows.append((domain.name, domain.status, pace))
        out.print(make_table(["domain", "status", "clock"], rows))

    def _use(self, name: str) -> None:
        names = [domain.name for domain in self._session.domains()]
        if name.lower() in names:
            self._session.use(name)
        else:
            print_status(
                f"There is no domain {name!r}. Domains: {', '.join(names) or 'none'}.", "red"
            )

    def _describe(self, name: str) -> None:
        name = name.lower()
        self._require_domain()
        entities = self._session.graph().entities
        if not name:
            out.print(make_table(["name", "kind"], entities))
        elif name not in dict(entities):
            print_status(f"The domain has no {name}. Use \\d to list its entities.", "red")
        for kind in [kind for entity, kind in entities if entity == name]:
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
        self._require_domain()
        out.print(render_tree(self._session.graph()))

    def _require_domain(self) -> None:
        if self._session.domain is None:
            raise InvalidArgumentError("No domain is selected. List them with \\l, then use \\c.")

    def _watch(self, argument: str) -> None:
        self._require_domain()
        relay, _, condition = argument.partition(" ")
        _show_rows(self._session.subscribe(relay, where=condition or None))

    def _run_file(self, path: str) -> None:
        script = Path(path).expanduser()
        text = read_script(script) + "\n"  # So that it is never taken for a path.
        with (
            naming_file(script),
            self._stop_hint.watch((each.text for each in split_script(text)), self._show) as show,
        ):
            self._session.run_script(text, on_outcome=show)

    def _recover(self, _: str) -> None:
        if self._uncertain is None:
            out.print("No statement is in doubt.")
        else:
            with self._stop_hint.watch([self._uncertain.query], self._show) as show:
                show(self._uncertain.run())
            self._uncertain = None

    def _quit(self, _: str) -> None:
        raise EOFError


_KEYS = KeyBindings()


@_KEYS.add("enter")
def _enter(event: KeyPressEvent) -> None:
    """Accept a completion, run complete statements, or start a new line."""
    buffer = event.current_buffer
    text = buffer.text
    if buffer.complete_state is not None and buffer.complete_state.current_completion is not None:
        buffer.complete_state = None
    elif text.startswith("\\") or text.strip() in _BARE_COMMANDS or not unfinished(text):
        buffer.validate_and_handle()
    else:
        buffer.insert_text("\n")


def _show_rows(subscription: Subscription) -> None:
    """Show a subscription until Ctrl-C, then close it."""
    with subscription, suppress(KeyboardInterrupt):
        follow(subscription, Screen(subscription.schema.names))


def shell() -> None:
    require("nxx_session_status", "the interactive shell")
    with open_session(needs_domain=False) as session:
        greeting = f"{session.server}. Statements end with a semicolon. Type \\? for help."
        out.print(Text(greeting, style="dim"))
        Shell(session).run()
