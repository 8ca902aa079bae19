# shellcheck shell=bash

# Run the security guide in this shell, up to its section on verification.
cluster_of_security_guide() {
    PYTHONPATH=$ROOT/tests/lib:$ROOT/tests/docs python - >security-guide.sh <<'END'
from itertools import takewhile

from page_runner import steps_of
from pages import blocks

setup = takewhile(lambda it: it.key != "wrong.properties", blocks("docs/security.md"))
for step in steps_of([it for it in setup if not it.is_left_out()]):
    print(step.command)
END
    # shellcheck source=/dev/null
    source security-guide.sh
}

# Check that each node presents the certificate in this file.
all_nodes_present() {
    local port
    for port in 9092 9093 9094; do
        openssl s_client -connect "localhost:$port" </dev/null | openssl x509 | cmp - "$1" || return
    done
}
