# The rows of the table that keep their work in files. The argument names the row; continuing_test.go says what each one prints.
row=$1 line=0 value=1 hundred=$(seq 100)

# steps COMMAND runs the command for each step.
steps() {
	step=0
	until [ -e end ]; do
		step=$((step + 1))
		"$1" || exit
		echo "$step $(uname -n)" >>"$row.steps"
	done
}

# lines prints the next 100 lines, each with its number and the value after 100 more rounds.
lines() {
	for _ in $hundred; do
		for _ in $hundred; do value=$((value * 48271 % 2147483647)); done
		echo "$((line += 1)) $value"
	done
}

# result reads all lines. It ends with 0 even if some are wrong, like a job that checks nothing.
result() { awk '$1 != NR || NF != 2 { bad = 1 } { v = $2 } END { if (!NR) exit 1; printf "result %d %d\n", NR * 100, bad ? 0 : v }'; }

# A restore cannot check a closed file. So no checkpoint may come between the close and the rename, as in the guide.
part() { { lines && flock 9; } >part.tmp && mv part.tmp "parts/$step"; } 9<"$LOCKERSH_FENCE_FILE"

commit() {
	mkdir -p "repo/$((step / 30))"
	lines >"repo/$((step / 30))/$step" && git -C repo add . && git -C repo -c user.name=ann -c user.email=ann@localhost commit -q --allow-empty -m "$step"
}

case $row${2-} in
parts)
	mkdir parts
	steps part
	seq -f parts/%.0f "$step" | xargs cat | result
	;;
sort | sort-tmp)
	steps lines | sort -n -S 64k | result
	;;
git)
	git init -q -b main repo
	steps commit
	git -C repo fsck --no-dangling || exit
	for i in $(seq "$step"); do echo "HEAD:$((i / 30))/$i"; done | xargs git -C repo show | result
	;;
sem)
	set -- --will-cite --id "$(uname -n)"
	{ flock 9 && sem "$@" -u sh "$0" sem -worker 9<&-; } 9<"$LOCKERSH_FENCE_FILE" # so that no checkpoint is older than the worker
	sem "$@" --wait
	;;
sem-worker)
	steps lines | result
	;;
esac
