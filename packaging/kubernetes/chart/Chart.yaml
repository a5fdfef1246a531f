apiVersion: v2
name: klamm
description: A message broker that speaks Kafka's protocol
type: application
version: 0.6.0
appVersion: 0.6.0
