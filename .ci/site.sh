# shellcheck shell=bash
# Functions for the checks that run on the hosts of tests/hosts.
# shellcheck source=.ci/steps
. .ci/steps

# Kubernetes, Helm, CoreDNS, Compose and a static etcdctl come from conda-forge, unless KUBE_BIN names their directory.
install_kubernetes() {
    export KUBE_BIN=${KUBE_BIN:-$PWD/target/hosts/bin}
    [ -x "$KUBE_BIN/kubelet" ] ||
        micromamba create --yes --quiet --prefix "${KUBE_BIN%/bin}" --override-channels --channel conda-forge \
            kubernetes-{client,node,server}=1.34 kubernetes-helm=4.2 coredns docker-compose=5 etcd=3.4 ||
        { skipped Kubernetes "it cannot be installed from conda-forge with micromamba"; exit 0; }
}

site() { tests/hosts/site "$@"; }

# set_up COMMAND...: runs a command on host 1, and prints its output only if it fails.
set_up() { site on 1 "$@" >>"$STATE/1/var/log/set-up" 2>&1 || { tail -n 20 "$STATE/1/var/log/set-up" >&2; return 1; }; }

# Makes a site with host 1 and raftkv's images, which lasts until this shell exits. The program is RAFTKV, or else the
# one that packaging/static builds. Its copy is $STATE/raftkv.
open_site() {
    [ "$(id -u)" = 0 ] || { skipped containers "they need root"; exit 0; }
    install_programs_of buildah podman containerd runc catatonit iptables busybox=busybox-static nft=nftables ip=iproute2 \
        /usr/bin/python3=python3 /usr/bin/etcd=etcd-server /usr/lib/cni/ptp=containernetworking-plugins \
        /usr/lib/podman/netavark=netavark /usr/lib/podman/aardvark-dns=aardvark-dns
    RAFTKV=${RAFTKV:-$(packaging/static)}
    [[ $(readelf --program-headers "$RAFTKV") != *INTERP* ]] || { echo "$RAFTKV is not static" >&2; exit 2; }
    STATE=$(mktemp -d)/site
    export STATE
    trap close_site EXIT
    site up
    site host 1
    cp "$RAFTKV" "$STATE/raftkv" # a build may replace the original during the run
    set_up images raftkv "$STATE/raftkv"
}

# A failure keeps the hosts' logs. With KEEP_SITE=1, it keeps the hosts running.
close_site() {
    local status=$?
    if [[ $status != 0 && -n ${KEEP_SITE:-} ]]; then
        echo "the site runs until: STATE=$STATE tests/hosts/site down" >&2
        return
    fi
    if [ "$status" != 0 ] && (cd "$STATE" && cp -r --parents site.log ./?/var/log ..); then
        echo "the logs are in ${STATE%/site}" >&2
    fi
    site down
    rmdir --ignore-fail-on-non-empty "${STATE%/site}"
}
