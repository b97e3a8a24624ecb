# shellcheck shell=bash
# Jobs of one host work in the same tree side by side. The walk of --files must cost the others nothing.

# remove_beside NAME TERMS SCRIPT runs the script while two loops of other jobs walk its tree.
remove_beside() {
	local name=$1-$version k
	local run="lockersh --lock $1 $2 --files ."
	rm -f end
	for k in 1 2; do job "$name.$k" w1 "/nfs$version/$name" bash -c "until [ -e /common/end ]; do $run true || exit; echo walk; done"; done
	as w1 "/nfs$version/$name" sh -c "exec $run -- bash -c \"\$0\"" "$3" 2>said || wrong "$name has failed"
	: >end
	for k in 1 2; do succeeds "$name.$k"; done
	echo "$name: $(grep -c . said) errors beside $(cat "$name".?.out | grep -c walk) jobs"
	[ ! -s said ] || wrong "$(head -1 said)"
}

step_removals() {
	local scratch='for n in {1..40}; do mkdir $n; for f in {1..20}; do echo x >$n/$f; done; rm -r $n; done'
	for version in "${versions[@]}"; do
		folder {scratch,group,old}-"$version"
		remove_beside scratch '--slots 3' "$scratch"
		remove_beside group --shared "umask 002; $scratch"
		# No pause warns a walk of these removals.
		as s1 "/export/old-$version" bash -c 'mkdir {1..150}; for n in *; do echo x >$n/f; done'
		remove_beside old '--slots 3' 'for n in {150..1}; do rm -r $n; done'
	done
}

# start_slot NAME [SCRIPT] starts a job that runs the script when the file NAME.go exists, and ends with NAME.end.
start_slot() {
	local await='await() { until [ -e /common/$0.$1 ]; do read -t 0.2 <>/common/idle; done; }'
	job "$1" w1 "/nfs$version/refusals$version" lockersh --lock refusals --slots 3 --files . -- \
		bash -c "$await; : >/common/home/\$0.in; await go; ${2:-:}; : >/common/home/\$0.done; await end; :" "$1"
	within 20 test -e "home/$1.in" || abort "$1 has not begun: $(<"$1.out")"
}

run_script() {
	: >"$1.go"
	within 20 test -e "home/$1.done" || abort "$1 has not run its script"
}

# end_slot NAME STATUS
end_slot() {
	touch "$1".{go,end}
	within 20 ended "$1" || abort "$1 does not end"
	echo "$1: status $(<"$1.status")"
	[ "$(<"$1.status")" = "$2" ] || wrong "the status should be $2: $(<"$1.out")"
}

step_refusals() {
	folder "${versions[@]/#/refusals}" elsewhere
	fill_disk
	for version in "${versions[@]}"; do
		start_slot "bystander$version"
		as w1 "/nfs$version/elsewhere" sh -c "printf %09000d 1 >$version" 2>/dev/null
		end_slot "bystander$version" 0

		start_slot "earlier$version"
		start_slot "writer$version" 'printf %09000d 1 >data'
		run_script "writer$version"
		start_slot "later$version"
		end_slot "later$version" 0
		end_slot "earlier$version" 74 # the write may have been its own
		end_slot "writer$version" 74

		start_slot "read-only$version" 'rm data; printf %09000d 1 >new; chmod 444 new'
		end_slot "read-only$version" 74
	done
	rm /export/fill*
}

# read_beside NAME MODE KEEPER READER lets a reader on w1 follow a writer on w2, while the command KEEPER runs a process
# of w1 that has the file open for writing. The command READER runs the reader.
read_beside() {
	local name=$1-$version seen
	local dir=/nfs$version/$name
	local reader="cd $dir; HOME=/common/home USER=ann $4 lockersh --lock readers --shared --files . 'stat -c %s f; cat f'"
	folder "$name"
	as s1 "/export/$name" sh -c "echo 1 >f; chmod $2 f"
	on w1 sh -c "exec $3 bash -c 'exec >>$dir/f; : >/common/$name; until [ -e /common/end ]; do read -t 1 <>/common/idle; done'" &
	within 20 test -e "$name" || abort "$name has not opened its file"
	on w1 sh -c "$reader" >/dev/null
	as w2 "$dir" lockersh --lock readers --files . 'echo 2 >>f'
	seen=$(on w1 sh -c "$reader" | tr '\0' @ | xargs)
	echo "$name: $seen"
	[ "$seen" = '4 1 2' ] || wrong "the reader has seen old data"
}

step_readers() {
	local ann='setpriv --reuid ann --regid ann --clear-groups'
	for version in "${versions[@]}"; do
		read_beside same-user 644 "$ann" "$ann"
		read_beside other-user 666 "${ann//ann/lockerd}" "$ann"
		read_beside other-owner 644 "$ann" "${ann//ann/4102}"
		read_beside other-group 644 "${ann/regid ann/regid lockerd}" "$ann"
		read_beside container 644 "$ann" "unshare -pf --mount-proc $ann"
	done
	: >end
	wait
}

# The server maps root to nobody, so root may not read ann's private files.
step_unreadable() {
	folder unreadable
	as s1 /export/unreadable sh -c ': >open; umask 077; : >a; : >b; mkdir closed lost+found'
	for version in "${versions[@]}"; do
		on w1 lockersh --lock unreadable --files "/nfs$version/unreadable" true 2>said || wrong "the job has failed"
		cat said
		[[ $(<said) == *'could not refresh 3 files'* && $(wc -l <said) = 1 ]] || wrong "lockersh should count the files in one line"
	done
}
