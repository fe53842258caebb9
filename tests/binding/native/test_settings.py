"""Connection settings from arguments, URLs and the environment."""

from __future__ import annotations

import pytest

import nervix_ffi
from nervix_ffi._native.settings import Settings, read_settings


def settings(server: object = None, **options: str | None) -> Settings:
    return read_settings(
        server, **{"domain": None, "username": None, "password": None, "ca_file": None, **options}
    )  # type: ignore[arg-type]


@pytest.fixture(autouse=True)
def environment(monkeypatch: pytest.MonkeyPatch) -> pytest.MonkeyPatch:
    """Clear any inherited settings."""
    for name in ("SERVER", "USERNAME", "PASSWORD", "DOMAIN", "CA_FILE"):
        monkeypatch.delenv(f"NERVIX_{name}", raising=False)
    return monkeypatch


@pytest.mark.parametrize(
    ("server", "servers"),
    [
        (None, ["http://127.0.0.1:47391"]),
        ("node-1", ["http://node-1:47391"]),
        ("node-1:5000", ["http://node-1:5000"]),
        ("https://node-1", ["https://node-1:47391"]),
        ("https://node-1/", ["https://node-1:47391"]),
        ("http://node-1:80/", ["http://node-1:80/"]),
        ("[::1]", ["http://[::1]:47391"]),
        (["http://a", "b"], ["http://a:47391", "http://b:47391"]),
        ("a:1, b", ["http://a:1", "http://b:47391"]),
        ("https://a,b", ["https://a:47391", "https://b:47391"]),
        ("http://a,https://b", ["http://a:47391", "https://b:47391"]),
        ("nervix://a,b:5000", ["http://a:47391", "http://b:5000"]),
        ("nervixs://a, [::1]:5000/", ["https://a:47391", "https://[::1]:5000"]),
    ],
)
def test_server_formats(server: object, servers: list[str]) -> None:
    assert settings(server).servers == tuple(servers)


@pytest.mark.parametrize("server", ["node-1:", "https://[::1]:/", "nervix://a:1,b:/shop"])
def test_empty_port_is_refused(server: str) -> None:
    with pytest.raises(nervix_ffi.InvalidArgumentError, match="port must be a number"):
        settings(server)


def test_url_with_credentials_and_domain() -> None:
    parsed = settings("nervix://ada:p%40ss@node-1/shop")
    assert (parsed.username, parsed.password, parsed.domain) == ("ada", "p@ss", "shop")
    assert "p@ss" not in repr(parsed)


def test_environment_defaults(environment: pytest.MonkeyPatch) -> None:
    environment.setenv("NERVIX_SERVER", "nervixs://ada@node-1/shop")
    environment.setenv("NERVIX_PASSWORD", "secret")
    environment.setenv("NERVIX_DOMAIN", "other")
    environment.setenv("NERVIX_CA_FILE", "ours.pem")
    parsed = settings(username="bob")
    assert (parsed.servers, parsed.username, parsed.password) == (
        ("https://node-1:47391",),
        "bob",
        "secret",
    )
    assert (parsed.domain, parsed.ca_file) == ("shop", "ours.pem"), "the URL takes precedence"
    assert settings("https://node-2", domain="third").domain == "third"
    assert settings("https://node-2").domain == "other"


def test_ca_file_requires_tls() -> None:
    with pytest.raises(nervix_ffi.InvalidArgumentError, match=r"ca_file.*https://.*http://node-1"):
        settings("node-1", ca_file="ours.pem")


def test_error_names_environment_variable(
    environment: pytest.MonkeyPatch,
) -> None:
    environment.setenv("NERVIX_SERVER", "node-1:x")
    with pytest.raises(nervix_ffi.InvalidArgumentError, match=r'"http://node-1:x" .*NERVIX_SERVER'):
        nervix_ffi.connect()
    with pytest.raises(nervix_ffi.InvalidArgumentError, match=r"node-2:x.*port") as caught:
        nervix_ffi.connect("node-2:x")
    assert "NERVIX_SERVER" not in str(caught.value)
    environment.setenv("NERVIX_USERNAME", "ada")
    with pytest.raises(nervix_ffi.InvalidArgumentError, match=r"password.*NERVIX_USERNAME"):
        nervix_ffi.connect("node-1")


@pytest.mark.parametrize(
    "server",
    [
        "http://ada:secret@node-1",
        "postgres://secret",
        "http://node-1:1/secret",
        "node-1,node-2/secret",
        "nervix://a/b/secret",
    ],
)
def test_invalid_address_shows_expected_format(server: str) -> None:
    with pytest.raises(
        nervix_ffi.InvalidArgumentError, match="nervix://user:password@server"
    ) as caught:
        settings(server)
    assert "secret" not in str(caught.value)


def test_invalid_timeout_type() -> None:
    with pytest.raises(TypeError, match="request_timeout"):
        nervix_ffi.connect("node-1", request_timeout="5")  # type: ignore[arg-type]


def test_url_options() -> None:
    url = "nervixs://node-1/shop?retry_timeout=5&keepalive_interval=0.5&ca_file=/etc/my%20ca.pem"
    parsed = read_settings(
        url, domain=None, username=None, password=None, ca_file=None, retry_timeout=7
    )
    assert (parsed.domain, parsed.ca_file) == ("shop", "/etc/my ca.pem")
    assert parsed.timeouts == {"retry_timeout": 7, "keepalive_interval": 0.5}


@pytest.mark.parametrize(
    "url",
    [
        "nervix://node-1/shop?secret=1",
        "nervix://node-1?password=secret",
        "nervix://node-1/shop?retry_timeout=secret",
        "nervix://node-1/shop?retry_timeout=1&retry_timeout=2",
        "nervix://node-1/shop?retry_timeout=nan",
        "nervix://node-1/shop#secret",
        "http://node-1?password=secret",
        "nervix://ada:secret/7@node-1",
        "nervix://ada:7/secret@node-1",
        "nervix://ada:x@secret/7?y@node-1/shop",
        "nervix://ada:secret",
    ],
)
def test_malformed_url_is_refused_without_quoting_it(url: str) -> None:
    with pytest.raises(nervix_ffi.InvalidArgumentError) as raised:
        nervix_ffi.connect(url)
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize(
    ("server", "warnings"),
    [
        ("nervix://ada:secret@node-1,node-2", 1),
        ("nervix://ada:secret@localhost,10.0.0.1", 1),
        ("nervix://ada:secret@localhost,127.0.0.2:1,[::1]", 0),
        ("nervixs://ada:secret@node-1", 0),
        ("nervix://node-1", 0),
    ],
)
def test_cleartext_password_warning(
    server: str, warnings: int, caplog: pytest.LogCaptureFixture
) -> None:
    settings(server).warn_about_cleartext()
    assert len(caplog.records) == warnings
    assert "secret" not in caplog.text


def test_ca_file_from_the_environment_needs_tls(environment: pytest.MonkeyPatch) -> None:
    environment.setenv("NERVIX_CA_FILE", "ours.pem")
    with pytest.raises(nervix_ffi.InvalidArgumentError, match="NERVIX_CA_FILE"):
        settings("node-1")
    assert settings("node-1", ca_file="").ca_file is None
