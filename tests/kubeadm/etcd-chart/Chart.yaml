apiVersion: v2
name: etcd
description: Runs plain etcd with the names, the user, the selector and the volumes of Bitnami's chart 8
version: 1.0.0
