apiVersion: v2
name: chronik
description: A Kafka-compatible clustered broker
type: application
version: 0.7.0
appVersion: "0.7.0"
keywords: [kafka, streaming, broker]
