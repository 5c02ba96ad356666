"""Typed addresses are read strictly, and printed so that they can be typed again."""

import socket

import pytest

from qunfs import cluster
from qunfs.cli.options import listen_on
from qunfs.cluster import config_updates
from qunfs.cluster.model import LISTEN, listen_override
from qunfs.net.host_port import AddressError, format_address, parse_address
from qunfs.protocol.model.errors import LocalError
from tests.support.commands import here

pytestmark = pytest.mark.quick

BAD_HOSTS = [
    "[::1",
    "::1]",
    "[fd00:::1]",
    "[10.0.0.010]",
    "[name]",
    "[fe80::1%a b]",
    "127.0.0.010",
    "10.0.1",
    "10.0.0.256",
    "10.0.0.1.",
    "0X7F000001",
    "a:9000",
    "a..b",
    "-a",
    "a\n",
    "a" * 64,
]


@pytest.mark.parametrize(
    "text", [*(f"{host}:9000" for host in BAD_HOSTS), "fd00::5", "[::1]", "[::1]9000", "a:٩", "a:+1", "a:65536", ":1"]
)
def test_a_mistyped_address_is_refused(text):
    with pytest.raises(AddressError):
        parse_address(text)


@pytest.mark.parametrize(
    ("text", "printed"),
    [
        ("[FD00:0::5]:9000", "[fd00::5]:9000"),
        ("[fe80::1%eth0.7]:9000", "[fe80::1%eth0.7]:9000"),
        ("[::ffff:10.0.0.1]:9000", "10.0.0.1:9000"),
        ("[10.0.0.1]:9000", "10.0.0.1:9000"),  # The manifests for Kubernetes put any pod's address in brackets.
        (" 0.My_Host.test.:9000", "0.my_host.test.:9000"),
    ],
)
def test_an_address_is_printed_in_a_canonical_form_that_is_read_back(text, printed):
    assert format_address(*parse_address(text)) == printed
    assert parse_address(printed) == parse_address(text)


@pytest.mark.parametrize("host", BAD_HOSTS)
def test_the_api_refuses_a_mistyped_host(tmp_path, host):
    with pytest.raises(AddressError):
        cluster.create(tmp_path / "c", b=0, addresses=[(host, 9000)])
    assert not (tmp_path / "c").exists()


def test_two_spellings_are_one_address(tmp_path):
    addresses = [("::1", 1), ("0::1", 1), ("::1", 2), ("::1", 3)]
    with pytest.raises(LocalError, match=r"\[::1\]:1"):
        cluster.create(tmp_path / "c", b=0, t=1, addresses=addresses)


def test_a_stored_host_that_could_not_be_typed_still_works(tmp_path):
    cluster.create(tmp_path / "c", b=0, addresses=[("127.0.0.8", 9000)])
    file = tmp_path / "c/cluster.toml"
    file.write_text(file.read_text().replace("127.0.0.8", "127.0.0.010"))
    assert config_updates.rotate_server(tmp_path / "c", 0).servers[0].host == "127.0.0.010"


def test_the_environment_is_parsed_too(tmp_path, monkeypatch):
    made = cluster.create(tmp_path / "c", b=0)
    monkeypatch.setenv(LISTEN, "[::1]")
    assert made.listen_host(0) == "::1"
    monkeypatch.setenv(LISTEN, "127.0.0.010")
    with pytest.raises(AddressError):
        made.listen_host(0)


@pytest.mark.parametrize("typed", ["LocalHost", "[::]", "::", " 0.0.0.0"])
def test_the_listen_option_takes_what_its_variable_takes(monkeypatch, typed):
    """Suggested commands repeat the variable as the option."""
    monkeypatch.setenv(LISTEN, typed)
    inherited = listen_override()
    listen_on(typed)
    assert listen_override() == inherited


def test_the_listen_option_refuses_an_unknown_name(tmp_path, monkeypatch):
    def unknown(*_):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    cluster.create(tmp_path / "c", b=0)
    monkeypatch.setattr("qunfs.cli.options.look_up", unknown)
    assert here("up", str(tmp_path / "c"), "--listen", "0.0.0.O")[0] == 2


@pytest.mark.parametrize("option", [("--listen", "[::1"), ("--listen", "::1]"), ("--metrics", "127.0.0.010:9470")])
def test_options_are_parsed_too(tmp_path, option):
    cluster.create(tmp_path / "c", b=0)
    assert here("up", str(tmp_path / "c"), *option)[0] == 2
