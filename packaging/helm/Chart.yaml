apiVersion: v2
name: zraft
description: Nodes of zraft, which replicates WebAssembly components with Raft.
version: 0.6.0
appVersion: 0.6.0
# The first version in which a preStop hook can sleep without a shell.
kubeVersion: ">=1.30.0-0"
