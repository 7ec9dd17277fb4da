"""The kernel's notation for sets of CPUs."""

import pytest

from fleet.model.hardware.cpu_list import cpu_list_text, parse_cpu_list


@pytest.mark.parametrize(
    ("typed", "written"), [("", ""), ("8-11\n", "8-11"), (" 10, 2 - 3 ,9,", "2-3,9-10"), ("0,0", "0")]
)
def test_list_is_written_as_the_kernel_does(typed, written):
    assert cpu_list_text(parse_cpu_list(typed)) == written


@pytest.mark.parametrize(("typed", "named"), [("1,8..31", "8..31"), ("9-2", "9-2"), ("0-999999999", "CPU 999999999")])
def test_refusal_names_the_entry(typed, named):
    with pytest.raises(ValueError, match=named):
        parse_cpu_list(typed)
