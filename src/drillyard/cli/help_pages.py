"""Click command classes whose help includes examples and reference sections."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import click

from drillyard.errors import Misuse
from drillyard.inputs.limits import short_repr

_RAW_ARGUMENTS = "drillyard.raw_arguments"  # key in `click.Context.meta`


class HelpSection(NamedTuple):
    """A titled part of a help page: wrapped `text`, then a two-column table of `rows`, then verbatim `code`."""

    title: str
    text: str = ""
    rows: Mapping[str, str] = {}
    code: str = ""

    def write(self, formatter: click.HelpFormatter) -> None:
        with formatter.section(self.title):
            if self.text:
                formatter.write_text(self.text)
                if self.rows or self.code:
                    formatter.write_paragraph()
            if self.rows:
                formatter.write_dl(list(self.rows.items()))
            for line in self.code.splitlines():
                formatter.write(f"{' ' * formatter.current_indent}{line}".rstrip() + "\n")


class DocumentedCommand(click.Command):
    """A command whose help ends with reference sections and examples.

    `examples` are command lines without the program name. `sections` is called only when help is requested, so it may
    import slow modules.
    """

    def __init__(
        self, *args: Any, examples: Sequence[str], sections: Callable[[], Iterable[HelpSection]] = tuple, **kwargs: Any
    ) -> None:
        super().__init__(*args, **kwargs)
        self.examples = examples
        self.sections = sections

    def format_examples(self, program: str) -> str:
        return "\n".join(f"{program} {example}" for example in self.examples)

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        for section in self.sections():
            section.write(formatter)
        HelpSection("Examples", code=self.format_examples(ctx.find_root().command_path)).write(formatter)


class UnknownCommand(click.UsageError):
    """The first of `words` is not a command of the group."""

    def __init__(self, words: Sequence[str], ctx: click.Context) -> None:
        super().__init__(f"No such command {short_repr(words[0])}.", ctx)
        self.words = tuple(words)


class DocumentedGroup(DocumentedCommand, click.Group):
    """A command group with examples, which lists its commands without truncating their summaries."""

    command_class = DocumentedCommand

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if not (ctx.resilient_parsing or args[0].startswith("-") or self.get_command(ctx, args[0])):
            raise UnknownCommand(args, ctx)
        return super().resolve_command(ctx, args)

    def commands_by_heading(self) -> Mapping[str, Iterable[str]]:
        return {"Commands": sorted(self.commands)}

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, self.list_commands(ctx)))  # align the summaries across headings
        for heading, names in self.commands_by_heading().items():
            rows = {
                name.ljust(width): command.get_short_help_str(limit=len(command.help or ""))
                for name in names
                if (command := self.get_command(ctx, name))
            }
            HelpSection(heading, rows=rows).write(formatter)


class HelpTopic(NamedTuple):
    """The help for one value of a command's first argument, such as `latency` in `fault add latency`."""

    usage: str
    text: str
    parameters: HelpSection


class TopicCommand(DocumentedCommand):
    """A command with a separate help page for each value of its first argument. `describe` returns that page."""

    def __init__(self, *args: Any, describe: Callable[[str], HelpTopic], **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._describe = describe

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        # Click handles --help before it fills in `ctx.params`, so keep the raw arguments for `format_help`.
        ctx.meta[_RAW_ARGUMENTS] = tuple(args)
        return super().parse_args(ctx, args)

    def format_help(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        topic = self._find_topic(ctx)
        if topic is None:
            super().format_help(ctx, formatter)
            return
        formatter.write_usage(ctx.command_path, f"{topic.usage} [OPTIONS]")
        formatter.write_paragraph()
        with formatter.indentation():
            formatter.write_text(topic.text)
        if topic.parameters.rows:
            topic.parameters.write(formatter)
        self.format_options(ctx, formatter)

    def _find_topic(self, ctx: click.Context) -> HelpTopic | None:
        values, _, _ = self.make_parser(ctx).parse_args(list(ctx.meta.get(_RAW_ARGUMENTS, ())))
        argument = next(parameter for parameter in self.params if isinstance(parameter, click.Argument))
        name = values.get(str(argument.name))
        if not isinstance(name, str):
            return None
        try:
            return self._describe(name)
        except Misuse as error:
            raise click.UsageError(str(error), ctx) from None
