# shellcheck shell=bash

# Writes the CLI's settings for the user admin to the file CHRONIK_COMMAND_CONFIG.
write_client_properties() (
    umask 077
    local ca=/etc/chronik/tls/ca.crt trust=
    # The CA stays valid when the certificate is renewed.
    if [ -s $ca ]; then trust="s|^ssl.truststore.location=.*|ssl.truststore.location=$ca|"; fi
    chronik-server client-properties | sed "$trust" >"$CHRONIK_COMMAND_CONFIG"
)
