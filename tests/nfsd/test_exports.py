"""Files of exports as people save them, and the key of the handles."""

import socket
from ipaddress import ip_address

import pytest

from qunfs.nfsd.export_overlaps import overlap_warnings
from qunfs.nfsd.exports import parse_line, read_file
from qunfs.nfsd.handles import load_key
from qunfs.protocol.model.errors import LocalError
from tests.nfsd.in_process import exports_of

TEXT = """\
# Bob's "exports
/büro\t192.0.2.0/255.255.255.0(RW,sync,no_subtree_check) \\
    ::1(ro)   # mounted as Z:\\
/public/ *

  /last localhost(rw)"""
MEANT = ["/büro 192.0.2.0/24(rw) ::1", "/public *(ro,root_squash,secure,anonuid=65534)", "/last localhost(rw)"]
HOSTS = {"ann": ["192.0.2.7", "2001:db8::7"], "3com.example.org": ["192.0.2.8"]}


@pytest.fixture(autouse=True)
def resolver(monkeypatch):
    def getaddrinfo(name, *_, **__):
        if name not in HOSTS:
            raise socket.gaierror(socket.EAI_AGAIN if name == "outage" else socket.EAI_NONAME, "no answer")
        return [(0, 0, 0, "", (address, 0)) for address in HOSTS[name]]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ("Ann(rw) 3com.example.org", "192.0.2.7(rw) 2001:db8::7(rw) 192.0.2.8"),
        ("::1 -rw,async ::2 ::3(ro) -insecure ::4()", "::1 ::2(rw) ::3 ::4(rw,insecure)"),
        ("*(rw,async,wdelay,no_wdelay,fsid=0,crossmnt,nohide,subtree_check,insecure_locks,mp,no_acl)", "*(rw)"),
        ("*(fsid=root,mountpoint=/srv,sec=krb5p:sys,xprtsec=none:tls)", "*"),
    ],
)
def test_entries_written_for_the_kernels_server(written, meant):
    assert parse_line(f"/a {written}") == parse_line(f"/a {meant}")


def test_an_unknown_host_is_skipped_with_a_warning(tmp_path, caplog):
    (tmp_path / "exports").write_text("/a ::1\n/b retired(rw) ::2")
    assert read_file(tmp_path / "exports") == exports_of("/a ::1", "/b ::2").given
    assert "line 2: skipping the unknown host 'retired'" in caplog.text


@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
def test_any_editor_will_do(tmp_path, encoding, newline):
    (tmp_path / "exports").write_text(TEXT, encoding, newline=newline)
    assert read_file(tmp_path / "exports") == [export for line in MEANT for export in parse_line(line)]


def test_a_path_keeps_bytes_that_are_not_utf_8(tmp_path):
    (tmp_path / "exports").write_bytes(b"/caf\xe9 ::1")
    assert [export.path for export in read_file(tmp_path / "exports")] == [b"/caf\xe9"]


@pytest.mark.parametrize(
    ("written", "path"), [('"/a b#c"', b"/a b#c"), (r"/a\040b", b"/a b"), ("/bob's", b"/bob's"), ("//a/./b/", b"/a/b")]
)
def test_paths(written, path):
    assert [export.path for export in parse_line(f"{written} ::1")] == [path]


@pytest.mark.parametrize(
    ("data", "told"),
    [
        (b"# none\n", "exports nothing"),
        (b"\n/a\n", "line 2: .*exported to nobody"),
        (b"/a 192.0.2.1 (rw)", "without blanks"),
        (b"/a *(rw, insecure)", "without blanks"),
        (b"/a outage(rw)", "line 1: cannot look up 'outage'"),
        (b"/a \\\n ::1(wr) \\\n ::2", "line 2: unknown option"),
        (b"/a -wr \\\n ::1", "line 1: unknown option"),
        (b"/a ::1(anonuid=1,anonuid=2)", "anonuid has different values"),
        (b"/a -rw", "exported to nobody"),
        (b"/a ::1 -all_squash", "before the clients"),
        (b"/a ::1 rw", "is an option"),
        *[(b"/a " + client, "give a host name") for client in (b"192.0.2", b"192.0.2.256", b"0x7f", b"a..b")],
        *[(b"/a " + client, "not supported") for client in (b"*.example.org", b"@staff", b"gss/krb5")],
        (b"/a *(no_rootsquash)", "did you mean no_root_squash"),
        (b"/a *(sec=krb5)", "only sec=sys"),
        (b"/a *(sec=sys,ro,sec=krb5p,rw)", "only sec=sys"),
        (b"/a -xprtsec=tls:mtls *", "without TLS"),
        (b"/a *(anonuid=4294967295)", "give a number"),
        (b"a *", "begins with /"),
        (b"/a/\\056. *", r"has no \.\."),
        (b'"/a *', "quotation"),
        (b"/a\0 *", "save it as UTF-8"),
        pytest.param(b"#" * 300_000, "larger than", id="large"),
    ],
)
def test_mistakes_are_named(tmp_path, data, told):
    (tmp_path / "exports").write_bytes(data)
    with pytest.raises(LocalError, match=told):
        read_file(tmp_path / "exports")


def test_a_file_that_cannot_be_read(tmp_path):
    for path in (tmp_path, tmp_path / "none"):
        with pytest.raises(LocalError, match="--exports names a file"):
            read_file(path)


def test_the_innermost_path_and_the_smallest_network_count():
    exports = exports_of("/ *(anonuid=1) 192.0.2.0/24(anonuid=2) *(anonuid=9)", "/a 192.0.2.7(anonuid=3)")
    cases = [(b"/a", "2001:db8::1"), (b"/a", "192.0.2.8"), (b"/ab", "192.0.2.7"), (b"/a/b", "192.0.2.7")]
    assert [exports.above(path, ip_address(address)).anonuid for path, address in cases] == [1, 2, 2, 3]


@pytest.mark.parametrize(
    ("clients", "here", "there"),
    [
        ("10.0.0.0/8(ro) 10.1.0.0/16(rw)", "10.1.0.0/16", "10.0.0.0/8"),
        ("10.0.0.0/8(ro) 10.0.0.1/32(rw)", "10.0.0.1/32", "10.0.0.0/8"),
        ("2001:db8::/32(rw) 2001:db8::/64(rw,all_squash)", "2001:db8::/64", "2001:db8::/32"),
        ("*(rw) 0.0.0.0/0(ro)", "*", "0.0.0.0/0"),
        ("127.0.0.0/24(rw) localhost(ro)", "127.0.0.0/24", "localhost"),
        ("10.1.0.0/16(rw) 10.0.0.0/8(ro)", None, None),
        ("10.0.0.0/8(rw) 10.1.0.0/16(rw) 11.0.0.0/16(ro)", None, None),
        ("*(ro) 10.0.0.0/8(rw) 10.0.0.1(ro,insecure) localhost(rw) 127.0.0.2(ro)", None, None),
    ],
)
def test_overlaps_that_the_kernels_server_decides_otherwise_are_named(clients, here, there):
    lines = ["/other 10.0.0.0/7(all_squash)", *(f"/a {client}" for client in clients.split())]
    told = overlap_warnings(exports_of(*lines).given)
    assert len(told) == bool(here)
    assert all(f"options of {here} count, but by exports(5) those of {there} would" in line for line in told)


def test_the_key_is_made_once_and_can_be_copied_by_hand(tmp_path):
    key = load_key(tmp_path)
    (path,) = tmp_path.iterdir()
    assert (path.name, path.stat().st_mode & 0o077) == ("nfs.key", 0)
    path.write_text(f" {key.hex().upper()}\r\n", "utf-8-sig")
    assert load_key(tmp_path) == key
    for spoilt in (b"", b"\xff", key.hex()[2:].encode(), key.hex().encode().ljust(2 << 20)):
        path.write_bytes(spoilt)
        with pytest.raises(LocalError, match="not a key"):
            load_key(tmp_path)
