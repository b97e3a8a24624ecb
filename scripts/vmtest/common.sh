# Helpers for the steps, in the guest and outside. Any command that fails ends the step.
set -Eeu
trap 'echo "${BASH_SOURCE[0]:-}:$LINENO has failed: $BASH_COMMAND" >&2' ERR

# not COMMAND... is like "!", which set -e would ignore.
not() { ! "$@"; }

# prints TEXT COMMAND... succeeds if the command prints exactly this text.
prints() {
	local got
	got=$("${@:2}") || true
	[ "$got" = "$1" ] || { echo "${*:2}: got \"$got\", want \"$1\"" >&2 && return 1; }
}

# shows PATTERN COMMAND... succeeds if a line of the command's output matches.
shows() {
	local got
	got=$("${@:2}") || true
	grep -qE -- "$1" <<<"$got" || { echo "${*:2}: got \"$got\", want $1" >&2 && return 1; }
}

# await COMMAND... repeats a command until it succeeds.
await() {
	local said until=$((SECONDS + ${patience:-600}))
	until said=$("$@" 2>&1); do
		[ $SECONDS -lt $until ] || { echo "this still fails: $*: $said" >&2 && return 1; }
		sleep 1
	done
}

# busy and free take a lock's name, and further options of lockersh.
busy() { prints 75 try "$@"; }
free() { prints 0 try "$@"; }
try() { lockersh --try --quiet --lock "$@" true && echo 0 || echo $?; }
queued() { shows '"ticket"' lockctl locks --json "$@"; }

# recipe TEXT prints the first example in the guide to cron or in the recipes that contains the text.
recipe() {
	awk -v text="$1" '
		/^    / || /^$/ && block { block = block substr($0, 5) "\n"; next }
		index(block, text) { exit }
		{ block = "" }
		END { printf "%s", block; exit !index(block, text) }' docs/guides/once.md docs/guides/recipes*.md
}
