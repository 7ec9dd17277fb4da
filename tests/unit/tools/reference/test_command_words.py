from fleet.cli.completion.command_words import TABLE
from tools.reference.command_words import COMMAND, table


def test_table_is_up_to_date():
    assert TABLE.read_text() == table(), f"regenerate: {COMMAND}"
