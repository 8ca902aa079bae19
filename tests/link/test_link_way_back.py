"""The runbook's way back: MirrorMaker 2 copies the records that were written after a promotion to Kafka."""
