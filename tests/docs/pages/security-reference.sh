# shellcheck shell=bash

# Create ca.pem, and server.pem for the addresses that a single node advertises by default.
ca_and_certificate() {
    certificate ca
    certificate server -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE \
        -addext subjectAltName=DNS:localhost,IP:127.0.0.1,IP:::1
}
