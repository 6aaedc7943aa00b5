#!/bin/bash
# Stands in for the script that k3s's installer leaves. Like that, it deletes the volumes too, and keeps the unit's drop-ins.
systemctl disable --now k3s
rm -rf /etc/systemd/system/k3s.service{,.env} /etc/rancher/k3s /var/lib/rancher/k3s/*
