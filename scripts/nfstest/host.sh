# shellcheck shell=bash
# What make nfstest and make platformtest do on the host to build and boot a guest. The caller sets $target to its name.

fail() {
	echo "${target:?}: $*" >&2
	exit 1
}

# install_missing PACKAGE...
install_missing() {
	local package missing=()
	for package; do
		[ "$(dpkg-query -W -f '${db:Status-Status}' "$package" 2>/dev/null)" = installed ] || missing+=("$package")
	done
	[ ${#missing[@]} -gt 0 ] || return 0
	[ "$(id -u)" = 0 ] || fail "run this once as root, or install these packages: ${missing[*]}"
	apt-get update -qq
	DEBIAN_FRONTEND=noninteractive apt-get install -qq -y --no-install-recommends "${missing[@]}"
} >&2

# add_accounts ROOT writes the users and groups that guest/farm.sh needs.
add_accounts() {
	printf '%s:x:%s::/common/home:/bin/sh\n' root 0:0 _rpc 101:65534 nobody 65534:65534 ann 4100:4100 lockerd 4101:4101 >"$1/etc/passwd"
	printf '%s:x:%s:\n' root 0 nogroup 65534 ann 4100 lockerd 4101 >"$1/etc/group"
	echo 'hosts: files' >"$1/etc/nsswitch.conf"
}

# add_applets ROOT lets busybox stand in for the programs that are missing.
add_applets() {
	local name
	for name in $(busybox --list); do
		[[ -e $1/usr/bin/$name || -L $1/usr/bin/$name ]] || ln -s busybox "$1/usr/bin/$name"
	done
}

# add_modules PACKAGES ROOT MODULE... copies each module after those that it needs. A module without a file is built into the kernel.
add_modules() {
	local name file copy needed
	for name in "${@:3}"; do
		file=$(find "$1" -name "${name//[-_]/[-_]}.ko*" -print -quit) copy=$2/modules/$name
		[[ $file && ! -e $copy ]] || continue
		case $file in
		*.xz) busybox xzcat "$file" >"$copy" ;;
		*) cp "$file" "$copy" ;;
		esac
		for needed in $(tr '\0' '\n' <"$copy" | grep -ao 'depends=.*' | cut -d= -f2 | tr , ' '); do add_modules "$1" "$2" "$needed"; done
		echo "$name" >>"$2/modules/order"
	done
}

# run_guest PACKAGES WORK STEP... boots WORK/root, which it removes, and fails unless the steps pass.
run_guest() {
	local packages=$1 work=$2 parameters='' second_port=(-serial stdio)
	shift 2
	echo "$@" >"$work/root/steps"
	(cd "$work/root" && find . | busybox cpio -o -H newc -R 0:0 2>/dev/null) >"$work/initrd"
	rm -rf "$work/root"
	if [ "${GUEST_ARCH:-}" = arm64 ]; then # that board has only one serial port
		parameters=steps_port=hvc0 second_port=(-device virtio-serial -chardev 'stdio,id=steps' -device 'virtconsole,chardev=steps')
	fi

	# With -icount, the guest's clock counts instructions and skips idle time. So the load of this machine changes no result.
	timeout --foreground $(($# * 15 + 10))m scripts/nfstest/qemu "$packages" "$work/initrd" "$parameters" -icount shift=0,sleep=off -m 3000 \
		-nic none -serial "file:$work/console" "${second_port[@]}" </dev/null ||
		fail "qemu has failed, or has taken too long"

	case $(sed -n 's/^status of the steps: \([0-9]*\).*/\1/p' "$work/console") in
	0) ;;
	'') fail "the guest has not finished: $(tail -5 "$work/console")" ;;
	*) fail "a step has failed: see the lines with WRONG" ;;
	esac
}
