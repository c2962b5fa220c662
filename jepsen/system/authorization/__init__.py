"""Compares SASL, ACLs and the SCRAM and quota APIs with the recorded answers of Apache Kafka."""
