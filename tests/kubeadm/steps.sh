# Shell functions for scenarios. Source this file with LAB set.
here=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
log=$LAB/scenario.log page=kubeadm.md
lab() { "$here/lab" "$@"; }
on() { lab on "$@"; }
within() { local end=$((SECONDS + $1)); until "${@:2}" >/dev/null 2>&1; do [ $SECONDS -lt $end ] || return 1; sleep 3; done; }
api_is_ready() { on "${1:-1}" curl -fsk -m 5 "https://10.77.0.${1:-1}:6443/readyz"; }
pki=/etc/kubernetes/pki/etcd token=abcdef.0123456789abcdef
ctl() { on "$1" bramblectl --endpoints https://127.0.0.1:2379 --cacert $pki/ca.crt --cert $pki/server.crt --key $pki/server.key "${@:2}"; }
# block HEADING N: the Nth code block under a heading of the manual's page, without the indentation of its fence
block() {
  awk -v heading="$1" -v n="$2" '/^##+ / { found = substr($0, index($0, " ") + 1) == heading }
    found && /^ *```/ { inside = !inside; count += inside; start = index($0, "`"); next }
    found && inside && count == n { print substr($0, start) }' "$here/../../server/docs/$page"
}
check() { # WHAT COMMAND...
  "${@:2}" >"$log" 2>&1 || { echo "FAILED  $1"; tail -n 30 "$log"; exit 1; }
  echo "ok      $1 (after $SECONDS s)"
}
follow() { # NODE HEADING BLOCK
  local script; script=$(block "$2" "$3")
  [ -n "$script" ] && on "$1" bash -c "cd /lab/share; $script"
}
registration='nodeRegistration: {imagePullPolicy: Never, taints: [], criSocket: "unix:///run/containerd/containerd.sock"}'

# init [CLUSTER_CONFIGURATION]: kubeadm init on node 1. No kube-proxy, which would set kernel tunables.
init() {
  on 1 tee init.yaml >/dev/null <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
bootstrapTokens: [{token: $token}]
localAPIEndpoint: {advertiseAddress: 10.77.0.1}
$registration
skipPhases: [preflight]
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $(cat "$LAB/old-version")
imageRepository: localhost
controlPlaneEndpoint: 10.77.0.1:6443
dns: {disabled: true}
proxy: {disabled: true}
${1:-}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
protectKernelDefaults: true
makeIPTablesUtilChains: false
oomScoreAdj: 0
failSwapOn: false
localStorageCapacityIsolation: false
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 1Mi}
END
  on 1 kubeadm init --config init.yaml
}

# join N: a further control plane
join() {
  on 1 tar -C /etc -c kubernetes/pki/{{,front-proxy-,etcd/}ca.{crt,key},sa.{key,pub}} | on "$1" tar -C /etc -x
  on "$1" tee join.yaml >/dev/null <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: JoinConfiguration
discovery: {bootstrapToken: {apiServerEndpoint: "10.77.0.1:6443", token: $token, unsafeSkipCAVerification: true}}
controlPlane: {localAPIEndpoint: {advertiseAddress: 10.77.0.$1}}
$registration
skipPhases: [preflight]
END
  on "$1" kubeadm join --config join.yaml
}

# upgrade: kubeadm upgrade apply on node 1. The version is given, so kubeadm does not look one up.
upgrade() {
  on 1 tee upgrade.yaml >/dev/null <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: UpgradeConfiguration
apply: {kubernetesVersion: $(cat "$LAB/version"), imagePullPolicy: Never, forceUpgrade: true, skipPhases: [preflight]}
END
  on 1 kubeadm upgrade apply --config upgrade.yaml
}

workload() {
  within 120 on 1 kubectl get serviceaccount default
  on 1 kubectl run "$1" --image=localhost/pause:3.10.1 --image-pull-policy=Never --overrides='{"spec":{"hostNetwork":true}}'
  on 1 kubectl wait --for=condition=Ready --timeout=120s "pod/$1"
}
