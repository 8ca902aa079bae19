name: Bug report
description: Report that Chronik fails, or behaves differently from Kafka or from its manual.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: This report is public. For a vulnerability, follow SECURITY.md instead.
  - type: input
    id: version
    attributes:
      label: Version
      description: The output of `chronik-server --version`, and how you run it (package, Docker, Helm or source).
    validations:
      required: true
  - type: input
    id: client
    attributes:
      label: Client
      description: The library or tool and its version, or "none".
      placeholder: confluent-kafka-python 2.6.1
    validations:
      required: true
  - type: textarea
    id: steps
    attributes:
      label: Steps
      description: The commands or code that cause the problem, with the client's settings. Leave out passwords.
    validations:
      required: true
  - type: textarea
    id: result
    attributes:
      label: Result
      description: What happened, when, and what you expected. Copy error messages exactly.
    validations:
      required: true
  - type: textarea
    id: bundle
    attributes:
      label: Support bundle
      description: >-
        Run `chronik support-bundle` while the problem lasts, and drop the archive here, even if it is incomplete. It has
        no secrets or records, but it has the names and addresses of nodes, topics, groups and clients. If a node has
        exited, also paste the end of its output.
