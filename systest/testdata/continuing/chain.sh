# The rows of the table that are shell scripts. The argument names the row; continuing_test.go says what each one prints.
row=$1 rounds=10000

# steps COMMAND runs the command for each step.
steps() {
	step=0
	until [ -e end ]; do
		step=$((step + 1))
		"$1"
		echo "$step $(uname -n)" >>"$row.steps"
	done
}

advance() {
	for _ in $(seq $rounds); do value=$((value * 48271 % 2147483647)); done
}

numbers() { seq $(((step - 1) * rounds + 1)) $((step * rounds)); }

if [ "$row" = sh ]; then
	value=1
	steps advance
	echo "result $((step * rounds)) $value"
else
	steps numbers | xz >numbers.xz && xz --test numbers.xz || exit
	xz -dc numbers.xz | awk 'BEGIN { v = 1 } $1 == NR { v = v * 48271 % 2147483647 } END { printf "result %d %d\n", NR, v }'
fi
