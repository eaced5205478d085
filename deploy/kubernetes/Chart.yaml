apiVersion: v2
name: gemel-csi
description: The storage driver (CSI) of a gemel array
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">= 1.28.0-0"
