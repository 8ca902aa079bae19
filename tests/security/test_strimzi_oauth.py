"""A listener that is configured for Strimzi's OAuth validator accepts the same tokens as that does."""

from __future__ import annotations

import subprocess
import time
from pathlib import Path
from typing import Any

import pytest
from ports import free_port
from properties_node import AUTHORIZER, refusal, sasl_node
from sasl_client import is_accepted, log_in
from token_issuer import ISSUER, Issuer

import wire
from checks import expect
from cluster import create_topics, eventually
from daemon import Chronik
from security import JAAS, await_line, certificate_authority

pytestmark = [
    pytest.mark.suite("security", processes=3),
    pytest.mark.full,
    pytest.mark.needs("openssl"),
    pytest.mark.chronik_only,
]

PREFIX = "listener.name.client.oauthbearer."
VALIDATOR = "io.strimzi.kafka.oauth.server.JaasServerOauthValidatorCallbackHandler"
MODULE = JAAS.format("oauthbearer.OAuthBearerLoginModule")


def configs_for(options: dict[str, str]) -> dict[str, str]:
    """Return the settings that Strimzi's operator writes for these options."""
    text = " ".join(f'oauth.{name}="{value}"' for name, value in options.items())
    return AUTHORIZER | {
        "listener.name.client.sasl.enabled.mechanisms": "OAUTHBEARER",
        f"{PREFIX}sasl.server.callback.handler.class": VALIDATOR,
        f"{PREFIX}sasl.jaas.config": f'{MODULE} unsecuredLoginStringClaim_sub="thePrincipalName" {text};',
        "listener.name.client.connections.max.reauth.ms": "3600000",
        "sasl.enabled.mechanisms": "",
        "principal.builder.class": "io.strimzi.kafka.oauth.server.OAuthKafkaPrincipalBuilder",
        "config.providers": "strimzienv",
        "config.providers.strimzienv.class": "org.apache.kafka.common.config.provider.EnvVarConfigProvider",
        "config.providers.strimzienv.param.allowlist.pattern": ".*",
    }


def expect_user(node: Chronik, token: str, user: str) -> None:
    """Check a token's principal, which the log shows when it is denied."""
    with wire.Connection(node.bootstrap) as connection:
        log_in(connection, "OAUTHBEARER", "", token)
        create_topics(connection, {"denied": (1, 1)})
    await_line(node, f"User:{user} ")


@pytest.mark.needs("kafka")
def test_settings_of_the_operator_select_issuer_audience_and_user(binary: Path) -> None:
    with certificate_authority("server") as directory:
        issuer, port = Issuer(directory), free_port()
        store = directory / "oauth.truststore.p12"
        keytool = ["keytool", "-importcert", "-noprompt", "-file", str(directory / "ca.pem"), "-keystore", str(store)]
        subprocess.run([*keytool, "-storetype", "PKCS12", "-storepass", "changeit"], check=True, capture_output=True)
        options = {
            "config.id": "CLIENT",
            "client.id": "kafka",
            "check.audience": "true",
            "valid.issuer.uri": ISSUER,
            "jwks.endpoint.uri": f"https://localhost:{port}/keys",
            "jwks.refresh.seconds": "60",
            "jwks.expiry.seconds": "120",
            "username.claim": "preferred_username",
            "fallback.username.claim": "['client'].['id']",
            "fallback.username.prefix": "service-",
            "ssl.truststore.location": str(store),
            "ssl.truststore.password": "${strimzienv:CERTS_STORE_PASSWORD}",
            "ssl.truststore.type": "PKCS12",
            "enable.metrics": "true",
        }

        def token(**claims: Any) -> str:
            return issuer.token("subject", claims={"typ": "Bearer", "preferred_username": "alice"} | claims)[0]

        variables = {"CERTS_STORE_PASSWORD": "changeit"}
        with issuer.published(directory, port), sasl_node(binary, directory, configs_for(options), variables) as node:
            eventually("the keys are read", lambda: is_accepted(node.bootstrap, "OAUTHBEARER", "", token()))
            expect_user(node, token(iat=None), "alice")
            expect_user(node, token(preferred_username=None, client={"id": "billing"}), "service-billing")
            for wrong in (
                {"typ": "Refresh"},
                {"aud": "other"},
                {"iss": "other"},
                {"exp": 1},
                {"preferred_username": ""},
            ):
                expect(
                    f"acceptance with {wrong}", is_accepted(node.bootstrap, "OAUTHBEARER", "", token(**wrong)), False
                )


@pytest.mark.default(normal="strimzi-oauth")
def test_variables_of_strimzis_examples_configure_the_validator(binary: Path, tmp_path: Path) -> None:
    issuer = Issuer(tmp_path)
    (keys := tmp_path / "keys.json").write_bytes(issuer.keys)
    prefix = "KAFKA_LISTENER_NAME_CLIENT_OAUTHBEARER_SASL_"
    variables = {
        "KAFKA_NODE_ID": "1",
        "KAFKA_SASL_ENABLED_MECHANISMS": "OAUTHBEARER",
        f"{prefix}JAAS_CONFIG": f"{MODULE};",
        f"{prefix}SERVER_CALLBACK_HANDLER_CLASS": VALIDATOR,
        f"{prefix}LOGIN_CALLBACK_HANDLER_CLASS": "io.strimzi.kafka.oauth.client.JaasClientOauthLoginCallbackHandler",
        "OAUTH_CLIENT_ID": "kafka-broker",
        "OAUTH_CLIENT_SECRET": "kafka-broker-secret",
        "OAUTH_TOKEN_ENDPOINT_URI": "https://localhost/token",
        "OAUTH_VALID_ISSUER_URI": ISSUER,
        "OAUTH_JWKS_ENDPOINT_URI": keys.as_uri(),
        "OAUTH_USERNAME_CLAIM": "overridden",
        "KAFKA_OPTS": "-Doauth.username.claim=name -Doauth.check.access.token.type=false",
    }
    with sasl_node(binary, tmp_path, AUTHORIZER, variables) as node:
        token = issuer.token("subject", "any audience", {"name": "alice"})[0]
        eventually("the keys are read", lambda: is_accepted(node.bootstrap, "OAUTHBEARER", "", token))
        expect_user(node, token, "alice")
        # The issuer's clock is ahead.
        expect_user(node, issuer.token("subject", claims={"name": "alice", "nbf": time.time() + 20})[0], "alice")
        assert "kafka-broker-secret" not in node.log_path.read_text()


@pytest.mark.default(failure="strimzi-oauth")
def test_options_that_cannot_be_enforced_prevent_the_start(binary: Path, tmp_path: Path) -> None:
    valid = {"valid.issuer.uri": ISSUER, "jwks.endpoint.uri": (tmp_path / "keys.json").as_uri()}
    cases: list[tuple[dict[str, str], dict[str, str], str]] = [
        ({"custom.claim.check": "@.role == 'kafka'"}, {}, "oauth.custom.claim.check"),
        ({}, {"OAUTH_CUSTOM_CLAIM_CHECK": "@.role"}, "oauth.custom.claim.check"),
        ({}, {"KAFKA_OPTS": "-Doauth.custom.claim.check=@.role"}, "oauth.custom.claim.check"),
        ({"introspection.endpoint.uri": "https://localhost/"}, {}, "oauth.introspection.endpoint.uri"),
        ({"check.audience": "true"}, {}, "oauth.client.id is not set"),
        ({"valid.issuer.uri": ""}, {}, "oauth.valid.issuer.uri is not set"),
        ({"username.prefix": "user-"}, {}, "without oauth.username.claim"),
    ]
    for options, variables, cause in cases:
        output = refusal(binary, tmp_path, configs_for(valid | options), variables)
        assert cause in output, output
