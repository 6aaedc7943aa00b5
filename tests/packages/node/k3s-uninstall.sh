#!/bin/sh
# Stands in for the script that k3s's installer leaves. Like that, it deletes the volumes too, and keeps the drop-ins of the unit.
set -eu
systemctl stop k3s
rm -rf /etc/systemd/system/k3s.service /etc/systemd/system/k3s.service.env /etc/rancher/k3s /var/lib/rancher/k3s
systemctl daemon-reload
