# shellcheck shell=bash
# Jobs alternate between two hosts, and nothing fails. Does each job see what the one before it has written?
turns=5

make_model() {
	printf '%s\n' '[user]' name=ann email=ann@example.com '[maintenance]' auto=false >home/.gitconfig
	folder model
	as s1 /export/model bash -e <<-'END' || abort "cannot make the files"
		mkdir -p in-place rename backup symlink {first,second}-look own-directory size make/src append log sqlite spool
		for file in {in-place,rename,backup,size,append,log}/f {first,second}-look/done.0 own-directory/done.0 spool/m0 make/src/in lock; do
			echo 0 >$file
		done
		ln -s 0 symlink/current
		printf 'out: src/in\n\tcp src/in out\n' >make/Makefile
		git init -q -b main --template= git
		sqlite3 sqlite/db 'create table t(n); insert into t values(0)'
	END
}

# count_wrong DIRECTORY prints the number of wrong results for each way of using files.
count_wrong() (
	cd "$1" || exit
	for way in in-place rename backup; do echo "$way=$((turns - $(<$way/f)))"; done
	echo "symlink=$((turns - $(readlink symlink/current)))"
	for way in first-look second-look own-directory size make spool; do echo "$way=$(grep -cx $way /common/home/stale)"; done
	for way in append log; do echo "$way=$((turns - $(grep -ac job $way/f)))"; done
	echo "git=$((turns - $(as s1 "$1/git" git ls-tree HEAD | wc -l)))"
	echo "sqlite=$((turns - $(sqlite3 sqlite/db 'select n from t')))"
	echo counted
)

# hand_over NAME VERSION LOCKER runs the jobs under the command LOCKER, and sets $counts.
hand_over() {
	local name=turns-$1-$2 k
	[ -e /export/model ] || make_model
	cp -a /export/model "/export/$name"
	rm -f home/turn.*
	install -o ann /dev/null home/stale
	for ((k = 1; k <= turns; k++)); do
		job "$name.$k" w$((2 - k % 2)) "/nfs$2/$name/own-directory" \
			sh -c "[ -e done.$((k - 1)) ]; [ -e ../second-look/done.$((k - 1)) ]; exec $3 /test/take-turn $k >>../log/f"
		within 200 test -e home/turn.$k || abort "job $k has not started: $(<"$name.$k.out")"
	done
	for ((k = 1; k <= turns; k++)); do succeeds "$name.$k"; done
	counts=$(count_wrong "/export/$name" | xargs)
	[[ $counts == *counted ]] || abort "cannot read the results of $name"
	echo "$1, version $2, wrong results in $((turns - 1)) hand-overs: ${counts% counted}"
}

was_refreshed() { [[ $counts == *' own-directory=0 '*' log=0 '* ]] || wrong "the working directory or the output was stale"; }

step_handover() {
	for version in "${versions[@]}"; do
		hand_over files "$version" 'lockersh --lock turns --files .. --'
		[[ $counts != *=[^0]* ]] || wrong "a job with --files has seen old data"
	done
	hand_over slot 4.2 'lockersh --lock slot --slots 1 --files .. --'
	[[ $counts != *=[^0]* ]] || wrong "a job with a slot and --files has seen old data"
	hand_over plain 4.2 'lockersh --lock turns --'
	was_refreshed
	[[ $counts == *=[^0]* ]] || wrong "no job without --files has seen old data, so this step proves nothing"
}

step_handover-others() {
	hand_over slot 3 'lockersh --lock slot --slots 1 --files .. --'
	[[ $counts != *=[^0]* ]] || wrong "a job with a slot and --files has seen old data"
	hand_over plain 3 'lockersh --lock turns --'
	was_refreshed
	for version in "${versions[@]}"; do hand_over flock "$version" 'flock ../lock'; done
}

# Two programs keep their files open, and each increments them twice under lockersh --stdio.
step_held() {
	local ways=(nothing fsync fsync+statx fsync+statx+fadvise flock files) way
	for version in "${versions[@]}"; do
		folder "held$version"
		for way in "${ways[@]}"; do echo 0 >"/export/held$version/$way"; done
		chown -R ann "/export/held$version"
		rm -f home/turn.*
		for k in 1 2; do job "held$version.$k" w$k "/nfs$version/held$version" /test/keep-open $k "${ways[@]}"; done
		for k in 1 2; do succeeds "held$version.$k"; done
		echo "version $version, count after 4 increments: $(cd "/export/held$version" && grep . "${ways[@]}" | xargs)"
		for way in fsync+statx+fadvise flock files; do
			[ "$(<"/export/held$version/$way")" = 4 ] || wrong "$way has lost an increment"
		done
	done
}
