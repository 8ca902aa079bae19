# shellcheck shell=bash

# Serve the realm in main-realm.json on port 8080.
mock_keycloak() {
    background "PYTHONPATH='$ROOT/tests/lib' exec python '$ROOT/tests/security/mock_realm.py' main-realm.json 8080"
    await curl -fs http://127.0.0.1:8080/realms/main/.well-known/openid-configuration
}
