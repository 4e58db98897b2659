apiVersion: v2
name: zk-server
description: An ensemble of zk-server, a coordination service compatible with Apache ZooKeeper
type: application
version: 0.1.4
appVersion: "0.1.4"
kubeVersion: ">=1.25.0-0"
