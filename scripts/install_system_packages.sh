#!/usr/bin/env bash
# Installs the Debian packages that tests need and pip cannot install. Without root on Debian, it only names them.
# With the argument `machines`, these are the further packages of that suite.
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin

if [ "${1:-}" = machines ]; then
    needs=(debootstrap:debootstrap ssh:openssh-client miniupnpd:miniupnpd-nftables)
else
    needs=(npm:npm git:git c++:g++ bwrap:bubblewrap chromium-headless-shell:chromium-headless-shell ip:iproute2
        nft:nftables dbus-daemon:dbus-daemon sysctl:procps)
fi
packages=()
for need in "${needs[@]}"; do
    command -v "${need%:*}" >/dev/null || packages+=("${need#*:}")
done
compgen -G '/usr/share/vulkan/icd.d/lvp_icd*.json' >/dev/null || packages+=(mesa-vulkan-drivers)
[ "${#packages[@]}" -gt 0 ] || exit 0

if [ "$(id -u)" -eq 0 ] && grep -qsx ID=debian /etc/os-release; then
    echo "Installing ${packages[*]}."
    export DEBIAN_FRONTEND=noninteractive
    apt-get update -qq
    apt-get install -y -qq --no-install-recommends "${packages[@]}" >/dev/null
else
    echo "warning: some tests need system packages (fix: on Debian, sudo apt-get install ${packages[*]})" >&2
fi
