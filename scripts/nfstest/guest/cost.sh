# shellcheck shell=bash
# What --files costs the job itself, and the next holder.

server_calls() { awk '$1 == "rpc" { print $2 }' /proc/net/rpc/nfsd; }

# make_tree NAME FILES puts 100 files into each folder.
make_tree() {
	folder "$1"
	as s1 "/export/$1" perl -e 'for (0 .. $ARGV[0] - 1) { $dir = int($_ / 100); mkdir $dir; open F, ">$dir/$_" or die }' "$2" ||
		abort "cannot make the files"
}

# measure HOST DIRECTORY COMMAND... sets $took in milliseconds, and $called.
measure() {
	local before began
	before=$(server_calls) began=${EPOCHREALTIME/./}
	as "$@" || wrong "the job has failed"
	took=$(((${EPOCHREALTIME/./} - began) / 1000)) called=$(($(server_calls) - before))
}

# count_calls MOST OPTION... allows MOST calls for 100 files and their folder. The first job finds an empty cache,
# and the second a full one.
count_calls() {
	local -A calls
	for files in 0 1000 10000; do
		for cache in cold warm; do
			measure "$host" / lockersh --lock "cost-$host" --files "/nfs$version/cost$files" "${@:2}" -- true
			calls[$cache$files]=$called
			echo "version $version, ${2:-whole}, $files files, $cache cache: $called calls, $took ms"
		done
	done
	((calls[warm10000] >= 10000)) || wrong "the refresh has not asked about every file"
	for cache in cold warm; do
		((calls[${cache}10000] <= 11 * calls[${cache}1000])) || wrong "the calls grow faster than the files"
		((calls[${cache}1000] <= $1 * 10)) || wrong "each file takes too many calls"
	done
}

# time_next_holder NAME [OPTION...] rewrites 200 files on w2. With options, w1 has run a job there before.
time_next_holder() {
	local tree=next-$1-$version
	make_tree "$tree" 200
	[ $# = 1 ] || as w1 "/nfs$version/$tree" lockersh --lock next "${@:2}" -- true || wrong "the first job has failed"
	measure w2 "/nfs$version/$tree" lockersh --lock next --files . 'for f in */*; do echo new >$f; done'
	echo "version $version, next holder after $1: $called calls, $took ms"
}

step_cost() {
	# Version 3 needs GETATTR, ACCESS, and a GETATTR for each of two opens. Version 4 needs GETATTR, and twice OPEN and CLOSE.
	local -A most=([3]=420 [4.2]=520)
	for files in 0 1000 10000; do make_tree cost$files $files; done
	for version in "${versions[@]}"; do
		host=w2 count_calls "${most[$version]}"
		host=w1 count_calls 220 --shared # one LOOKUP in each walk
		time_next_holder nobody
		local usual=$took
		time_next_holder whole --files .
		((2 * took <= 3 * usual)) || wrong "the last holder has slowed the next one"
		time_next_holder shared --files . --shared
		((2 * took <= 3 * usual)) || wrong "the last reader has slowed the next holder"
	done
}
